//! Reading a container's log while it is written and rotated.
//!
//! Files are held open, so that rotation does not affect the reader. Followers wait with inotify(7). A host has few
//! inotify instances, so further followers poll.

use std::{
    collections::VecDeque,
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom},
    os::{
        fd::OwnedFd,
        unix::fs::{FileExt, MetadataExt},
    },
    path::PathBuf,
    time::{Duration, Instant},
};

use nix::{
    errno::Errno,
    sys::inotify::{AddWatchFlags, InitFlags, Inotify},
};
use roster_model::{id::TaskId, report::LogStream, time::Timestamp};
use roster_shim::log_format::{MAX_LINE, ROTATED};
use roster_util::task::{blocking, start_blocking};
use tokio::{
    io::unix::AsyncFd,
    runtime::Handle,
    sync::{Semaphore, SemaphorePermit, mpsc},
};
use tokio_stream::{Stream, wrappers::ReceiverStream};
use tokio_util::sync::CancellationToken;

use super::{
    Entry, file_name,
    join::{Joiner, MAX_LINE_BYTES, ends_line},
    tail::start_of_last,
};
use crate::linux::readiness::register;

/// Number of batches read ahead of the consumer.
const BATCHES_AHEAD: usize = 1;
/// Bytes read at a time, which roughly bounds the size of a batch.
const BLOCK: usize = 32 * 1024;
/// Maximum number of inotify instances used. The default limit is 128 per user (inotify(7)), and other root processes
/// need some.
const INSTANCES: usize = 32;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a follower waits for the end of a line before it gets the partial line.
const LINE_END_TIMEOUT: Duration = Duration::from_secs(1);
/// Data longer than this without a newline is discarded as not being a log entry.
const MAX_ENTRY_BYTES: usize = 1 << 20;

/// A log to read.
#[derive(Clone, Debug)]
pub struct LogSource {
    pub dir: PathBuf,
    pub task: TaskId,
}

impl LogSource {
    /// Whether rotation has deleted its first lines.
    pub fn was_rotated(&self) -> bool {
        self.dir.join(ROTATED).exists()
    }

    /// Whether rotation is known to have deleted no file after this one.
    fn was_deleted_last(&self, inode: u64) -> bool {
        fs::read_to_string(self.dir.join(ROTATED)).is_ok_and(|last| last == inode.to_string())
    }

    fn error(&self, source: io::Error) -> LogError {
        match source.kind() {
            io::ErrorKind::NotFound => LogError::NotFound { task: self.task.clone() },
            _ => LogError::Read { dir: self.dir.clone(), source },
        }
    }
}

/// A line without its newline, or a part of a very long one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// Nanoseconds since 1970.
    pub nanos: u64,
    pub stream: LogStream,
    pub partial: bool,
    pub line: Vec<u8>,
    /// Rotation deleted the lines before this one faster than the follower read them.
    pub follows_gap: bool,
}

impl From<Entry<'_>> for Line {
    fn from(Entry { nanos, stream, partial, line }: Entry<'_>) -> Self {
        Self { nanos, stream, partial, line: line.to_vec(), follows_gap: false }
    }
}

/// Selects the lines of a log to read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogQuery {
    /// Only lines written at or after this time.
    pub since: Option<Timestamp>,
    /// Only lines written at or before this time. A follower must stop the stream itself once that time has passed.
    pub until: Option<Timestamp>,
    /// Only the last N of these lines, before following begins.
    pub tail: Option<u64>,
    /// Keep streaming new lines until stopped. Otherwise lines written after the call are omitted, because the stream
    /// would never end for a container that writes faster than it is read.
    pub follow: bool,
    /// While following, also stream short lines that have no newline yet, in parts.
    pub unfinished_lines: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("task {task} has no log on this node: it never ran here, or its log was deleted to free space")]
    NotFound { task: TaskId },
    #[error("cannot read the log in {}: {source}", dir.display())]
    Read { dir: PathBuf, source: io::Error },
}

/// Streams a log in batches of lines, oldest first.
///
/// A following stream ends after `stop` is cancelled, with everything written until then: cancel it when the container
/// has exited. Must be called within a tokio runtime. Dropping the stream stops the reader.
pub fn read_logs(
    source: LogSource,
    query: LogQuery,
    stop: CancellationToken,
) -> impl Stream<Item = Result<Vec<Line>, LogError>> + Send + use<> {
    let (sender, receiver) = mpsc::channel(BATCHES_AHEAD);
    tokio::spawn(async move {
        if let Err(error) = send_all(&source, query, stop, &sender).await {
            // If the stream was dropped, the error is not needed either.
            let _ = sender.send(Err(source.error(error))).await;
        }
    });
    ReceiverStream::new(receiver)
}

