//! The CLI's container state: one directory per container below the root directory, accessible only to root.
//!
//! ```text
//! ROOT/ID/config.json  the bundle's, as it was when the container was created
//! ROOT/ID/state.json   the record, once the first process exists
//! ROOT/ID/start        a socket, until the container is started
//! ROOT/ID/mount.json   its root on the host, for one without a mount namespace of its own
//! ```
//!
//! Whether a container is running is always queried from the kernel, never stored. So is whether a process owns it:
//! `create` locks config.json until the container is created, and `run` until it has exited. If the container fails or
//! is killed meanwhile, that process removes it. The lock is not inherited and is released when its process exits,
//! fcntl_locking(2).

use std::{
    fs::{self, File},
    io::{self, Write},
    os::{fd::OwnedFd, unix::fs::DirBuilderExt},
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::{FcntlArg, fcntl},
    libc,
};
use oci_spec::runtime::Spec;
use serde::{Deserialize, Serialize};

use crate::{cgroup::Hierarchies, channel::Channel, config, error::StartError, identity::Identity, rootfs::HostMount};

/// The name of the start socket.
pub const START: &str = "start";
const STATE: &str = "state.json";
const MOUNT: &str = "mount.json";
const CONFIG: &str = "config.json";
/// The maximum length of a file name.
const MAX_ID_LENGTH: usize = 255;

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("container {0} does not exist")]
    NotFound(String),
    #[error("container with id {0} exists already: delete it or choose another id")]
    Exists(String),
    #[error("container {0} was deleted while it was being created")]
    Deleted(String),
    #[error("{0:?} is not a valid container id: use 1 to 255 of the characters a-z A-Z 0-9 _ + - .")]
    BadId(String),
    #[error("cannot {doing} {}: {source}", path.display())]
    File { doing: &'static str, path: PathBuf, source: io::Error },
}

fn failed(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreError {
    let path = path.to_owned();
    move |source| StoreError::File { doing, path, source }
}

#[derive(Debug)]
pub struct Store {
    root: PathBuf,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    pub bundle: PathBuf,
    pub rootfs: PathBuf,
    /// Creation time, RFC 3339.
    pub created: String,
    /// The cgroup path, relative to the root of each hierarchy.
    pub cgroup: PathBuf,
    pub init: Identity,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The init process does not exist yet, or its creator was killed before it did.
    Creating,
    Created,
    Running,
    Paused,
    Stopped,
}

impl Status {
    pub fn word(self) -> &'static str {
        match self {
            Status::Creating => "creating",
            Status::Created => "created",
            Status::Running => "running",
            Status::Paused => "paused",
            Status::Stopped => "stopped",
        }
    }
}

#[derive(Debug)]
pub struct Container {
    pub id: String,
    pub dir: PathBuf,
    /// The locked config.json. The lock is released when this process closes any descriptor of that file.
    _locked: Option<File>,
}

impl Store {
    pub fn new(root: PathBuf) -> Self {
        Self { root }
    }

