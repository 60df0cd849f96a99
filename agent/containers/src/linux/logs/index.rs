//! Records whose each log is, finds logs by service and time, and deletes those beyond the retention limits.
//!
//! ```text
//! DATA/logs/TASK/label.json    the task's replica, and whether it failed
//! DATA/history/deleted-logs    what was deleted, by service, so that readers can be told
//! ```
//!
//! The directory's modification time is that of the container's removal. A log without a readable label can be read only
//! while the controller has its task.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    fs, io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, SystemTime},
};

use parking_lot::{Mutex, MutexGuard};
use roster_model::{
    assignment::Assignment,
    event::REPEAT_WINDOW,
    id::{ServiceId, Slot, TaskId},
    time::Timestamp,
    units::{Bytes, HumanDuration},
};
use roster_proto::wire::{self, found_logs};
use roster_util::atomic::{self, Durability};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use sha2::{Digest, Sha256};
use tokio::sync::Notify;

use super::retention::{Candidate, Limit, Retention};
use crate::linux::disk::private_dir;

const LABEL: &str = "label.json";
/// The number of records of deletions that are kept; the oldest are discarded.
const DELETIONS_KEPT: usize = 2_000;
/// A file's modification time comes from a coarse clock, and may be earlier than its last line's.
const CLOCK_SLACK: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::linux) struct Label {
    service: ServiceId,
    slot: Slot,
    /// A digest of the spec: the failures of a new version are a new series.
    spec: String,
    started: Timestamp,
    failed: Option<Timestamp>,
    first_failure: bool,
}

type Start = (ServiceId, Slot, Timestamp, TaskId);

impl Label {
    fn start(&self, task: &TaskId) -> Start {
        (self.service.clone(), self.slot.clone(), self.started, task.clone())
    }

    pub(in crate::linux) fn new(assignment: &Assignment, started: Timestamp) -> Self {
        let digest = Sha256::digest(serde_json::to_vec(&assignment.spec).unwrap_or_default());
        let (service, slot) = (assignment.service.clone(), assignment.slot.clone());
        Self { service, slot, spec: hex::encode(&digest[..6]), started, failed: None, first_failure: false }
    }
}

#[derive(Debug)]
struct Log {
    label: Option<Label>,
    /// The time of its last line.
    written: Timestamp,
    /// That, or the later time of its container's removal.
    ended: Timestamp,
    bytes: u64,
    /// Its container is removed, so it no longer changes.
    is_final: bool,
}

/// The logs of one service that were deleted for one reason.
#[derive(Debug, Serialize, Deserialize)]
struct Deletion {
    service: ServiceId,
    reason: String,
    count: u64,
    from: Timestamp,
    until: Timestamp,
}

/// All methods but [`Self::container_removed`] block on disk I/O.
#[derive(Debug)]
pub struct LogIndex {
    logs: PathBuf,
    deletions: PathBuf,
    /// The directories that have an entry for each container. An entry moves from the first to the second.
    containers: [PathBuf; 2],
    /// The result of the last scan, so that the next one need not read final logs again.
    known: Mutex<BTreeMap<TaskId, Log>>,
    /// The labelled logs in the order of each replica's starts, so that finding a predecessor needs no scan.
    starts: Mutex<BTreeSet<Start>>,
    /// Whether `starts` includes the logs of earlier agents.
    is_scanned: AtomicBool,
    removed: Notify,
}

impl LogIndex {
    pub(in crate::linux) fn new(data_dir: &Path, containers: [PathBuf; 2]) -> Self {
        let (logs, deletions) = (data_dir.join("logs"), data_dir.join("history/deleted-logs"));
        Self {
            logs,
            deletions,
            containers,
            known: Mutex::default(),
            starts: Mutex::default(),
            is_scanned: AtomicBool::new(false),
            removed: Notify::new(),
        }
    }

    /// Labels a task's log, unless an earlier start of the task has done so.
    pub(in crate::linux) fn label(&self, task: &TaskId, label: &Label) -> io::Result<()> {
        let directory = self.logs.join(task.as_str());
        if read_json::<Label>(&directory.join(LABEL))?.is_some() {
            return Ok(());
        }
        fs::create_dir_all(&directory)?;
        fs::write(directory.join(LABEL), serde_json::to_vec(label)?)?;
        self.starts.lock().insert(label.start(task));
        Ok(())
    }