type Sender = mpsc::Sender<Result<Vec<Line>, LogError>>;

async fn send_all(source: &LogSource, query: LogQuery, stop: CancellationToken, to: &Sender) -> io::Result<()> {
    // Start watching before the first read, so that a write in between wakes the first wait.
    let watch = if query.follow { Some(Watch::on(source)?) } else { None };
    let mut reader = Reader::open(source.clone(), query)?;
    // When the wait for the end of a line began.
    let mut begun = None;
    let mut last_sent = 0;
    loop {
        let stopped = stop.is_cancelled();
        loop {
            let (back, batch) = blocking(move || {
                let batch = reader.next_batch();
                (reader, batch)
            })
            .await;
            reader = back;
            match batch? {
                None => break,
                Some(_) if to.is_closed() => return Ok(()),
                Some(lines) if lines.is_empty() => {}
                Some(lines) => {
                    last_sent = lines.last().map_or(last_sent, |line| line.nanos);
                    if to.send(Ok(lines)).await.is_err() {
                        return Ok(());
                    }
                }
            }
        }
        let over = stopped || reader.past_until;
        let watch = watch.as_ref().filter(|_| !over);
        let is_late = begun.is_some_and(|begun: Instant| begun.elapsed() >= LINE_END_TIMEOUT);
        // Do not flush partial lines once past `until`: a line that ends after it counts as later.
        if watch.is_none() && !reader.past_until || is_late {
            let mut parts = reader.take_parts();
            if query.follow {
                // A follower resumes after the time of its last line, which must therefore not go back.
                parts.iter_mut().for_each(|part| part.nanos = part.nanos.max(last_sent));
                parts.sort_by_key(|part| part.nanos);
            }
            if !parts.is_empty() && to.send(Ok(parts)).await.is_err() {
                return Ok(());
            }
        }
        let Some(watch) = watch else { return Ok(()) };
        begun = reader
            .joiner
            .has_begun(if query.unfinished_lines { 1 } else { MAX_LINE })
            .then(|| begun.unwrap_or_else(Instant::now));
        tokio::select! {
            changed = watch.changed() => changed?,
            () = tokio::time::sleep(LINE_END_TIMEOUT), if begun.is_some() => {}
            () = stop.cancelled() => {}
            () = to.closed() => return Ok(()),
        }
    }
}

/// Signals that a log may have grown.
enum Watch {
    Inotify(Instance),
    /// Polling, for followers beyond [`INSTANCES`] and when the host has no inotify instance left.
    Clock,
}

impl Watch {
    fn on(source: &LogSource) -> io::Result<Self> {
        static PERMITS: Semaphore = Semaphore::const_new(INSTANCES);
        let Ok(permit) = PERMITS.try_acquire() else { return Ok(Watch::Clock) };
        let inotify = match Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC) {
            Err(Errno::EMFILE) => return Ok(Watch::Clock),
            inotify => inotify?,
        };
        inotify.add_watch(&source.dir, AddWatchFlags::IN_MODIFY | AddWatchFlags::IN_CREATE)?;
        Ok(Watch::Inotify(Instance(Some((register(inotify.into())?, permit)))))
    }

    async fn changed(&self) -> io::Result<()> {
        let Watch::Inotify(Instance(Some((events, _)))) = self else {
            tokio::time::sleep(POLL_INTERVAL).await;
            return Ok(());
        };
        // The content of the events does not matter, only that there are some.
        let mut reported = [0; 4096];
        let mut ready = events.readable().await?;
        match ready.try_io(|inotify| Ok(nix::unistd::read(inotify.get_ref(), &mut reported)?)) {
            Ok(length) => length.map(drop),
            Err(_would_block) => Ok(()),
        }
    }
}

