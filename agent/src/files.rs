//! Secrets and configs on this host: what the controller sent, in memory; and what containers see, on a file system that
//! is in memory too.
//!
//! A container has its file by a bind mount, read-only. All that have the same content, owner and mode share one.
//! Guarantees: nothing of them is ever on a disk; what no task of the set needs is forgotten, while a container that still
//! runs keeps what it has.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, chown},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use nix::{
    mount::{MsFlags, mount},
    sys::statfs::{TMPFS_MAGIC, statfs},
};
use roster_model::{
    assignment::AssignmentSet,
    spec::{Content, FileMount},
};
use tokio::sync::watch;

use crate::runtime::linux::disk;

/// Below the run directory.
const DIR: &str = "files";

#[derive(Debug)]
pub struct Files {
    dir: PathBuf,
    /// By revision.
    contents: Mutex<BTreeMap<String, Content>>,
    /// How many have come.
    came: watch::Sender<u64>,
}

#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    #[error("the {0} has not come from the controller yet")]
    Missing(String),
    #[error("cannot keep secrets and configs in memory, at {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

impl Files {
    pub fn new(run_dir: &Path) -> Self {
        Self { dir: run_dir.join(DIR), contents: Mutex::default(), came: watch::Sender::default() }
    }

    /// The controller sent it.
    pub fn put(&self, revision: String, content: Content) {
        self.contents().insert(revision, content);
        self.came.send_modify(|count| *count += 1);
    }

    /// The revisions that the set needs and that have not come.
    pub fn missing(&self, set: &AssignmentSet) -> Vec<String> {
        let contents = self.contents();
        set.files().into_keys().filter(|revision| !contents.contains_key(*revision)).map(str::to_owned).collect()
    }

    /// Returns once all of these are there.
    pub async fn arrived(&self, mounts: &[FileMount]) {
        let mut came = self.came.subscribe();
        let is_there = |mount: &FileMount| self.contents().contains_key(&mount.revision) || self.path(mount).exists();
        while !mounts.iter().all(is_there) {
            // The sender is here.
            _ = came.changed().await;
        }
    }

    /// Forgets what the set does not need. What cannot be deleted now is when the next set comes.
    pub fn retain(&self, set: &AssignmentSet) {
        let needed = set.files();
        self.contents().retain(|revision, _| needed.contains_key(revision.as_str()));
        for entry in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.split('.').next().is_none_or(|revision| !needed.contains_key(revision)) {
                _ = fs::remove_file(entry.path());
            }
        }
    }

    /// The files to be mounted, with where. Blocks for moments.
    pub fn ready(&self, mounts: &[FileMount]) -> Result<Vec<(PathBuf, PathBuf)>, FilesError> {
        mounts.iter().map(|mount| Ok((self.file(mount)?, mount.target.clone()))).collect()
    }

    fn file(&self, mount: &FileMount) -> Result<PathBuf, FilesError> {
        let path = self.path(mount);
        // Held while it is written: two containers that begin at once need one file.
        let contents = self.contents();
        if path.exists() {
            return Ok(path);
        }
        let content = contents.get(&mount.revision).ok_or_else(|| FilesError::Missing(mount.file.to_string()))?;
        let written = self.in_memory().and_then(|()| write(&path, mount, content));
        written.map(|()| path).map_err(|source| FilesError::Io { path: self.dir.clone(), source })
    }

    fn path(&self, mount: &FileMount) -> PathBuf {
        self.dir.join(format!("{}.{}.{}.{:o}", mount.revision, mount.uid, mount.gid, mount.mode))
    }

    /// `/run` is in memory; another run directory may be on a disk.
    fn in_memory(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        if statfs(&self.dir)?.filesystem_type() != TMPFS_MAGIC {
            let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
            mount(Some("roster-files"), &self.dir, Some("tmpfs"), flags, Some("mode=0700"))?;
        }
        Ok(())
    }

    fn contents(&self) -> MutexGuard<'_, BTreeMap<String, Content>> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Before the run directory is deleted.
pub fn unmount(run_dir: &Path) -> io::Result<()> {
    disk::unmount(&run_dir.join(DIR))
}

/// Whole under its name, or not there.
fn write(path: &Path, mount: &FileMount, Content(content): &Content) -> io::Result<()> {
    let new = path.with_extension("new");
    _ = fs::remove_file(&new);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
    file.write_all(content)?;
    chown(&new, Some(mount.uid), Some(mount.gid))?;
    // After the owner, whose change takes special bits away.
    fs::set_permissions(&new, fs::Permissions::from_mode(mount.mode))?;
    fs::rename(&new, path)
}
