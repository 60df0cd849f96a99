//! Secrets and configs on this host: the contents sent by the controller are held in memory, and the files that
//! containers see are on a tmpfs.
//!
//! Containers get their files as read-only bind mounts. Mounts with the same content, owner and mode share one file.
//! Guarantees: no content is ever written to disk; content that no assigned task needs is dropped, but a container that
//! is still running keeps its mounts.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, PermissionsExt, fchown},
    path::{Path, PathBuf},
};

use nix::{
    mount::{MsFlags, mount},
    sys::statfs::{TMPFS_MAGIC, statfs},
};
use parking_lot::Mutex;
use roster_model::{
    assignment::AssignmentSet,
    spec::{Content, FileMount},
};
use roster_util::atomic::{self, Durability};
use tokio::sync::watch;

/// Subdirectory of the run directory.
const DIR: &str = "files";

#[derive(Debug)]
pub struct Files {
    dir: PathBuf,
    /// Keyed by revision.
    contents: Mutex<BTreeMap<String, Content>>,
    /// Number of contents received so far.
    came: watch::Sender<u64>,
}

#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    #[error("the {0} has not been received from the controller yet")]
    Missing(String),
    #[error("cannot keep secrets and configs in memory, at {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

impl Files {
    pub fn new(run_dir: &Path) -> Self {
        Self { dir: mount_point(run_dir), contents: Mutex::default(), came: watch::Sender::default() }
    }

    /// Stores content received from the controller.
    pub fn put(&self, revision: String, content: Content) {
        self.contents.lock().insert(revision, content);
        self.came.send_modify(|count| *count += 1);
    }

    /// The revisions that the assignment set needs and that have not been received.
    pub fn missing(&self, set: &AssignmentSet) -> Vec<String> {
        let contents = self.contents.lock();
        set.files().into_keys().filter(|revision| !contents.contains_key(*revision)).map(str::to_owned).collect()
    }

    /// Waits until the content of all these mounts is available.
    pub async fn arrived(&self, mounts: &[FileMount]) {
        let mut came = self.came.subscribe();
        let is_there =
            |mount: &FileMount| self.contents.lock().contains_key(&mount.revision) || self.path(mount).exists();
        while !mounts.iter().all(is_there) {
            // Cannot fail: `self` owns the sender.
            _ = came.changed().await;
        }
    }

    /// Drops what the assignment set does not need. A failed deletion is retried with the next set.
    pub fn retain(&self, set: &AssignmentSet) {
        let needed = set.files();
        // The lock is held during the scan, which would otherwise delete a file that is still being written.
        let mut contents = self.contents.lock();
        contents.retain(|revision, _| needed.contains_key(revision.as_str()));
        for entry in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.split('.').next().is_none_or(|revision| !needed.contains_key(revision)) {
                _ = fs::remove_file(entry.path());
            }
        }
    }

    /// Creates the files to mount and returns (source, target) pairs. Blocks briefly.
    pub fn ready(&self, mounts: &[FileMount]) -> Result<Vec<(PathBuf, PathBuf)>, FilesError> {
        mounts.iter().map(|mount| Ok((self.file(mount)?, mount.target.clone()))).collect()
    }

    fn file(&self, mount: &FileMount) -> Result<PathBuf, FilesError> {
        let path = self.path(mount);
        // Hold the lock while writing: two containers that start concurrently may need the same file.
        let contents = self.contents.lock();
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

    /// Ensures that the directory is on a tmpfs. `/run` is one, but a custom run directory may be on disk.
    fn in_memory(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        if statfs(&self.dir)?.filesystem_type() != TMPFS_MAGIC {
            let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
            mount(Some("roster-files"), &self.dir, Some("tmpfs"), flags, Some("mode=0700"))?;
        }
        Ok(())
    }
}

/// Where the tmpfs is mounted. Unmount it before deleting the run directory.
pub fn mount_point(run_dir: &Path) -> PathBuf {
    run_dir.join(DIR)
}

/// Writes the file atomically.
fn write(path: &Path, mount: &FileMount, Content(content): &Content) -> io::Result<()> {
    atomic::write_with(path, 0o600, Durability::ProcessCrash, |file| {
        file.write_all(content)?;
        fchown(&*file, Some(mount.uid), Some(mount.gid))?;
        // After chown, which clears the setuid and setgid bits.
        file.set_permissions(fs::Permissions::from_mode(mount.mode))
    })
}