    /// Labels the log of a container that an agent of an earlier release has started.
    pub fn adopt(&self, assignment: &Assignment) -> io::Result<()> {
        match self.logs.join(assignment.task.as_str()).try_exists()? {
            true => self.label(&assignment.task, &Label::new(assignment, Timestamp(0))),
            false => Ok(()),
        }
    }

    /// Records that the task has failed, and whether that begins a series of failures.
    pub(in crate::linux) fn note_failure(&self, task: &TaskId, now: Timestamp) -> io::Result<()> {
        if !self.is_scanned.load(Ordering::Acquire) {
            drop(self.scan()?);
        }
        let read_label = |task: &TaskId| read_json::<Label>(&self.logs.join(task.as_str()).join(LABEL));
        // Held until the label is written, because the replica's next failure reads it.
        let starts = self.starts.lock();
        let Some(own) = read_label(task)?.filter(|own| own.failed.is_none()) else { return Ok(()) };
        let previous = match starts.range(..own.start(task)).next_back() {
            Some((service, slot, _, previous)) if *service == own.service && *slot == own.slot => {
                read_label(previous)?.filter(|label| label.spec == own.spec)
            }
            _ => None,
        };
        let first_failure = previous.and_then(|it| it.failed).is_none_or(|failed| now.since(failed) > REPEAT_WINDOW);
        write_json(&self.logs.join(task.as_str()).join(LABEL), &Label { failed: Some(now), first_failure, ..own })?;
        // A scan takes the two locks in the opposite order.
        drop(starts);
        self.known.lock().remove(task);
        Ok(())
    }

    /// Call this before the container is removed. The log's age counts from now, however long ago its last line was.
    pub(in crate::linux) fn note_removal(&self, task: &TaskId) {
        let touched = fs::File::open(self.logs.join(task.as_str())).and_then(|it| it.set_modified(SystemTime::now()));
        match touched {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(%task, "cannot date its log: {error}")
            }
            _ => self.removed.notify_one(),
        }
    }

    /// Resolves once a container has been removed since the last call.
    pub async fn container_removed(&self) {
        self.removed.notified().await;
    }

    pub fn find(&self, query: &wire::FindLogs) -> io::Result<wire::FoundLogs> {
        let matches = |service: &ServiceId, from: Timestamp, until: Timestamp| {
            (query.stack.is_empty() || service.stack.as_str() == query.stack)
                && (query.service.is_empty() || service.to_string() == query.service)
                && until.plus(CLOCK_SLACK).0 >= query.since
                && query.until.is_none_or(|end| from.0 <= end)
        };
        // The lock also keeps the deletions consistent with the logs.
        let logs = self.scan()?;
        let found = logs.iter().filter_map(|(task, log)| {
            let label = log.label.as_ref().filter(|label| matches(&label.service, label.started, log.written))?;
            Some(found_logs::Log {
                task: task.to_string(),
                service: label.service.to_string(),
                slot: Some(label.slot.clone().into()),
                started: label.started.0,
                written: log.written.0,
                failed: label.failed.map(|at| at.0),
                first_failure: label.first_failure,
                spec: label.spec.clone(),
            })
        });
        let deleted = self.read_deletions()?.into_iter().filter(|it| matches(&it.service, it.from, it.until));
        let deleted = deleted.map(|Deletion { service, reason, count, from, until }| found_logs::Deleted {
            service: service.to_string(),
            count,
            from: from.0,
            until: until.0,
            reason,
        });
        Ok(wire::FoundLogs { logs: found.collect(), deleted: deleted.collect() })
    }

    /// Deletes the logs that exceed the limits. Continues after an error, and returns the first.
    pub fn prune(&self, retention: Retention, now: Timestamp) -> io::Result<()> {
        let logs = self.scan()?;
        let ended: Vec<(&TaskId, &Log)> = logs.iter().filter(|(_, log)| log.is_final).collect();
        let candidates = ended.iter().map(|(_, log)| Candidate {
            replica: log.label.as_ref().map(|label| (&label.service, &label.slot)),
            ended: log.ended,
            bytes: log.bytes,
            is_first_failure: log.label.as_ref().is_some_and(|label| label.first_failure),
        });
        let excess = retention.excess(&candidates.collect::<Vec<_>>(), now);
        if excess.is_empty() {
            return Ok(());
        }
        let (mut deletions, mut result) = (self.read_deletions()?, Ok(()));
        for (index, limit) in excess {
            let (task, log) = ended[index];
            match fs::remove_dir_all(self.logs.join(task.as_str())) {
                Ok(()) => {
                    if let Some(label) = &log.label {
                        self.starts.lock().remove(&label.start(task));
                    }
                    record(&mut deletions, log, reason(retention, limit));
                }
                Err(error) => result = result.and(Err(error)),
            }
        }
        deletions.sort_by_key(|it| std::cmp::Reverse(it.until));
        deletions.truncate(DELETIONS_KEPT);
        let written =
            self.deletions.parent().map_or(Ok(()), private_dir).and_then(|()| write_json(&self.deletions, &deletions));
        result.and(written)
    }

    fn read_deletions(&self) -> io::Result<Vec<Deletion>> {
        Ok(read_json(&self.deletions)?.unwrap_or_default())
    }

    fn scan(&self) -> io::Result<MutexGuard<'_, BTreeMap<TaskId, Log>>> {
        let mut known = self.known.lock();
        // A container's directory is created before its log, so list the logs first.
        let present = task_ids(&self.logs)?;
        let mut containers = task_ids(&self.containers[0])?;
        containers.extend(task_ids(&self.containers[1])?);
        known.retain(|task, log| log.is_final && present.contains(task) && !containers.contains(task));
        for task in present {
            let Entry::Vacant(entry) = known.entry(task) else { continue };
            let task = entry.key();
            match measure(&self.logs.join(task.as_str()), !containers.contains(task)) {
                Ok(log) => {
                    self.starts.lock().extend(log.label.as_ref().map(|label| label.start(task)));
                    entry.insert(log);
                }
                Err(error) => tracing::warn!(%task, "cannot inspect its log: {error}"),
            }
        }
        self.is_scanned.store(true, Ordering::Release);
        Ok(known)
    }
}

