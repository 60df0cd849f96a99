//! Disk space for sled, for when something else has filled the disk. It is used in this order:
//!
//! 1. Checkpoints are postponed while the preallocated journal has room.
//! 2. sled's file has space allocated beyond its end, which nothing else can take.
//! 3. A ballast file is removed, also for the files that sled creates when it opens. A container that keeps writing
//!    competes for that space.
//!
//! The ballast is also removed when a write fails for lack of space, which the measurements cannot always predict: a
//! quota may apply, or a copied journal may have holes.

use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use nix::fcntl::{FallocateFlags, fallocate, posix_fallocate};
use roster_util::disk_space::{available_to_root, room};

use crate::error::DiskError;

#[derive(Clone, Debug)]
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
        available_to_root(&self.directory)
            .is_ok_and(|available| available.bytes < self.bytes || available.inodes == Some(0))
    }

    pub(super) fn release_if_needed(&self) -> Result<(), DiskError> {
        if self.is_needed() { self.release() } else { Ok(()) }
    }

    /// If `write` fails for lack of space, removes the ballast and calls it once more.
    pub(super) fn retry_if_full(&self, mut write: impl FnMut() -> Result<(), DiskError>) -> Result<(), DiskError> {
        match write() {
            Err(error) if error.is_out_of_space() => {
                self.release()?;
                write()
            }
            result => result,
        }
    }

    pub(super) fn release(&self) -> Result<(), DiskError> {
        let path = self.path();
        tracing::warn!(path = %path.display(), "the disk is nearly full: using the controller's reserve");
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(DiskError::failed_to("remove", &path)(error)),
            _ => Ok(()),
        }
    }

    /// Allocates as much of the reserve as fits. The store also works without it.
    pub(super) fn refill(&self, db: &File) {
        if let Err(error) = self.preallocate(db).and(self.allocate()) {
            tracing::warn!(path = %self.path().display(), %error, "cannot reserve disk space for the controller");
        }
    }

    fn preallocate(&self, db: &File) -> io::Result<()> {
        let spare = spare_bytes(db)?;
        let wanted = self.bytes.min(spare + available_to_root(&self.directory)?.bytes);
        if wanted <= spare {
            return Ok(());
        }
        // From the start, because sled leaves holes that it fills later.
        let length = (db.metadata()?.len() + wanted).try_into().map_err(io::Error::other)?;
        match fallocate(db, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, length) {
            Ok(()) | Err(nix::Error::EOPNOTSUPP) => Ok(()),
            Err(errno) => Err(errno.into()),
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

/// By how much a file can grow without taking space from its disk.
pub(super) fn spare_bytes(file: &File) -> io::Result<u64> {
    let metadata = file.metadata()?;
    Ok((metadata.blocks() * 512).saturating_sub(metadata.len()))
}
