//! The data directory: the controller's role as recorded on disk, and crash-safe transitions between roles.
//!
//! ```text
//! lock journal/ log/ witness   the store's
//! reserve                      disk space for the store, in case the disk fills up
//! identity/                    the certificate and its key, once this controller is of a cluster
//! keys/                        what secrets and configs are sealed with
//! backups/                     daily backups, which stay when the directory is emptied
//! incoming/                    a snapshot that is being received
//! joining/ join.json           while it joins: the new identity (before, the key to be signed), and how far it got
//! emptying                     while it is emptied
//! ```
//!
//! Guarantees: joining and wiping resume after a crash at any point. If the store is missing but the identity exists,
//! the store is not recreated: a voter that forgot its vote could violate Raft's safety guarantees.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use roster_model::id::PeerId;
use roster_tls::{Identity, IdentityDir, IdentityError};
use roster_util::atomic::{self, Durability};
use serde::{Deserialize, Serialize};

const JOIN: &str = "join.json";
const EMPTYING: &str = "emptying";
/// The store's files, in the order of removal. The lock file stays.
const STORE: [&str; 8] = ["witness", "witness.new", "journal", "journal.new", "log", "log.new", "reserve", KEYS];
const KEYS: &str = "keys";

#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error("cannot {verb} {path}")]
    File { verb: &'static str, path: PathBuf, source: io::Error },
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("{path} is damaged ({why}): remove it, and join again with `rctl cluster join`")]
    Join { path: PathBuf, why: String },
    #[error("cut off at {0:?}")]
    CutOff(Step),
    #[error(
        "{dir} belongs to a controller of cluster {cluster}, but its Raft log is missing: it must not come back \
         with an empty log. Restore the whole directory; or remove this controller from the cluster on another one \
         (`rctl cluster remove`), empty the directory and join again"
    )]
    StoreGone { dir: PathBuf, cluster: String },
}

/// The controller's role according to the data directory.
#[derive(Debug)]
pub(crate) enum ClusterRole {
    /// No store and no identity yet.
    Blank,
    /// It has a store and was never part of a cluster, or is just about to get its first identity.
    Alone,
    Joining(Box<Identity>, Join),
    Member(Box<Identity>),
}

/// A join in progress: written once the cluster has admitted this controller, removed once its log is initialised.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Join {
    /// The HOST:PORT announced to the cluster.
    pub(crate) address: String,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Stage {
    /// The directory's previous contents may still exist.
    Admitted,
    /// The directory's contents belong to the new cluster.
    Emptied,
}

impl Join {
    pub(crate) fn peer(identity: &Identity) -> Option<PeerId> {
        identity.peer.map(PeerId)
    }
}

/// A point at which a crash would leave an operation half done. Tests inject a crash there
/// ([`crate::host::config::Config::cut_off_at`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    ControllerWritten,
    ClusterFounded,
    ControllersToken,
    JoinKeyKept,
    JoinAdmitted,
    JoinWritten,
    JoinStoreGone,
    JoinIdentityTaken,
    JoinEmptied,
    JoinLogBegun,
    LeaveTold,
    EmptyingBegun,
    EmptyingIdentityGone,
    RestoreEmptied,
    RestoreWritten,
    Recovered,
}

const BACKUPS: &str = "backups";

/// The path of the newest daily backup, relative to the data directory.
pub(crate) fn last_backup(dir: &Path) -> Option<String> {
    let entries = fs::read_dir(dir.join(BACKUPS)).ok()?.flatten();
    let mut backups: Vec<_> = entries
        .filter_map(|entry| Some((entry.metadata().ok()?.modified().ok()?, entry.file_name().into_string().ok()?)))
        .collect();
    backups.retain(|(_, name)| name.ends_with(".backup"));
    // Each cluster has its own series, in which the names give the order even if the clock has jumped.
    let (cluster, _) = backups.iter().max()?.1.split_once('-')?;
    Some(format!("{BACKUPS}/{}", backups.iter().map(|(_, name)| name).filter(|name| name.starts_with(cluster)).max()?))
}

#[derive(Clone, Debug)]
pub(crate) struct DataDirectory {
    dir: PathBuf,
    cut_off_at: Option<Step>,
}

impl DataDirectory {
    pub(crate) fn new(dir: PathBuf, cut_off_at: Option<Step>) -> Self {
        Self { dir, cut_off_at }
    }

    /// Failpoint, called when the work before `step` is done. As after a crash, nothing may run after an error.
    pub(crate) fn pass(&self, step: Step) -> Result<(), DataDirError> {
        if self.cut_off_at == Some(step) { Err(DataDirError::CutOff(step)) } else { Ok(()) }
    }

    pub(crate) fn identity(&self) -> IdentityDir {
        IdentityDir(self.dir.join("identity"))
    }

    /// The name of the network interface on the cluster's link. It is removed with the identity.
    pub(crate) fn interface_file(&self) -> PathBuf {
        self.identity().0.join("interface")
    }

    /// The directory in which a snapshot is received.
    pub(crate) fn incoming(&self) -> PathBuf {
        self.dir.join("incoming")
    }