    /// Creates the directory of a new container.
    pub fn reserve(&self, id: &str, config: &[u8]) -> Result<Container, StoreError> {
        let container = self.named(id)?;
        let directory = |recursive| {
            let mut builder = fs::DirBuilder::new();
            builder.recursive(recursive).mode(0o700);
            builder
        };
        directory(true).create(&self.root).map_err(failed("create", &self.root))?;
        match directory(false).create(&container.dir) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                return Err(StoreError::Exists(id.to_owned()));
            }
            Err(error) => return Err(failed("create", &container.dir)(error)),
        }
        let path = container.dir.join(CONFIG);
        let mut file = File::create(&path).map_err(failed("write", &path))?;
        match fcntl(&file, FcntlArg::F_SETLK(&whole_file(libc::F_WRLCK))) {
            Err(Errno::EAGAIN | Errno::EACCES) => return Err(StoreError::Deleted(id.to_owned())),
            locked => locked.map_err(io::Error::from).map_err(failed("lock", &path))?,
        };
        file.write_all(config).map_err(failed("write", &path))?;
        Ok(Container { _locked: Some(file), ..container })
    }

    pub fn find(&self, id: &str) -> Result<Container, StoreError> {
        let container = self.named(id)?;
        match fs::metadata(&container.dir) {
            Ok(_) => Ok(container),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(StoreError::NotFound(id.to_owned())),
            Err(error) => Err(failed("stat", &container.dir)(error)),
        }
    }

    /// All containers, sorted by id.
    pub fn list(&self) -> Result<Vec<Container>, StoreError> {
        let entries = match fs::read_dir(&self.root) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(failed("list", &self.root)(error)),
        };
        let mut all = Vec::new();
        for entry in entries {
            let entry = entry.map_err(failed("list", &self.root))?;
            // Entries whose name is not a valid id are not ours.
            all.extend(entry.file_name().into_string().ok().and_then(|id| self.named(&id).ok()));
        }
        all.sort_by(|a, b| a.id.cmp(&b.id));
        Ok(all)
    }

    fn named(&self, id: &str) -> Result<Container, StoreError> {
        let fits = |c: char| c.is_ascii_alphanumeric() || "_+-.".contains(c);
        if id.is_empty() || id.len() > MAX_ID_LENGTH || !id.chars().all(fits) || id == "." || id == ".." {
            return Err(StoreError::BadId(id.to_owned()));
        }
        Ok(Container { id: id.to_owned(), dir: self.root.join(id), _locked: None })
    }
}

impl Container {
    /// Whether another process holds the lock: it is creating the container or running it in the foreground.
    pub fn is_locked_by_other(&self) -> Result<bool, StoreError> {
        let path = self.dir.join(CONFIG);
        let mut lock = whole_file(libc::F_WRLCK);
        let asked = File::open(&path).and_then(|file| Ok(fcntl(&file, FcntlArg::F_GETLK(&mut lock))?));
        match asked {
            Ok(_) => Ok(i32::from(lock.l_type) != libc::F_UNLCK),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(failed("check the lock of", &path)(error)),
        }
    }

    /// `None`: there is no process yet.
    pub fn record(&self) -> Result<Option<Record>, StoreError> {
        let path = self.dir.join(STATE);
        match fs::read(&path) {
            Ok(bytes) => {
                let record = serde_json::from_slice(&bytes);
                record.map(Some).map_err(|error| failed("parse", &path)(error.into()))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed("read", &path)(error)),
        }
    }

    /// Writes the record atomically.
    pub fn write(&self, record: &Record) -> Result<(), StoreError> {
        let (path, temporary) = (self.dir.join(STATE), self.dir.join(".state.json"));
        let written = serde_json::to_vec(record)
            .map_err(io::Error::from)
            .and_then(|text| fs::write(&temporary, text))
            .and_then(|()| fs::rename(&temporary, &path));
        written.map_err(failed("write", &path))
    }

    pub fn spec(&self) -> Result<Spec, StoreError> {
        let path = self.dir.join(CONFIG);
        let bytes = match fs::read(&path) {
            // Removed since it was found, or not written yet.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(StoreError::NotFound(self.id.clone())),
            Ok(bytes) if bytes.is_empty() => return Err(StoreError::NotFound(self.id.clone())),
            read => read.map_err(failed("read", &path))?,
        };
        config::parse(&bytes).map_err(|error| failed("parse", &path)(error.into()))
    }

    pub fn status(&self, record: Option<&Record>, hierarchies: &Hierarchies) -> Result<Status, StartError> {
        let Some(record) = record else { return Ok(Status::Creating) };
        if !record.init.is_running() {
            return Ok(Status::Stopped);
        }
        if hierarchies.is_frozen(&record.cgroup)? {
            return Ok(Status::Paused);
        }
        Ok(if self.dir.join(START).exists() { Status::Created } else { Status::Running })
    }

    /// Connects to the process that waits to be started, if there is one.
    pub fn connect_to_init(&self) -> Result<Option<Channel>, StoreError> {
        Channel::to(&self.dir, START).map_err(failed("connect to", &self.dir.join(START)))
    }

    /// Records that the container no longer waits to be started.
    pub fn started(&self) -> Result<(), StoreError> {
        let path = self.dir.join(START);
        fs::remove_file(&path).map_err(failed("remove", &path))
    }

