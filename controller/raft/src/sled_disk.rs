//! Stores the log's records in sled, with a write-ahead journal and a witness file that detects lost writes:
//!
//! ```text
//! lock      held while a controller uses the directory
//! journal/  the last writes, see `journal`
//! log/      sled's
//! reserve   see `reserve`
//! witness   see `witness`
//! ```
//!
//! A batch is durable once it is in the journal. Its live records reach sled later (`checkpoint`), at the latest when
//! the journal needs the space. Opening replays the part of the journal that sled does not have yet.
//!
//! sled's own flushing is not safe. On Linux, sled 0.34 flushes with sync_file_range(2), which neither flushes the
//! disk's write cache nor persists a file's new length, and it reuses a segment once its replacement is flushed that
//! way. A power failure may then keep the reuse but lose the replacement, and with it the whole database. Values that
//! sled moves to separate files (`blobs`) are not flushed at all. Therefore:
//! - its directory has the attribute S of chattr(1), which its files inherit, so each of sled's writes is on disk
//!   before the next begins, the order that it was designed for;
//! - on file systems without that attribute, each checkpoint ends with fdatasync(2), the best available substitute;
//! - records are kept small enough that sled never moves them.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io,
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use nix::fcntl::{Flock, FlockArg};
use roster_util::predecessor::await_release;

use super::{
    checkpoint::{Checkpointer, Target, Writes, overlay},
    disk::{Batch, Disk, ReadError},
    error::{Damage, DiskError, OpenError},
    file_attributes::{disable_copy_on_write, make_synchronous},
    journal::{self, Found, Journal},
    record::{FORMAT, Head, Key, unseal},
    reserve::Reserve,
    witness::{self, Witness},
    writer::{Writer, WriterState},
};

/// sled's cache size. Small, because the log is read only once, when it is opened.
const CACHE_BYTES: u64 = 2 << 20;
/// How long to wait for sled to release its file lock after its handle was dropped.
const SLED_LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const SLED_LOCK_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Journal size and checkpoint thresholds.
#[derive(Clone, Copy, Debug)]
pub(super) struct JournalConfig {
    /// Everything is checkpointed into sled after this long without a write.
    pub(super) idle: Duration,
    /// The size of each of the journal's two segments: 1.5 times what is logged between two snapshots.
    pub(super) segment_bytes: u64,
    /// The previous segment is checkpointed when this many bytes of the current one are used.
    pub(super) hand_over_at: u64,
}

impl Default for JournalConfig {
    fn default() -> Self {
        Self { idle: Duration::from_secs(1), segment_bytes: 12 << 20, hand_over_at: 6 << 20 }
    }
}

#[derive(Debug)]
pub(super) struct SledDisk {
    // Dropped in this order, so that the directory is unlocked only after the last checkpoint is written.
    writer: Writer,
    checkpointer: Arc<Checkpointer>,
    db: sled::Db,
    db_path: PathBuf,
    witness: Witness,
    _lock: Flock<File>,
}

impl SledDisk {
    /// Opens the store in `dir`, or creates an empty one; `store` is the id for a new one.
    pub(super) fn open(dir: &Path, store: u64, pace: JournalConfig) -> Result<Self, OpenError> {
        let disk_error = |source| OpenError::Disk { dir: dir.to_owned(), source };
        let damaged = |damage| OpenError::Damaged { dir: dir.to_owned(), damage };
        let unreadable = |error| match error {
            ReadError::Disk(source) => disk_error(source),
            ReadError::Damage(damage) => damaged(damage),
            ReadError::Format { found } => OpenError::Format { dir: dir.to_owned(), found, known: FORMAT },
        };
        // Owner only, because specs may contain sensitive data.
        let made = DirBuilder::new().recursive(true).mode(0o700).create(dir);
        made.map_err(DiskError::failed_to("create", dir)).map_err(disk_error)?;
        let lock = await_release(|| lock(dir), |error| matches!(error, OpenError::InUse { .. }))?;
        let (log, journal) = (dir.join("log"), dir.join("journal"));
        let witness_path = dir.join("witness");
        // The witness is created before the log, so a log without a witness has lost it.
        if !witness_path.exists() {
            if log.exists() {
                return Err(damaged(Damage::WitnessMissing));
            }
            create_journal(dir, &journal, pace.segment_bytes).map_err(disk_error)?;
            create_witness(dir, &witness_path, store).map_err(disk_error)?;
        }
        overwrite_in_place(&witness_path);
        let (witness_file, bytes) = read_witness(&witness_path).map_err(disk_error)?;
        let witness = Witness::from_file(&bytes).map_err(damaged)?;
        if witness.sequence > 0 && !log.join("db").exists() {
            return Err(damaged(Damage::Emptied { sequence: witness.sequence, last_index: witness.last_index }));
        }
        if !log.exists() {
            create_log(dir, &log)?;
        }
        let db_path = log.join("db");
        for name in journal::NAMES {
            overwrite_in_place(&journal.join(name));
        }
        overwrite_in_place(&db_path);
        let synchronous = make_synchronous(&log).map_err(disk_error)?;
        if !synchronous {
            tracing::warn!(
                dir = %log.display(),
                "this file system does not support synchronous files (chattr +S): a power failure during a write may corrupt the log"
            );
        }
        let (mut journal, found) = Journal::open(&journal, pace.segment_bytes, witness.store).map_err(unreadable)?;
        let reserve = Reserve::new(dir, 2 * pace.segment_bytes).map_err(disk_error)?;
        reserve.release_if_needed().map_err(disk_error)?;
        let db = match open_sled(&log, dir) {
            Err(OpenError::Disk { source, .. }) if source.is_out_of_space() => {
                reserve.release().map_err(disk_error)?;
                open_sled(&log, dir)?
            }
            opened => opened?,
        };
        let db_file = OpenOptions::new().write(true).open(&db_path);
        let db_file = db_file.map_err(DiskError::failed_to("open", &db_path)).map_err(disk_error)?;
        let target = Target {
            db: db.clone(),
            db_file,
            db_path: db_path.clone(),
            synchronous,
            witness_file,
            witness_path,
            reserve: reserve.clone(),
        };
        let done = replay_journal(&target, found).map_err(unreadable)?;
        target.reserve.refill(&target.db_file);
        journal.restart();
        let checkpointer = Arc::new(Checkpointer::start(target, pace.idle, done)?);
        let desk =
            WriterState { journal, reserve, checkpointer: checkpointer.clone(), hand_over_at: pace.hand_over_at };
        Ok(Self { writer: Writer::start(desk)?, checkpointer, db, db_path, witness, _lock: lock })
    }