/// An inotify instance and its permit. `None` only during drop.
struct Instance(Option<(AsyncFd<OwnedFd>, SemaphorePermit<'static>)>);

impl Drop for Instance {
    /// Closes the instance on a blocking thread, because the kernel takes 10 ms or more to do so.
    fn drop(&mut self) {
        if let Some((events, permit)) = self.0.take()
            && Handle::try_current().is_ok()
        {
            let inotify = events.into_inner();
            start_blocking(move || {
                drop(inotify);
                drop(permit);
            });
        }
    }
}

struct Reader {
    source: LogSource,
    since: u64,
    until: u64,
    /// A line after `until` was seen, so reading is finished.
    past_until: bool,
    /// Oldest first; the last one may still grow.
    files: VecDeque<File>,
    /// Remaining bytes to read from the last file, or `None` when following.
    left: Option<u64>,
    /// The start of an entry whose newline has not been read yet.
    unfinished: Vec<u8>,
    joiner: Joiner,
    /// Complete lines to skip, which lie between the pieces of a wanted long line.
    pass_over: u64,
    gap: Option<Gap>,
}

/// Where files are missing that rotation deleted before they were opened.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Gap {
    AfterCurrentFile,
    BeforeNextLine,
}

impl Reader {
    fn open(source: LogSource, query: LogQuery) -> io::Result<Self> {
        let mut files = open_files(&source)?;
        let since = query.since.map_or(0, |since| since.0.saturating_mul(1000));
        // Include the whole microsecond.
        let until = query.until.map_or(u64::MAX, |until| until.0.saturating_mul(1000).saturating_add(999));
        let lengths = files.iter().map(|file| Ok(file.metadata()?.len())).collect::<io::Result<Vec<_>>>()?;
        let pass_over = query.tail.map_or(Ok(0), |tail| keep_last(&mut files, &lengths, tail, until))?;
        if query.tail.is_none() && since > 0 {
            skip_earlier(&mut files, since)?;
        }
        let position = files.back_mut().map_or(Ok(0), File::stream_position)?;
        let left = lengths.last().map_or(0, |length| length.saturating_sub(position));
        let left = (!query.follow).then_some(left);
        let (unfinished, joiner) = (Vec::new(), Joiner::default());
        Ok(Self { source, since, until, past_until: false, files, left, unfinished, joiner, pass_over, gap: None })
    }

    /// Returns `None` at the current end of the log.
    fn next_batch(&mut self) -> io::Result<Option<Vec<Line>>> {
        let mut block = vec![0; BLOCK];
        loop {
            if self.past_until {
                return Ok(None);
            }
            let is_last = self.files.len() == 1;
            let Some(file) = self.files.front_mut() else {
                self.files = open_files(&self.source)?;
                if self.files.is_empty() {
                    return Ok(None);
                }
                continue;
            };
            let mut last = self.left.as_mut().filter(|_| is_last);
            let most = last.as_ref().map_or(BLOCK, |left| BLOCK.min(usize::try_from(**left).unwrap_or(BLOCK)));
            let length = file.read(&mut block[..most])?;
            if let Some(left) = &mut last {
                **left -= length as u64;
            }
            if length > 0 {
                self.unfinished.extend_from_slice(&block[..length]);
                return Ok(Some(self.take_lines()));
            }
            if is_last && self.left.is_none() {
                self.open_newer_files()?;
            }
            if self.files.len() == 1 {
                return Ok(None);
            }
            // A rotated file no longer grows, but it may have grown between the read and the check for a newer one.
            let length = self.files[0].read(&mut block)?;
            self.unfinished.extend_from_slice(&block[..length]);
            if length == 0 {
                self.files.pop_front();
                self.unfinished.clear();
                if self.gap == Some(Gap::AfterCurrentFile) {
                    self.gap = Some(Gap::BeforeNextLine);
                    return Ok(Some(self.take_parts()));
                }
            }
            return Ok(Some(self.take_lines()));
        }
    }

    /// Opens the files that were created after the current one.
    fn open_newer_files(&mut self) -> io::Result<()> {
        let Some(current) = self.files.back() else { return Ok(()) };
        let current = identity(current)?;
        let mut found = open_files(&self.source)?;
        let identities = found.iter().map(identity).collect::<io::Result<Vec<_>>>()?;
        // If the current file is not among them, it was rotated out and all of them are newer.
        let newer = identities.iter().position(|found| *found == current).map_or(0, |at| at + 1);
        if newer == 0 && !found.is_empty() && !self.source.was_deleted_last(current.1) {
            self.gap = Some(Gap::AfterCurrentFile);
        }
        self.files.extend(found.drain(newer..));
        Ok(())
    }

    fn take_lines(&mut self) -> Vec<Line> {
        let end = self.unfinished.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let rest = self.unfinished.split_off(end);
        let whole = std::mem::replace(&mut self.unfinished, rest);
        if self.unfinished.len() > MAX_ENTRY_BYTES {
            self.unfinished.clear();
        }
        // Invalid entries are skipped silently, because only disk corruption can produce them.
        let mut entries = whole.split(|byte| *byte == b'\n').filter_map(Entry::parse).peekable();
        let until = self.until;
        let mut lines = Vec::new();
        while let Some(entry) = entries.next_if(|entry| entry.nanos <= until) {
            let is_skipped = self.pass_over > 0 && ends_line(&entry);
            self.pass_over -= u64::from(is_skipped);
            let line = self.joiner.add(entry, |entry| Line::from(entry));
            lines.extend(line.filter(|line| !is_skipped && line.nanos >= self.since));
        }
        self.past_until = entries.peek().is_some();
        if let Some(first) = lines.first_mut() {
            first.follows_gap = self.gap.take_if(|gap| *gap == Gap::BeforeNextLine).is_some();
        }
        lines
    }

    /// Takes the unfinished lines, for when the reader will not wait for the rest.
    fn take_parts(&mut self) -> Vec<Line> {
        let mut parts = self.joiner.parts(|entry| Line::from(entry));
        parts.retain(|part| part.nanos >= self.since);
        parts
    }
}

fn identity(file: &File) -> io::Result<(u64, u64)> {
    let metadata = file.metadata()?;
    Ok((metadata.dev(), metadata.ino()))
}

/// All files of a log, oldest first.
///
/// They are opened newest first, so that a concurrent rotation can show a file twice, which is detected, but never hide
/// one.
fn open_files(source: &LogSource) -> io::Result<VecDeque<File>> {
    // Fails for a missing log, but not for one whose first file does not exist yet.
    let count = source.dir.read_dir()?.count() as u32;
    let mut files: VecDeque<File> = VecDeque::new();
    let mut seen = Vec::new();
    // During a rotation, one number is unused and one more file may appear.
    for number in 0..count + 2 {
        match File::open(source.dir.join(file_name(number))) {
            Ok(file) => {
                let identity = identity(&file)?;
                if !seen.contains(&identity) {
                    seen.push(identity);
                    files.push_front(file);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(files)
}

/// Seeks to the last `lines` lines up to `until`, and drops earlier files. Returns the number of lines to skip from
/// there.
fn keep_last(files: &mut VecDeque<File>, lengths: &[u64], lines: u64, until: u64) -> io::Result<u64> {
    let end = |(file, length): (&File, &u64)| match until {
        u64::MAX => Ok(*length),
        until => first_after(file, until),
    };
    let ends = files.iter().zip(lengths).map(end).collect::<io::Result<Vec<_>>>()?;
    let Some(start) = start_of_last(files, &ends, lines)? else { return Ok(0) };
    files[start.file].seek(SeekFrom::Start(start.offset))?;
    files.drain(..start.file);
    Ok(start.pass_over)
}

/// Seeks to shortly before the first line written at `since` or later, and drops earlier files. A long line has the time of
/// its last piece, so the margin holds its other pieces.
fn skip_earlier(files: &mut VecDeque<File>, since: u64) -> io::Result<()> {
    let mut margin = 2 * MAX_LINE_BYTES as u64;
    for index in (0..files.len()).rev() {
        let earlier = first_after(&files[index], since - 1)?;
        if earlier > margin {
            let start = after_newline(&files[index], earlier - margin - 1)?.unwrap_or(0);
            files[index].seek(SeekFrom::Start(start))?;
            files.drain(..index);
            break;
        }
        margin -= earlier;
    }
    Ok(())
}

/// Binary search for the offset of the first line written after `until`. Returns the file's end if there is none.
fn first_after(file: &File, until: u64) -> io::Result<u64> {
    // Invariant: lines that start before `low` are not after `until`; lines that start at `high` or later are.
    let (mut low, mut high) = (0, file.metadata()?.len());
    while low < high {
        let middle = low + (high - low) / 2;
        let start = if middle == 0 { Some(0) } else { after_newline(file, middle - 1)? };
        let Some(start) = start.filter(|start| *start < high) else {
            high = middle;
            continue;
        };
        let end = after_newline(file, start)?.unwrap_or(high);
        let mut line = vec![0; usize::try_from(end - start).unwrap_or(MAX_ENTRY_BYTES).min(MAX_ENTRY_BYTES)];
        let length = file.read_at(&mut line, start)?;
        // Skip invalid entries.
        if Entry::parse(&line[..length]).is_some_and(|entry| entry.nanos > until) {
            high = middle;
        } else {
            low = end;
        }
    }
    Ok(low)
}

/// The offset just past the first newline at or after `from`.
fn after_newline(file: &File, mut from: u64) -> io::Result<Option<u64>> {
    let mut block = [0; 4096];
    loop {
        let length = file.read_at(&mut block, from)?;
        match block[..length].iter().position(|byte| *byte == b'\n') {
            Some(at) => return Ok(Some(from + at as u64 + 1)),
            None if length == 0 => return Ok(None),
            None => from += length as u64,
        }
    }
}

#[cfg(test)]
mod tests;
