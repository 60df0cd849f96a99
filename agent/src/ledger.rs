//! The ledger: the agent's persistent state, in one directory:
//!
//! * `set`: the last accepted assignment set, so that the agent keeps reconciling while no controller is reachable.
//!   Replaced atomically by rename.
//! * `remote`: the last known state of other hosts' containers, stored the same way.
//! * `journal`: one line per task start or outcome, so that a task runs only once across restarts. Append-only;
//!   compacted when it has grown.
//!
//! Guarantees: a checksum detects a torn or corrupt file, which is never partly trusted. An unreadable set counts as no
//! set, which never causes a container to be stopped.
//!
//! Deliberately absent: fsync. The page cache survives a crash of the agent. After a power failure the latest writes
//! may be missing, but then no container survived either, and the controller resends the latest set. At worst, a task
//! from the last few seconds is started a second time, when nothing is left of the first attempt.
//!
//! The set is written concurrently with reconciliation, not before it. An agent that reads a set older than what is
//! running starts what the set lists, but removes nothing until the controller has sent a set (see
//! [`crate::reconcile::plan`]).

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, Read, Write},
    marker::PhantomData,
    path::{Path, PathBuf},
};

use roster_model::{
    assignment::AssignmentSet,
    id::TaskId,
    remote::Remote,
    task::{Health, LocalRestarts, TaskStatus},
    time::Timestamp,
};
use roster_util::{
    atomic::{self, Durability},
    error::Chain,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use sha2::{Digest, Sha256};

const SET: &str = "set";
const REMOTE: &str = "remote";
const JOURNAL: &str = "journal";
const HEADER: &str = "roster-ledger 1 ";
/// A set of 10,000 tasks is about 10 MB, so a file above this limit was not written by the agent.
const SET_LIMIT: u64 = 256 << 20;
const JOURNAL_LIMIT: u64 = 256 << 20;
/// The journal is compacted when it has this many lines more than twice the number needed.
const JOURNAL_SLACK: usize = 1000;

#[derive(Debug, thiserror::Error)]
pub enum LedgerError {
    #[error("cannot {what} the ledger {path}: {source}", path = path.display())]
    Io { what: &'static str, path: PathBuf, source: io::Error },
    #[error("the ledger {path} is damaged ({problem})", path = path.display())]
    Damaged { path: PathBuf, problem: String },
}

/// What was found on disk when the agent started.
#[derive(Debug, Default)]
pub struct LoadedLedger {
    pub set: Option<AssignmentSet>,
    /// Read errors, to be reported to the operator.
    pub damage: Vec<LedgerError>,
}

/// The state of one task that persists across agent restarts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Record {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<TaskStatus>,
    /// Its `post_start` hooks have succeeded, and must not run again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub post_started: bool,
    /// The last result of its readiness probe, so that load balancing does not change when the agent restarts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<bool>,
    /// Its last health, so that its start period does not apply again when the agent restarts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    /// A line with this field begins a new container of the task, to which earlier lines do not apply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarts: Option<Box<LocalRestarts>>,
}

#[derive(Serialize, Deserialize)]
struct Line {
    task: TaskId,
    #[serde(flatten)]
    record: Record,
}

/// A file that holds one value. Separate from [`Journal`] so that both can be used concurrently.
#[derive(Clone, Debug)]
pub struct ValueFile<T> {
    path: PathBuf,
    value: PhantomData<fn() -> T>,
}

pub type SetFile = ValueFile<AssignmentSet>;
pub type RemoteFile = ValueFile<Remote>;

#[derive(Debug)]
pub struct Journal {
    path: PathBuf,
    file: File,
    records: BTreeMap<TaskId, Record>,
    lines: usize,
    /// A full disk may have truncated the last line, which would corrupt the next one.
    torn: bool,
}

/// Reads the ledger, creating its directory if necessary. Corruption is reported in the result, not as an error.
pub fn open(directory: &Path) -> Result<(SetFile, Journal, LoadedLedger), LedgerError> {
    let io = |what, path: &Path| {
        let path = path.to_owned();
        move |source| LedgerError::Io { what, path, source }
    };
    fs::create_dir_all(directory).map_err(io("create", directory))?;
    atomic::remove_unfinished(directory).map_err(io("clean", directory))?;
    let set_file = SetFile::new(directory.join(SET));
    let mut damage = Vec::new();
    let set = set_file.read().unwrap_or_else(|error| {
        damage.push(error);
        None
    });
    let path = directory.join(JOURNAL);
    let (records, damaged) = read_journal(&path)?;
    damage.extend(damaged);
    let file = OpenOptions::new().append(true).create(true).open(&path).map_err(io("open", &path))?;
    // The last line counts as torn until a rewrite has succeeded, so the next change repeats a failed one.
    let mut journal = Journal { path, file, records, lines: 0, torn: true };
    // Without a set it is unknown which records are still needed.
    match journal.rewrite(|task| set.as_ref().is_none_or(|set| set.tasks.contains_key(task))) {
        Err(LedgerError::Io { path, source, .. })
            if matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) =>
        {
            tracing::warn!("cannot compact {}: {source}; the agent continues", path.display());
        }
        result => result?,
    }
    Ok((set_file, journal, LoadedLedger { set, damage }))
}

