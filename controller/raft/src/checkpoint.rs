//! Checkpoints the journal (the write-ahead log) into sled in the background: merges many batches, writes and flushes
//! the result, then updates the witness file.
//!
//! Most records are deleted soon after they are logged, once a snapshot covers them, so sled is written as late as
//! possible. When the current journal segment is half full, sled gets the live records of the other segment, which is
//! overwritten next. After an idle period it gets everything. Under load, nearly all records are deleted before then.
//!
//! Guarantees: sled and the journal together hold every batch, complete and in order; the witness never claims more
//! than sled has; after a failure nothing more is written and the next caller gets the error. Pending writes are
//! bounded by the journal's size, because it calls [`Checkpointer::wait_for`] before overwriting anything that sled
//! lacks.

use std::{
    collections::BTreeMap,
    fs::File,
    os::unix::fs::FileExt,
    path::PathBuf,
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use parking_lot::{Condvar, Mutex};

use super::{
    disk::Batch,
    error::{DiskError, OpenError},
    record::Key,
    reserve::{Reserve, spare_bytes},
    witness::Witness,
};

/// The maximum number of records that sled gets between two flushes.
///
/// sled 0.34 queues each full write buffer (512 KiB) for a pool of seven threads, without a limit. If they are all busy,
/// it can deadlock: the caller waits for a queued truncation of the file while it holds a lock that the threads need.
/// With the pages that sled splits and relocates, a record fills up to about 34 KiB, so these fill at most five buffers.
const RECORDS_PER_FLUSH: usize = 48;
const MAX_FLUSH_BYTES: u64 = 5 * (512 << 10);
/// How often a postponed checkpoint checks whether the disk has space again.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The latest pending operation per key: `Some` to put a record, `None` to remove it.
pub(super) type Writes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// The files that checkpoints are written to.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) db: sled::Db,
    /// A second handle to sled's file, used to flush it.
    pub(super) db_file: File,
    pub(super) db_path: PathBuf,
    /// Whether each of sled's writes is durable when it returns.
    pub(super) synchronous: bool,
    pub(super) witness_file: File,
    pub(super) witness_path: PathBuf,
    pub(super) reserve: Reserve,
}

#[derive(Debug)]
pub(super) struct Checkpointer {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    progress: Mutex<Progress>,
    changed: Condvar,
}

/// The writes in one journal segment that no later write has superseded.
#[derive(Debug, Default)]
struct Generation {
    writes: Writes,
    /// The witness of the segment's last batch.
    witness: Witness,
}

#[derive(Debug, Default)]
struct Progress {
    /// The segment that is overwritten next, until sled has its writes.
    sealed: Generation,
    /// The segment that is being written.
    current: Generation,
    pushed_at: Option<Instant>,
    /// The sequence up to which sled has everything.
    done: u64,
    /// The highest sequence that a caller is waiting for.
    wanted: u64,
    /// The current segment will be full soon, so the sealed one must be checkpointed.
    hand_over: bool,
    /// Writes taken out of the generations are being written to sled.
    writing: bool,
    closing: bool,
    failed: bool,
    /// The failure, until a caller has received it.
    error: Option<DiskError>,
}

impl Progress {
    fn last(&self) -> u64 {
        self.current.witness.sequence
    }

    fn take_sealed(&mut self) -> Generation {
        let writes = std::mem::take(&mut self.sealed.writes);
        Generation { writes, witness: self.sealed.witness.clone() }
    }

    fn take_all(&mut self) -> Generation {
        let mut all = self.take_sealed();
        all.writes.append(&mut self.current.writes);
        self.sealed.witness = self.current.witness.clone();
        Generation { witness: self.current.witness.clone(), ..all }
    }

    /// Takes the writes that are due now. `Err` holds the time until the next check, if one is needed.
    ///
    /// On a nearly full disk, writes stay in the journal for as long as possible, because it needs no new space.
    fn due(&mut self, idle: Duration, reserve: &Reserve) -> Result<Generation, Option<Duration>> {
        let sealed = self.sealed.witness.sequence;
        if self.last() == self.done {
            return Err(None);
        }
        if self.closing || self.wanted > sealed.max(self.done) {
            return Ok(self.take_all());
        }
        if sealed > self.done && (self.wanted > self.done || self.hand_over && !reserve.is_needed()) {
            return Ok(self.take_sealed());
        }
        let rested = self.pushed_at.map_or(idle, |pushed| pushed.elapsed());
        match idle.checked_sub(rested).filter(|left| !left.is_zero()) {
            Some(left) => Err(Some(left)),
            None if reserve.is_needed() => Err(Some(idle.max(SPACE_CHECK_INTERVAL))),
            None => Ok(self.take_all()),
        }
    }
}

