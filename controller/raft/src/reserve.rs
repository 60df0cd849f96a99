//! A ballast file, whose space sled gets when it must write to a disk that something else has filled.
//!
//! A container that keeps writing competes for released space, so this is the last resort: checkpoints are postponed
//! while the preallocated journal has room.

use std::{
    fs::OpenOptions,
    io,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use nix::fcntl::posix_fallocate;
use roster_util::disk_space::{available_to_root, room};

use crate::error::DiskError;

#[derive(Debug)]
pub(super) struct Reserve {
    directory: PathBuf,
    bytes: u64,
}

impl Reserve {
    /// On a small disk, the reserve is smaller than `max_bytes`.
    pub(super) fn new(directory: &Path, max_bytes: u64) -> Result<Self, DiskError> {
        let room = room(directory).map_err(DiskError::failed_to("measure", directory))?;
        Ok(Self { directory: directory.to_owned(), bytes: room.reserve.min(max_bytes) })
    }

    /// If the disk cannot be measured, the next write reports what is wrong with it.
    pub(super) fn is_needed(&self) -> bool {
        available_to_root(&self.directory).is_ok_and(|available| available.bytes < self.bytes)
    }

    pub(super) fn release_if_needed(&self) -> Result<(), DiskError> {
        if !self.is_needed() {
            return Ok(());
        }
        let path = self.path();
        tracing::warn!(path = %path.display(), "the disk is nearly full: using the controller's reserve");
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(DiskError::failed_to("remove", &path)(error)),
            _ => Ok(()),
        }
    }

    /// Allocates as much of the reserve as fits. The store also works without it.
    pub(super) fn refill(&self) {
        if let Err(error) = self.allocate() {
            tracing::warn!(path = %self.path().display(), %error, "cannot reserve disk space for the controller");
        }
    }

    fn allocate(&self) -> io::Result<()> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(self.path())?;
        let allocated = file.metadata()?.len();
        let wanted = self.bytes.min(allocated + available_to_root(&self.directory)?.bytes);
        if wanted > allocated {
            posix_fallocate(&file, 0, wanted.try_into().map_err(io::Error::other)?)?;
        }
        Ok(())
    }

    fn path(&self) -> PathBuf {
        self.directory.join("reserve")
    }
}