    #[cfg(test)]
    pub(super) fn rest(&self) -> u64 {
        self.checkpointer.rest()
    }

    /// Returns once sled has everything.
    #[cfg(test)]
    pub(super) fn catch_up(&self) -> Result<(), DiskError> {
        self.checkpointer.catch_up()
    }
}

/// Replays into sled the journal batches that it lacks; returns sled's sequence.
fn replay_journal(target: &Target, Found { mut entries, beyond }: Found) -> Result<u64, ReadError> {
    let key = Key::Head.to_bytes();
    let record = target.db.get(&key).map_err(DiskError::failed_to("read", &target.db_path))?;
    let head = record.as_ref().and_then(|record| Head::from_bytes(unseal(&key, record)?));
    let done = match (record, head) {
        (None, _) => 0,
        (Some(_), Some(head)) => head.sequence,
        // The head is corrupt; reading the log afterwards reports that.
        (Some(_), None) => return Ok(0),
    };
    let last = entries.last().map_or(done, |entry| entry.sequence.max(done));
    if beyond > last {
        return Err(Damage::Journal { sequence: last + 1 }.into());
    }
    entries.retain(|entry| entry.sequence > done);
    let Some((first, last)) = entries.first().zip(entries.last()) else { return Ok(done) };
    let (first, last) = (first.sequence, last.sequence);
    if first != done + 1 {
        return Err(Damage::JournalGap { log: done, journal: first }.into());
    }
    let mut writes = Writes::new();
    entries.into_iter().for_each(|entry| overlay(&mut writes, entry.batch));
    target.write_db(writes)?;
    Ok(last)
}

impl Disk for SledDisk {
    fn get(&self, key: Key) -> Result<Option<Vec<u8>>, DiskError> {
        let key = key.to_bytes();
        if let Some(pending) = self.checkpointer.pending(&key)? {
            return Ok(pending);
        }
        let record = self.db.get(key).map_err(DiskError::failed_to("read", &self.db_path))?;
        Ok(record.map(|record| record.to_vec()))
    }

    fn keys(&self) -> Result<Vec<Vec<u8>>, DiskError> {
        self.checkpointer.catch_up()?;
        let keys = self.db.iter().keys().map(|key| key.map(|key| key.to_vec()));
        keys.collect::<Result<_, _>>().map_err(DiskError::failed_to("read", &self.db_path))
    }

    fn write(&mut self, batch: Batch, witness: Witness) -> impl Future<Output = Result<(), DiskError>> + Send {
        self.writer.write(batch, witness)
    }

    fn witness(&self) -> &Witness {
        &self.witness
    }
}

fn lock(dir: &Path) -> Result<Flock<File>, OpenError> {
    let path = dir.join("lock");
    let disk_error = |source| OpenError::Disk { dir: dir.to_owned(), source };
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(DiskError::failed_to("open", &path))
        .map_err(disk_error)?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| match errno {
        nix::Error::EWOULDBLOCK => OpenError::InUse { dir: dir.to_owned() },
        errno => disk_error(DiskError::failed_to("lock", &path)(errno)),
    })
}

/// Creates the journal atomically. An existing one is replaced: without a witness, it was never used.
fn create_journal(dir: &Path, journal: &Path, segment_bytes: u64) -> Result<(), DiskError> {
    let new = dir.join("journal.new");
    for old in [&new, journal] {
        if old.exists() {
            fs::remove_dir_all(old).map_err(DiskError::failed_to("remove", old))?;
        }
    }
    Journal::create(&new, segment_bytes)?;
    fs::rename(&new, journal).map_err(DiskError::failed_to("create", journal))?;
    flush_path(dir)
}