impl Checkpointer {
    /// Starts the thread. It writes everything once nothing has been pushed for `idle`. `done` is sled's current
    /// sequence.
    pub(super) fn start(target: Target, idle: Duration, done: u64) -> Result<Self, OpenError> {
        let shared = Arc::new(Shared::default());
        let generation =
            || Generation { witness: Witness { sequence: done, ..Witness::default() }, ..Default::default() };
        *shared.progress.lock() = Progress { sealed: generation(), current: generation(), done, ..Progress::default() };
        let theirs = shared.clone();
        let body = move || theirs.run(&target, idle);
        let thread =
            thread::Builder::new().name("raft-checkpoint".to_owned()).spawn(body).map_err(OpenError::Thread)?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Called when the journal switches to the segment that [`Self::wait_for`] has freed.
    pub(super) fn seal(&self) {
        let mut progress = self.shared.progress.lock();
        let progress = &mut *progress;
        // sled already has the previously sealed writes. If it has everything, there is nothing to seal.
        if progress.last() > progress.done {
            let witness = progress.current.witness.clone();
            progress.sealed = Generation { writes: std::mem::take(&mut progress.current.writes), witness };
        }
        progress.hand_over = false;
    }

    /// Records a batch that was written to the journal. `hand_over` requests a checkpoint of the sealed segment.
    pub(super) fn push(&self, batch: Batch, witness: Witness, hand_over: bool) {
        let mut progress = self.shared.progress.lock();
        let was_idle = progress.last() == progress.done;
        let Progress { sealed, current, .. } = &mut *progress;
        if !sealed.writes.is_empty() {
            // Keep the sealed head: each generation needs its own, to identify the sequence of its other records.
            let head = Key::Head.to_bytes();
            let keys = batch.removals.iter().chain(batch.puts.iter().map(|(key, _)| key));
            keys.filter(|key| **key != head).for_each(|key| drop(sealed.writes.remove(key)));
        }
        overlay(&mut current.writes, batch);
        current.witness = witness;
        progress.pushed_at = Some(Instant::now());
        let is_due = hand_over && !progress.hand_over;
        progress.hand_over = hand_over;
        drop(progress);
        // In other cases the thread wakes up on its own timer.
        if was_idle || is_due {
            self.shared.changed.notify_all();
        }
    }

    /// The write to the key that sled does not have yet, if any: `Some(None)` is a removal.
    pub(super) fn pending(&self, key: &[u8]) -> Result<Option<Option<Vec<u8>>>, DiskError> {
        let mut progress = self.shared.progress.lock();
        loop {
            Self::verdict(&mut progress)?;
            let found = progress.current.writes.get(key).or_else(|| progress.sealed.writes.get(key));
            if found.is_some() || !progress.writing {
                return Ok(found.cloned());
            }
            self.shared.changed.wait(&mut progress);
        }
    }

    /// Returns once sled has everything up to `sequence`.
    pub(super) fn wait_for(&self, sequence: u64) -> Result<(), DiskError> {
        let mut progress = self.shared.progress.lock();
        while progress.done < sequence && !progress.failed {
            progress.wanted = progress.wanted.max(sequence);
            self.shared.changed.notify_all();
            self.shared.changed.wait(&mut progress);
        }
        Self::verdict(&mut progress)
    }

    /// Returns once sled has everything.
    pub(super) fn catch_up(&self) -> Result<(), DiskError> {
        let last = self.shared.progress.lock().last();
        self.wait_for(last)
    }

    /// Waits until no checkpoint is running or due, and returns the sequence up to which sled has everything.
    #[cfg(test)]
    pub(super) fn rest(&self) -> u64 {
        let mut progress = self.shared.progress.lock();
        while progress.writing || progress.hand_over && progress.sealed.witness.sequence > progress.done {
            self.shared.changed.wait(&mut progress);
        }
        progress.done
    }

    /// Returns an error if a checkpoint has failed.
    pub(super) fn check(&self) -> Result<(), DiskError> {
        Self::verdict(&mut self.shared.progress.lock())
    }

    fn verdict(progress: &mut Progress) -> Result<(), DiskError> {
        match (progress.failed, progress.error.take()) {
            (false, _) => Ok(()),
            (true, Some(error)) => Err(error),
            (true, None) => Err(DiskError {
                action: "continue writing to",
                path: PathBuf::from("log"),
                source: "an earlier write failed".into(),
            }),
        }
    }
}

impl Drop for Checkpointer {
    /// Checkpoints the rest of the journal into sled and releases the directory.
    fn drop(&mut self) {
        self.shared.progress.lock().closing = true;
        self.shared.changed.notify_all();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the checkpoint thread panicked; writes that were not checkpointed remain in the journal");
        }
    }
}

impl Shared {
    fn run(&self, target: &Target, idle: Duration) {
        while let Some(Generation { writes, witness }) = self.next(idle, &target.reserve) {
            let written = target.write(writes, &witness);
            let mut progress = self.progress.lock();
            progress.writing = false;
            match written {
                Ok(()) => progress.done = witness.sequence,
                Err(error) => {
                    progress.failed = true;
                    progress.error = Some(error);
                }
            }
            let failed = progress.failed;
            drop(progress);
            self.changed.notify_all();
            if failed {
                // Leak the handle: sled's `drop` flushes again and panics if that fails.
                std::mem::forget(target.db.clone());
                return;
            }
        }
    }