    /// Records the host mount. Call this before attaching it.
    pub fn write_mount(&self, mount: &HostMount) -> Result<(), StoreError> {
        let path = self.dir.join(MOUNT);
        let written = serde_json::to_vec(mount).map_err(io::Error::from).and_then(|text| fs::write(&path, text));
        written.map_err(failed("write", &path))
    }

    /// Removes the container's state. Its processes must have exited.
    pub fn remove(&self) -> Result<(), StoreError> {
        let path = self.dir.join(MOUNT);
        match fs::read(&path) {
            // The writer was killed, before it attached the mount.
            Ok(bytes) if bytes.is_empty() => {}
            Ok(bytes) => {
                let mount: HostMount =
                    serde_json::from_slice(&bytes).map_err(|error| failed("parse", &path)(error.into()))?;
                mount.remove().map_err(failed("remove the mount recorded in", &path))?;
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed("read", &path)(error)),
        }
        // Fast path: usually these are the only files. Any error recurs below.
        let _ = fs::remove_file(self.dir.join(STATE)).and_then(|()| fs::remove_file(self.dir.join(CONFIG)));
        match fs::remove_dir(&self.dir).or_else(|_| fs::remove_dir_all(&self.dir)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", &self.dir)(error)),
            _ => Ok(()),
        }
    }
}

impl Record {
    /// A pidfd of the init process; `None` if it has exited.
    pub fn init(&self) -> Result<Option<OwnedFd>, StoreError> {
        self.init.pidfd().map_err(failed("open", Path::new("/proc")))
    }
}

/// l_start and l_len of 0 lock the whole file, whatever its size.
fn whole_file(kind: libc::c_int) -> libc::flock {
    libc::flock {
        l_type: kind as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_cannot_escape_the_state_directory() {
        let store = Store::new("/run/none".into());
        for id in ["", ".", "..", "a/b", "../x", "a b", "a\0", &"x".repeat(256)] {
            assert!(matches!(store.find(id), Err(StoreError::BadId(_))), "{id:?}");
        }
        assert!(matches!(store.find("web-1_2.3+4"), Err(StoreError::NotFound(_))));
    }

    /// Another process has created the directory and is about to write config.json.
    #[test]
    fn a_container_that_is_being_made_is_not_there_yet() {
        let root = tempfile::tempdir().expect("a directory");
        let store = Store::new(root.path().join("root"));
        store.reserve("one", b"").expect("reserved");
        assert!(matches!(store.find("one").expect("there").spec(), Err(StoreError::NotFound(_))));
    }

    #[test]
    fn a_container_whose_mount_record_was_cut_short_can_be_removed() {
        let root = tempfile::tempdir().expect("a directory");
        let store = Store::new(root.path().join("root"));
        let one = store.reserve("one", b"{}").expect("reserved");
        fs::write(one.dir.join(MOUNT), "").expect("written");
        one.remove().expect("removed");
        assert!(matches!(store.find("one"), Err(StoreError::NotFound(_))));
    }

    #[test]
    fn a_container_is_there_once() {
        let root = tempfile::tempdir().expect("a directory");
        let store = Store::new(root.path().join("root"));
        let one = store.reserve("one", b"{}").expect("reserved");
        assert!(matches!(store.reserve("one", b"{}"), Err(StoreError::Exists(_))));
        assert_eq!(one.record().expect("readable"), None);
        let init = Identity::of(std::process::id()).expect("itself");
        let record = Record {
            bundle: "/b".into(),
            rootfs: "/b/rootfs".into(),
            created: "2026-11-21T00:00:00Z".to_owned(),
            cgroup: "/c".into(),
            init,
        };
        one.write(&record).expect("written");
        // This process's own lock does not count.
        assert!(!one.is_locked_by_other().expect("looked at"));
        assert_eq!(store.find("one").expect("there").record().expect("readable"), Some(record));
        assert_eq!(store.list().expect("listed").len(), 1);
        one.remove().expect("removed");
        assert!(matches!(store.find("one"), Err(StoreError::NotFound(_))));
    }
}
