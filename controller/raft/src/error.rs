//! Errors of the Raft store. Each message says what failed, where, and what to do.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use roster_model::{id::PeerId, machine::Undecodable};

use super::codec::Malformed;

/// A failed file system or sled operation.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {}", path.display())]
pub struct DiskError {
    pub action: &'static str,
    pub path: PathBuf,
    #[source]
    pub source: Box<dyn std::error::Error + Send + Sync>,
}

impl DiskError {
    pub(super) fn failed_to<E>(action: &'static str, path: &Path) -> impl Fn(E) -> Self + use<E>
    where
        E: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let path = path.to_owned();
        move |source| Self { action, path: path.clone(), source: source.into() }
    }

    pub(super) fn is_out_of_space(&self) -> bool {
        let source = match self.source.downcast_ref::<sled::Error>() {
            Some(sled::Error::Io(error)) => Some(error),
            _ => self.source.downcast_ref::<io::Error>(),
        };
        source.is_some_and(|error| matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
    }
}

/// The kind of corruption in a store whose contents differ from what was acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    #[error("the log exists, but the file `witness`, which records the last acknowledged write, is missing")]
    WitnessMissing,
    #[error("both slots of the file `witness`, which records the last acknowledged write, are unreadable")]
    WitnessUnreadable,
    #[error(
        "the log is empty, but it was acknowledged up to entry {last_index} (write {sequence}): the files in `log` were removed or truncated"
    )]
    Emptied { sequence: u64, last_index: u64 },
    #[error(
        "the log ends at entry {found_index} (write {found}), but it was acknowledged up to entry {last_index} (write {acknowledged}): the files in `log` were truncated, overwritten or replaced by older ones"
    )]
    Lost { acknowledged: u64, last_index: u64, found: u64, found_index: u64 },
    #[error("the directory `journal`, which holds the last writes, is missing")]
    JournalMissing,
    #[error(
        "write {sequence} in `journal` does not match its checksum, and a later one does: the files there were damaged"
    )]
    Journal { sequence: u64 },
    #[error("`log` ends at write {log} and `journal` begins with write {journal}: what was between them is missing")]
    JournalGap { log: u64, journal: u64 },
    #[error("`log` and the file `witness` disagree about write {sequence}: they come from different stores or times")]
    WitnessDiffers { sequence: u64 },
    #[error("the record {record} is missing from `log`")]
    Missing { record: String },
    #[error("the record {record} in `log` does not match its checksum")]
    Checksum { record: String },
    #[error("the record {record} in `log` is malformed: {reason}")]
    Malformed { record: String, reason: String },
    #[error("the record {record} in `log` does not belong to this log")]
    Stray { record: String },
    #[error("sled cannot recover `log`: {0}")]
    Sled(String),
}