    /// Waits for the next writes that are due; `None` when all are written and the disk is being closed.
    fn next(&self, idle: Duration, reserve: &Reserve) -> Option<Generation> {
        let mut progress = self.progress.lock();
        loop {
            match progress.due(idle, reserve) {
                Ok(generation) => {
                    progress.writing = true;
                    return Some(generation);
                }
                Err(None) if progress.closing => return None,
                Err(None) => self.changed.wait(&mut progress),
                Err(Some(left)) => _ = self.changed.wait_for(&mut progress, left),
            }
        }
    }
}

/// Applies a later batch on top of `writes`.
pub(super) fn overlay(writes: &mut Writes, batch: Batch) {
    writes.extend(batch.removals.into_iter().map(|key| (key, None)));
    writes.extend(batch.puts.into_iter().map(|(key, record)| (key, Some(record))));
}

/// Splits the writes into the parts between two flushes. The head comes last: until sled has it, opening the store
/// replays all of these writes from the journal, which completes an interrupted checkpoint.
fn split(mut writes: Writes) -> impl Iterator<Item = Writes> {
    let head = writes.remove_entry(&Key::Head.to_bytes());
    let mut rest = writes.into_iter().chain(head);
    std::iter::repeat_with(move || rest.by_ref().take(RECORDS_PER_FLUSH).collect())
        .take_while(|part: &Writes| !part.is_empty())
}

/// Applies the writes, and returns once sled has no buffer left to write. They need not be atomic (see [`split`]), and a
/// sled batch would keep a copy of every page that it changes until it ends.
fn write_part(db: &sled::Db, part: Writes) -> sled::Result<()> {
    for (key, record) in part {
        match record {
            Some(record) => db.insert(key, record)?,
            None => db.remove(key)?,
        };
    }
    db.flush().map(drop)
}

impl Target {
    fn write(&self, writes: Writes, witness: &Witness) -> Result<(), DiskError> {
        self.write_db(writes)?;
        self.reserve.refill(&self.db_file);
        self.reserve.retry_if_full(|| {
            self.witness_file
                .write_all_at(&witness.to_bytes(), witness.offset())
                .and_then(|()| self.witness_file.sync_data())
                .map_err(DiskError::failed_to("write", &self.witness_path))
        })
    }

    /// Applies the writes to sled and flushes them.
    pub(super) fn write_db(&self, writes: Writes) -> Result<(), DiskError> {
        for part in split(writes) {
            if spare_bytes(&self.db_file).map_err(DiskError::failed_to("measure", &self.db_path))? < MAX_FLUSH_BYTES {
                self.reserve.release_if_needed()?;
            }
            let written = write_part(&self.db, part).map_err(DiskError::failed_to("write to", &self.db_path));
            if written.as_ref().is_err_and(DiskError::is_out_of_space) {
                // sled accepts no write after a failure. The next start needs the space to replay the journal.
                self.reserve.release()?;
            }
            written?;
        }
        if self.synchronous {
            return Ok(());
        }
        self.db_file.sync_data().map_err(DiskError::failed_to("flush", &self.db_path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::PART_BYTES;

    #[test]
    fn a_checkpoint_gives_sled_fewer_buffers_at_once_than_it_has_threads() {
        const BUFFER_BYTES: u64 = 512 << 10;
        let db = sled::Config::new().temporary(true).flush_every_ms(None).open().unwrap();
        let record = |part| (Key::SnapshotPart { index: 1, part }.to_bytes(), Some(vec![7; PART_BYTES]));
        for part in split((0..1_000).map(record).collect()) {
            let before = db.size_on_disk().unwrap();
            write_part(&db, part).unwrap();
            let written = db.size_on_disk().unwrap();
            assert_eq!(db.flush().unwrap(), 0, "sled is still writing");
            // The rest is left for the pages that sled relocates from sparse segments.
            assert!(written.saturating_sub(before) <= 3 * BUFFER_BYTES, "from {before} to {written} bytes");
        }
        assert_eq!(db.len(), 1_000);
    }

    #[test]
    fn sled_gets_every_write_in_small_parts_and_the_head_last() {
        let head = Key::Head.to_bytes();
        for count in [0, 1, RECORDS_PER_FLUSH - 1, RECORDS_PER_FLUSH, 1_000] {
            // The keys sort on both sides of the head.
            let write =
                |n: usize| (format!("{}{n}", ["e", "p"][n % 2]).into_bytes(), (!n.is_multiple_of(3)).then(|| vec![1]));
            let writes: Writes = (0..count).map(write).chain([(head.clone(), Some(vec![2]))]).collect();
            let parts: Vec<Writes> = split(writes.clone()).collect();
            assert!(parts.iter().all(|part| part.len() <= RECORDS_PER_FLUSH));
            assert_eq!(parts.iter().position(|part| part.contains_key(&head)), Some(parts.len() - 1));
            assert_eq!(parts.into_iter().flatten().collect::<Writes>(), writes);
        }
    }
}