/// Creates the witness file atomically.
fn create_witness(dir: &Path, path: &Path, store: u64) -> Result<(), DiskError> {
    let new = dir.join("witness.new");
    let first = Witness { store, ..Witness::default() };
    let mut bytes = vec![0; witness::FILE_BYTES];
    bytes.splice(..first.to_bytes().len(), first.to_bytes());
    let written = (|| {
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
        file.write_all_at(&bytes, 0)?;
        file.sync_all()
    })();
    written.map_err(DiskError::failed_to("write", &new))?;
    fs::rename(&new, path).map_err(DiskError::failed_to("create", path))?;
    flush_path(dir)
}

/// Creates sled's empty files atomically, because sled would treat a partial set as corruption.
fn create_log(dir: &Path, log: &Path) -> Result<(), OpenError> {
    let disk_error = |source| OpenError::Disk { dir: dir.to_owned(), source };
    let new = dir.join("log.new");
    if new.exists() {
        fs::remove_dir_all(&new).map_err(DiskError::failed_to("remove", &new)).map_err(disk_error)?;
    }
    drop(open_sled(&new, dir)?);
    for path in [new.join("conf"), new.join("db"), new.join("blobs"), new.clone()] {
        flush_path(&path).map_err(disk_error)?;
    }
    fs::rename(&new, log).map_err(DiskError::failed_to("create", log)).map_err(disk_error)?;
    flush_path(dir).map_err(disk_error)
}

/// A failure, as on a disk without space for a copy, does not stop the store. The next start tries again.
fn overwrite_in_place(path: &Path) {
    if let Err(error) = disable_copy_on_write(path) {
        tracing::warn!(path = %path.display(), %error, "cannot disable copy-on-write: a full disk may stop the controller");
    }
}

fn read_witness(path: &Path) -> Result<(File, Vec<u8>), DiskError> {
    let read = || -> io::Result<_> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        let mut bytes = vec![0; witness::FILE_BYTES.min(file.metadata()?.len() as usize)];
        file.read_exact_at(&mut bytes, 0)?;
        Ok((file, bytes))
    };
    read().map_err(DiskError::failed_to("read", path))
}

/// Calls fsync(2) on a file or directory.
fn flush_path(path: &Path) -> Result<(), DiskError> {
    File::open(path).and_then(|file| file.sync_all()).map_err(DiskError::failed_to("flush", path))
}

/// Removes sled snapshots left unfinished by a full disk or a kill, which sled would treat as corruption and refuse to
/// open. It then uses its previous snapshot, or reads everything from its log.
fn remove_unfinished_snapshots(log: &Path) -> Result<(), DiskError> {
    if !log.exists() {
        return Ok(());
    }
    for entry in fs::read_dir(log).map_err(DiskError::failed_to("read", log))? {
        let path = entry.map_err(DiskError::failed_to("read", log))?.path();
        if path.extension().is_some_and(|extension| extension == "generating") {
            fs::remove_file(&path).map_err(DiskError::failed_to("remove", &path))?;
        }
    }
    Ok(())
}

fn open_sled(log: &Path, dir: &Path) -> Result<sled::Db, OpenError> {
    let unfinished = remove_unfinished_snapshots(log);
    unfinished.map_err(|source| OpenError::Disk { dir: dir.to_owned(), source })?;
    let config = sled::Config::new().path(log).cache_capacity(CACHE_BYTES).flush_every_ms(None);
    let damaged = |reason| OpenError::Damaged { dir: dir.to_owned(), damage: Damage::Sled(reason) };
    let deadline = Instant::now() + SLED_LOCK_TIMEOUT;
    // A corrupt file can trigger sled's assertions.
    match catch_unwind(AssertUnwindSafe(|| open_once_free(&config, deadline))) {
        Ok(Ok(db)) => Ok(db),
        Ok(Err(sled::Error::Io(error))) => {
            Err(OpenError::Disk { dir: dir.to_owned(), source: DiskError::failed_to("open", log)(error) })
        }
        Ok(Err(error)) => Err(damaged(error.to_string())),
        Err(panic) => Err(damaged(words(&*panic))),
    }
}

/// Retries while sled's file is locked. A dropped handle may hold the lock briefly on one of sled's threads; no other
/// process can hold it, because the directory is locked.
fn open_once_free(config: &sled::Config, deadline: Instant) -> sled::Result<sled::Db> {
    loop {
        match config.open() {
            Err(sled::Error::Io(error)) if is_still_held(&error) && Instant::now() < deadline => {
                std::thread::sleep(SLED_LOCK_POLL_INTERVAL);
            }
            result => return result,
        }
    }
}

/// sled reports a held lock only in the error's text.
fn is_still_held(error: &io::Error) -> bool {
    error.to_string().contains("could not acquire lock")
}

fn words(panic: &(dyn std::any::Any + Send)) -> String {
    panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("it panicked without a message")
        .to_owned()
}
