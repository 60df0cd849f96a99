//! Keeps a removed container's read-only sent files for a few seconds. Its replacement then updates that copy, which is
//! much faster than creating thousands of files.
//!
//! A copy is not synced to disk, so it is never reused after a reboot.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use roster_model::id::{ServiceId, TaskId};
use roster_shim::record;
use roster_util::task::blocking;
use serde::{Deserialize, Serialize};

use super::Containers;
use crate::linux::{disk::private_dir, trash::Trash};

/// The file in a container's bundle that lists its reusable copies.
pub(super) const RECORD: &str = "sent-files.json";
/// In an update or a restart, the replacement starts well within this time.
const LIFETIME: Duration = Duration::from_secs(3);

/// The copy of a directory that a container mounts read-only.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ReusableCopy {
    pub(super) service: ServiceId,
    /// The mount point in the container.
    pub(super) target: PathBuf,
    /// The directory in the image's layer, which may have been deleted since.
    pub(super) original: PathBuf,
    pub(super) path: PathBuf,
    /// When the copy was finished. An entry with a later ctime was changed by a privileged container, which can write to
    /// any mount, and is copied again.
    pub(super) completed: SystemTime,
    /// The boot in which the copy was made. A bundle outlasts a reboot if the run directory is on a disk.
    pub(super) boot_id: String,
}

#[derive(Debug)]
pub(super) struct SpareCopies {
    directory: PathBuf,
    pub(super) boot_id: String,
    next_name: AtomicU64,
    copies: Mutex<Vec<ReusableCopy>>,
}

impl SpareCopies {
    /// Deletes the copies that an earlier agent has left in the directory.
    pub(super) fn open(directory: PathBuf, trash: &Trash) -> io::Result<Self> {
        private_dir(&directory)?;
        for entry in fs::read_dir(&directory)? {
            trash.take(&entry?.path())?;
        }
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
        Ok(Self { directory, boot_id, next_name: AtomicU64::new(0), copies: Mutex::default() })
    }

    /// Moves the copy here, and returns its new path.
    fn add(&self, copy: ReusableCopy) -> io::Result<PathBuf> {
        let path = self.directory.join(self.next_name.fetch_add(1, Ordering::Relaxed).to_string());
        fs::rename(&copy.path, &path)?;
        self.copies.lock().push(ReusableCopy { path: path.clone(), ..copy });
        Ok(path)
    }

    /// Moves a spare copy of the service's mount to `destination`, if there is one.
    pub(super) fn take(
        &self,
        service: &ServiceId,
        target: &Path,
        destination: &Path,
    ) -> io::Result<Option<ReusableCopy>> {
        let mut copies = self.copies.lock();
        let Some(index) = copies.iter().rposition(|copy| copy.service == *service && copy.target == target) else {
            return Ok(None);
        };
        let copy = copies.remove(index);
        fs::rename(&copy.path, destination)?;
        Ok(Some(ReusableCopy { path: destination.to_owned(), ..copy }))
    }

    /// Deletes the copy at `path`, unless a container has taken it.
    fn expire(&self, path: &Path, trash: &Trash) -> io::Result<()> {
        self.copies.lock().retain(|copy| copy.path != path);
        trash.take(path)
    }
}

impl Containers {
    /// Makes spare copies of the sent files of a container that is being removed. A copy that cannot be moved
    /// is deleted with the container.
    pub(super) fn set_sent_files_aside(self: &Arc<Self>, task: &TaskId) {
        if let Err(error) = self.add_spare_copies(task) {
            tracing::debug!(%task, "its replacement cannot reuse its sent files: {error}");
        }
    }

    fn add_spare_copies(self: &Arc<Self>, task: &TaskId) -> io::Result<()> {
        let Some(copies) = record::read::<Vec<ReusableCopy>>(&self.bundle(task).file(RECORD))? else { return Ok(()) };
        for copy in copies.into_iter().filter(|copy| copy.boot_id == self.spare_copies.boot_id) {
            tokio::spawn(Arc::clone(self).expire_spare_copy(self.spare_copies.add(copy)?));
        }
        Ok(())
    }

    async fn expire_spare_copy(self: Arc<Self>, path: PathBuf) {
        tokio::time::sleep(LIFETIME).await;
        if let Err(error) = blocking(move || self.spare_copies.expire(&path, &self.trash)).await {
            tracing::warn!("a spare copy of sent files remains until the agent restarts: {error}");
        }
    }
}