    pub(crate) fn backups(&self) -> PathBuf {
        self.dir.join(BACKUPS)
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn key(&self, id: &str) -> PathBuf {
        self.dir.join(KEYS).join(id)
    }

    pub(crate) fn read_key(&self, id: &str) -> Result<Option<Vec<u8>>, DataDirError> {
        let path = self.key(id);
        match fs::read(&path) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed_to("read", &path)(error)),
        }
    }

    pub(crate) fn write_key(&self, id: &str, bytes: &[u8]) -> Result<(), DataDirError> {
        let keys = self.dir.join(KEYS);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&keys).map_err(failed_to("create", &keys))?;
        self.write(&self.key(id), bytes)?;
        File::open(&keys).and_then(|dir| dir.sync_all()).map_err(failed_to("flush", &keys))
    }

    /// Completes any interrupted operation and returns the controller's role.
    pub(crate) fn standing(&self) -> Result<ClusterRole, DataDirError> {
        if self.dir.join(EMPTYING).exists() {
            self.empty()?;
        }
        if let Some(join) = self.read_join()? {
            return self.resume_join(join);
        }
        match (self.identity().load()?, self.holds_store()) {
            (None, false) => Ok(ClusterRole::Blank),
            (None, true) => Ok(ClusterRole::Alone),
            (Some(identity), true) => Ok(ClusterRole::Member(Box::new(identity))),
            (Some(identity), false) => {
                Err(DataDirError::StoreGone { dir: self.dir.clone(), cluster: identity.cluster })
            }
        }
    }

    fn holds_store(&self) -> bool {
        self.dir.join("log").exists()
    }

    /// Commits to the join: from now on it resumes even after a crash.
    pub(crate) fn begin_join(&self, identity: &Identity, address: &str) -> Result<(), DataDirError> {
        // Stored next to the key, which a retried call needs until the join is recorded.
        identity.write(&self.joining().path())?;
        self.pass(Step::JoinAdmitted)?;
        self.write_join(&Join { address: address.to_owned(), stage: Stage::Admitted })?;
        self.pass(Step::JoinWritten)
    }

    fn resume_join(&self, mut join: Join) -> Result<ClusterRole, DataDirError> {
        let path = self.dir.join(JOIN);
        if join.stage == Stage::Admitted {
            // Still present if an earlier attempt was interrupted at this point.
            if let Some(identity) = self.joining().load()? {
                self.remove_store()?;
                self.pass(Step::JoinStoreGone)?;
                self.identity().save(&identity)?;
                self.pass(Step::JoinIdentityTaken)?;
            }
            join.stage = Stage::Emptied;
            self.write_join(&join)?;
            self.pass(Step::JoinEmptied)?;
        }
        self.remove(&self.dir.join("joining"))?;
        let identity = self.identity().load()?;
        let identity =
            identity.ok_or_else(|| DataDirError::Join { path, why: "the identity is missing".to_owned() })?;
        Ok(ClusterRole::Joining(Box::new(identity), join))
    }

    /// Completes the join once the log is initialised. From now on, a missing store means data loss.
    pub(crate) fn end_join(&self) -> Result<(), DataDirError> {
        self.pass(Step::JoinLogBegun)?;
        self.remove(&self.dir.join(JOIN))?;
        self.sync()
    }

    /// Wipes the directory. The store must be closed.
    pub(crate) fn empty(&self) -> Result<(), DataDirError> {
        let mark = self.dir.join(EMPTYING);
        self.write(&mark, b"")?;
        self.pass(Step::EmptyingBegun)?;
        for name in [JOIN, "joining", "identity", "incoming"] {
            self.remove(&self.dir.join(name))?;
        }
        self.pass(Step::EmptyingIdentityGone)?;
        self.remove_store()?;
        self.remove(&mark)?;
        self.sync()
    }

    fn remove_store(&self) -> Result<(), DataDirError> {
        for name in STORE {
            self.remove(&self.dir.join(name))?;
        }
        self.sync()
    }

    /// The directory that holds a joining controller's new identity until it takes effect.
    pub(crate) fn joining(&self) -> IdentityDir {
        IdentityDir(self.dir.join("joining"))
    }

    fn read_join(&self) -> Result<Option<Join>, DataDirError> {
        let path = self.dir.join(JOIN);
        match fs::read(&path) {
            Ok(bytes) => {
                let join = serde_json::from_slice(&bytes);
                join.map(Some).map_err(|error| DataDirError::Join { path, why: error.to_string() })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed_to("read", &path)(error)),
        }
    }

    fn write_join(&self, join: &Join) -> Result<(), DataDirError> {
        let bytes = serde_json::to_vec(join).expect("plain data has a JSON form");
        self.write(&self.dir.join(JOIN), &bytes)
    }

    /// Writes the file atomically and durably.
    fn write(&self, path: &Path, bytes: &[u8]) -> Result<(), DataDirError> {
        atomic::write(path, bytes, 0o600, Durability::PowerCut).map_err(failed_to("write", path))
    }

    /// Removes a file or directory, if it exists.
    fn remove(&self, path: &Path) -> Result<(), DataDirError> {
        let removed = match fs::symlink_metadata(path) {
            Ok(found) if found.is_dir() => fs::remove_dir_all(path),
            Ok(_) => fs::remove_file(path),
            Err(error) => Err(error),
        };
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed_to("remove", path)(error)),
            _ => Ok(()),
        }
    }

    fn sync(&self) -> Result<(), DataDirError> {
        File::open(&self.dir).and_then(|dir| dir.sync_all()).map_err(failed_to("flush", &self.dir))
    }
}

fn failed_to(verb: &'static str, path: &Path) -> impl Fn(io::Error) -> DataDirError + use<> {
    let path = path.to_owned();
    move |source| DataDirError::File { verb, path: path.clone(), source }
}