/// Reads only the set, without changing anything on disk.
pub fn read_set(directory: &Path) -> Result<Option<AssignmentSet>, LedgerError> {
    SetFile::new(directory.join(SET)).read()
}

/// Opens the saved state of other hosts. An unreadable file also gives `None`, because the next session resends the
/// state.
pub fn open_remote(directory: &Path) -> (RemoteFile, Option<Remote>) {
    let file = RemoteFile::new(directory.join(REMOTE));
    let known = file.read().unwrap_or_else(|error| {
        tracing::warn!("{}; the next session restores the list of other hosts' containers", Chain(&error));
        None
    });
    (file, known)
}

impl<T: Serialize + DeserializeOwned> ValueFile<T> {
    fn new(path: PathBuf) -> Self {
        Self { path, value: PhantomData }
    }

    fn read(&self) -> Result<Option<T>, LedgerError> {
        let Some(text) = read_bounded(&self.path, SET_LIMIT)? else { return Ok(None) };
        let damaged = |problem: &str| LedgerError::Damaged { path: self.path.clone(), problem: problem.to_owned() };
        let (head, body) = text.split_once('\n').ok_or_else(|| damaged("no header line"))?;
        let digest = head.strip_prefix(HEADER).ok_or_else(|| damaged("unknown header"))?;
        if digest != checksum(body) {
            return Err(damaged("its checksum does not fit its content"));
        }
        serde_json::from_str(body).map(Some).map_err(|error| damaged(&error.to_string()))
    }

    /// Blocks while the file is written.
    pub fn write(&self, value: &T) -> Result<(), LedgerError> {
        let io = |what| move |source| LedgerError::Io { what, path: self.path.clone(), source };
        let body = serde_json::to_string(value).map_err(|error| io("encode")(error.into()))?;
        replace(&self.path, format!("{HEADER}{}\n{body}", checksum(&body)).as_bytes()).map_err(io("write"))
    }
}

impl Journal {
    pub fn record(&self, task: &TaskId) -> Option<&Record> {
        self.records.get(task)
    }

    /// Records that the task's container started at `at`.
    pub fn started(&mut self, task: &TaskId, at: Timestamp) -> Result<(), LedgerError> {
        if self.records.get(task).is_some_and(|record| record.started.is_some()) {
            return Ok(());
        }
        self.append(task, Record { started: Some(at), ..Record::default() })
    }

    pub fn ended(&mut self, task: &TaskId, outcome: &TaskStatus) -> Result<(), LedgerError> {
        self.append(task, Record { started: outcome.started, outcome: Some(outcome.clone()), ..Record::default() })
    }

    /// Also compacts the file, which a crash loop would otherwise fill.
    pub fn restarted(&mut self, task: &TaskId, restarts: &LocalRestarts) -> Result<(), LedgerError> {
        let (started, restarts) = (Some(restarts.at), Some(Box::new(restarts.clone())));
        self.append(task, Record { started, restarts, ..Record::default() })?;
        self.compact(|_| true)
    }

    pub fn post_started(&mut self, task: &TaskId) -> Result<(), LedgerError> {
        self.append(task, Record { post_started: true, ..Record::default() })
    }

    /// Also compacts the file, which a flapping replica would otherwise fill.
    pub fn ready(&mut self, task: &TaskId, ready: bool) -> Result<(), LedgerError> {
        self.append(task, Record { ready: Some(ready), ..Record::default() })?;
        self.compact(|_| true)
    }