fn reason(retention: Retention, limit: Limit) -> String {
    match limit {
        Limit::Age => format!("ROSTER_LOG_RETENTION_AGE is {}", HumanDuration(retention.age.unwrap_or_default())),
        Limit::Size => format!("ROSTER_LOG_RETENTION_SIZE is {}", Bytes(retention.bytes)),
    }
}

fn record(deletions: &mut Vec<Deletion>, log: &Log, reason: String) {
    let Some(label) = &log.label else { return };
    // An adopted container's start is unknown.
    let (from, until) = (if label.started.0 == 0 { log.written } else { label.started }, log.written);
    match deletions.iter_mut().find(|it| it.service == label.service && it.reason == reason) {
        Some(it) => (it.count, it.from, it.until) = (it.count + 1, it.from.min(from), it.until.max(until)),
        None => deletions.push(Deletion { service: label.service.clone(), reason, count: 1, from, until }),
    }
}

fn task_ids(directory: &Path) -> io::Result<BTreeSet<TaskId>> {
    let mut tasks = BTreeSet::new();
    for entry in fs::read_dir(directory)? {
        tasks.extend(entry?.file_name().into_string().ok().and_then(|name| TaskId::new(name).ok()));
    }
    Ok(tasks)
}

fn measure(directory: &Path, is_final: bool) -> io::Result<Log> {
    let (mut written, mut bytes) = (None, 0);
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        match entry.metadata() {
            Ok(_) if entry.file_name() == LABEL => {}
            Ok(metadata) => (written, bytes) = (written.max(Some(metadata.modified()?)), bytes + metadata.len()),
            // The shim has just rotated the file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    let changed = fs::metadata(directory)?.modified()?;
    let (written, ended) = (written.unwrap_or(changed).into(), written.map_or(changed, |at| at.max(changed)).into());
    Ok(Log { label: read_json(&directory.join(LABEL))?, written, ended, bytes, is_final })
}

/// `None`: the file is missing, or a power failure has left it incomplete.
fn read_json<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match fs::read(path) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    atomic::write(path, &serde_json::to_vec(value)?, 0o600, Durability::ProcessCrash)
}

#[cfg(test)]
mod tests;