/// Why a store could not be opened. None of its data is served.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(
        "another controller uses the store in {}: stop it, or choose another data directory",
        dir.display()
    )]
    InUse { dir: PathBuf },
    #[error(
        "the store in {} is damaged: {damage}. Restore the whole directory from a backup; or, to discard its data and begin empty, move it away and start again",
        dir.display()
    )]
    Damaged { dir: PathBuf, damage: Damage },
    #[error(
        "the store in {} has format {found}, but this controller reads format {known}: use the version that wrote it",
        dir.display()
    )]
    Format { dir: PathBuf, found: u32, known: u32 },
    #[error(
        "the store in {} belongs to peer {found}, not to peer {wanted}: correct the peer id or the data directory",
        dir.display()
    )]
    OtherPeer { dir: PathBuf, found: PeerId, wanted: PeerId },
    #[error("there is no store in {}: check the data directory", dir.display())]
    Nothing { dir: PathBuf },
    #[error("there is a store in {} already: choose an empty data directory, or move that one away", dir.display())]
    Exists { dir: PathBuf },
    #[error("cannot start the log's thread")]
    Thread(#[source] std::io::Error),
    #[error("cannot open the store in {}", dir.display())]
    Disk {
        dir: PathBuf,
        #[source]
        source: DiskError,
    },
    #[error("cannot replay the log in {}", dir.display())]
    Replay {
        dir: PathBuf,
        #[source]
        source: Arc<Fault>,
    },
    #[error("the store in {} was left unchanged", dir.display())]
    NotEdited {
        dir: PathBuf,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

/// A fatal error that stopped the driver. All pending requests have been failed with it.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    #[error("the log could not be written; fix the disk problem, then restart the controller")]
    Disk(#[from] DiskError),
    #[error("entry {index} of the log, or the snapshot there, cannot be decoded; use the version that wrote it")]
    Undecodable {
        index: u64,
        #[source]
        source: Undecodable,
    },
    #[error("entry {index} of the log has a kind this version does not know; use the version that wrote it")]
    UnknownKind { index: u64 },
    #[error(
        "the leader knows that this controller had the log up to entry {known}, but it ends at entry {last}: its data directory was replaced by an older one, as when a VM is reverted to a snapshot. Run `rctl cluster remove NAME` on another controller. On this host, stop roster-controller, move its data directory (by default /var/lib/roster/controller) away, start it, and run `rctl cluster join TOKEN --controller`"
    )]
    Forgotten { known: u64, last: u64 },
    #[error("raft cannot continue")]
    Raft(#[from] ::raft::Error),
    #[error("cannot start a thread to encode a snapshot")]
    Thread(#[source] std::io::Error),
    #[error("the Raft driver stopped unexpectedly: this is a bug, please report it with the preceding log messages")]
    Ended,
}

/// Why a proposal returned no outcome.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was logged.
    #[error("the command is {bytes} bytes long; the limit is {limit}: apply in smaller parts")]
    TooLarge { bytes: usize, limit: usize },
    /// Nothing was logged.
    #[error("this controller is not the leader; {}", Leader(.leader))]
    NotLeader { leader: Option<PeerId> },
    /// The new leader may still apply the command.
    #[error("this controller lost the leadership before the command was committed; {}", Leader(.leader))]
    LeadershipLost { leader: Option<PeerId> },
    /// The command may or may not be in the log.
    #[error("the controller is shutting down: try again once it is back")]
    ShuttingDown,
    /// The command may or may not be in the log.
    #[error("the controller's store has failed")]
    Failed(#[source] Arc<Fault>),
}

/// The message for a cluster without a leader. Elections are quick, so a longer outage needs an operator.
pub const NO_LEADER: &str = "no controller leads the cluster: a quorum (more than half of the voters) must be up and reach \
     each other. `rctl cluster status` shows which do; if the others are lost for good, `rctl cluster recover` goes on \
     without them; --stale reads what one controller has";

/// Why a linearizable read failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ReadError {
    #[error("{NO_LEADER}")]
    NoLeader,
    #[error("the controller is shutting down: try again once it is back")]
    ShuttingDown,
    #[error("the controller's store has failed")]
    Failed(#[source] Arc<Fault>),
}

/// Why a membership change or a leadership transfer failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum MembersError {
    #[error("this controller is not the leader; {}", Leader(.leader))]
    NotLeader { leader: Option<PeerId> },
    #[error("another membership change is in progress: try again once it is done")]
    UnderWay,
    #[error("controller {peer} is a {role} already")]
    AlreadySo { peer: PeerId, role: &'static str },
    #[error("there is no controller {peer} in the cluster, or it has no vote")]
    Unknown { peer: PeerId },
    #[error("controller {peer} is named twice in one change")]
    Twice { peer: PeerId },
    #[error("controller {peer} has not caught up, it lacks {behind} entries of the log: try again once it has")]
    NotCaughtUp { peer: PeerId, behind: u64 },
    #[error(
        "the change is refused because there would be no quorum: only {alive} of {voters} voters are reachable. Bring one back, or remove or replace the unreachable ones"
    )]
    LosesQuorum { voters: usize, alive: usize },
    #[error("controller {peer} is unreachable")]
    Unreachable { peer: PeerId },
    #[error("controller {peer} did not take over the leadership in time: try again")]
    NotTaken { peer: PeerId },
    /// The new leader may still complete the change.
    #[error("this controller lost the leadership before the change took effect; {}", Leader(.leader))]
    Lost { leader: Option<PeerId> },
    #[error("the controller is shutting down: try again once it is back")]
    ShuttingDown,
    #[error("the controller's store has failed")]
    Failed(#[source] Arc<Fault>),
}

/// Why a message from another peer was rejected.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    #[error("the message cannot be decoded")]
    Malformed(#[from] Malformed),
    #[error("the message is for controller {to}, not for this one")]
    NotForUs { to: PeerId },
    #[error("the snapshot cannot be decoded: use the same release on all controllers")]
    Undecodable(#[from] Undecodable),
    #[error("the controller's store has stopped")]
    Ended,
}

/// Why the driver stopped; pending requests fail with this.
#[derive(Debug, Clone)]
pub(super) enum End {
    ShuttingDown,
    Failed(Arc<Fault>),
}

macro_rules! from_end {
    ($($error:ident),*) => {$(
        impl From<End> for $error {
            fn from(end: End) -> Self {
                match end {
                    End::ShuttingDown => Self::ShuttingDown,
                    End::Failed(fault) => Self::Failed(fault),
                }
            }
        }
    )*};
}

from_end!(ProposeError, ReadError, MembersError);

struct Leader<'a>(&'a Option<PeerId>);

impl fmt::Display for Leader<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(leader) => write!(f, "ask controller {leader}"),
            None => f.write_str("no leader is known yet: try again"),
        }
    }
}