    /// Also compacts the file, because the health of a plain container can change any number of times.
    pub fn health(&mut self, task: &TaskId, health: Health) -> Result<(), LedgerError> {
        self.append(task, Record { health: Some(health), ..Record::default() })?;
        self.compact(|_| true)
    }

    /// Drops the records that `keep` rejects once enough have accumulated. Also repairs the file after a failed write.
    pub fn compact(&mut self, keep: impl Fn(&TaskId) -> bool) -> Result<(), LedgerError> {
        let needed = self.records.keys().filter(|task| keep(task)).count();
        if !self.torn && self.lines <= 2 * needed + JOURNAL_SLACK { Ok(()) } else { self.rewrite(keep) }
    }

    fn append(&mut self, task: &TaskId, record: Record) -> Result<(), LedgerError> {
        let line = encode(task, &record);
        self.records.entry(task.clone()).or_default().merge(record);
        self.lines += 1;
        if self.torn {
            return self.rewrite(|_| true);
        }
        let written = self.file.write_all(line.as_bytes());
        self.torn = written.is_err();
        written.map_err(|source| LedgerError::Io { what: "append to", path: self.path.clone(), source })
    }

    fn rewrite(&mut self, keep: impl Fn(&TaskId) -> bool) -> Result<(), LedgerError> {
        let io = |path: &Path| {
            let path = path.to_owned();
            move |source| LedgerError::Io { what: "rewrite", path, source }
        };
        self.records.retain(|task, _| keep(task));
        let text: String = self.records.iter().map(|(task, record)| encode(task, record)).collect();
        replace(&self.path, text.as_bytes()).map_err(io(&self.path))?;
        self.file = OpenOptions::new().append(true).open(&self.path).map_err(io(&self.path))?;
        self.lines = self.records.len();
        self.torn = false;
        Ok(())
    }
}

impl Record {
    fn merge(&mut self, later: Record) {
        if later.restarts.is_some() {
            *self = later;
            return;
        }
        self.started = self.started.or(later.started);
        self.outcome = self.outcome.take().or(later.outcome);
        self.post_started |= later.post_started;
        self.ready = later.ready.or(self.ready);
        self.health = later.health.or(self.health);
    }
}

/// `CHECKSUM JSON\n`.
fn encode(task: &TaskId, record: &Record) -> String {
    let line = Line { task: task.clone(), record: record.clone() };
    let body = serde_json::to_string(&line).expect("strings and numbers always become JSON");
    format!("{} {body}\n", &checksum(&body)[..16])
}

fn decode(line: &str) -> Option<Line> {
    let (digest, body) = line.split_once(' ')?;
    (checksum(body).get(..16) == Some(digest)).then(|| serde_json::from_str(body).ok()).flatten()
}

/// Reads the valid lines. A crash may have torn the last line; any other bad line is corruption.
fn read_journal(path: &Path) -> Result<(BTreeMap<TaskId, Record>, Option<LedgerError>), LedgerError> {
    let mut records: BTreeMap<TaskId, Record> = BTreeMap::new();
    let Some(text) = read_bounded(path, JOURNAL_LIMIT)? else { return Ok((records, None)) };
    let mut bad = Vec::new();
    for (number, line) in text.split_inclusive('\n').enumerate() {
        match decode(line.trim_end_matches('\n')) {
            Some(line) => records.entry(line.task).or_default().merge(line.record),
            None if !line.ends_with('\n') => {}
            None => bad.push(number + 1),
        }
    }
    let damage = bad.first().map(|first| LedgerError::Damaged {
        path: path.to_owned(),
        problem: format!("{} unreadable lines, the first is line {first}", bad.len()),
    });
    Ok((records, damage))
}

/// Invalid UTF-8 is replaced, which the checksum then detects.
fn read_bounded(path: &Path, limit: u64) -> Result<Option<String>, LedgerError> {
    let io = |source| LedgerError::Io { what: "read", path: path.to_owned(), source };
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io(error)),
    };
    let mut bytes = Vec::new();
    file.take(limit).read_to_end(&mut bytes).map_err(io)?;
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    atomic::write(path, bytes, 0o666, Durability::ProcessCrash)
}

fn checksum(text: &str) -> String {
    hex::encode(Sha256::digest(text.as_bytes()))
}

#[cfg(test)]
mod tests;
