//! A backup's temporary copy of a volume that nothing writes to. It is one tar archive, which is much faster to create
//! and to delete than a copy of each file. See [`super::backup_copies`] for its lifetime.

use std::{
    fs::File,
    io::{self, Write},
    slice,
};

use nix::sys::statvfs::fstatvfs;
use roster_model::{assignment::VolumeIdentity, id::VolumeName};

use super::{CopyPurpose, VolumeError, VolumeMoves, Volumes, archive, failed};
use crate::linux::disk::private_dir;

/// The file in the copy's directory.
const ARCHIVE: &str = "archive.tar";

impl VolumeMoves {
    /// Stores the volume's archive as the copy. `bytes` is the volume's size. Nothing is synced, because a copy does
    /// not outlast the agent's session.
    pub fn archive_for_backup(
        &self,
        name: &VolumeName,
        identity: VolumeIdentity,
        copy: &VolumeName,
        bytes: u64,
    ) -> Result<(), VolumeError> {
        let source = self.source(name, identity)?;
        let reserve = self.check_space(slice::from_ref(copy), bytes, CopyPurpose::Snapshot)?;
        // The removal of the copy waits for this lock.
        self.0.imports.running.with(copy, || {
            let file = ArchiveFile::create(&self.0, copy, reserve).map_err(failed(format!("archive volume {name}")))?;
            Ok(archive::write(&source, file)?)
        })
    }
}

impl Volumes {
    /// `None` unless the name is that of a backup's copy which is an archive.
    pub(super) fn open_backup_archive(&self, name: &VolumeName) -> io::Result<Option<File>> {
        if !name.is_of_backup() {
            return Ok(None);
        }
        match File::open(self.home(name).join(ARCHIVE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            file => file.map(Some),
        }
    }

    fn require_held(&self, copy: &VolumeName) -> io::Result<()> {
        if self.held.is_in_use(copy) { Ok(()) } else { Err(io::Error::other("the backup was cancelled")) }
    }
}

/// Fails once the backup is cancelled, or the disk has reached its reserve.
struct ArchiveFile<'a> {
    file: File,
    volumes: &'a Volumes,
    copy: &'a VolumeName,
    reserve: u64,
}

impl<'a> ArchiveFile<'a> {
    fn create(volumes: &'a Volumes, copy: &'a VolumeName, reserve: u64) -> io::Result<Self> {
        volumes.require_held(copy)?;
        private_dir(&volumes.home(copy))?;
        Ok(Self { file: File::create_new(volumes.home(copy).join(ARCHIVE))?, volumes, copy, reserve })
    }
}

impl Write for ArchiveFile<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.volumes.require_held(self.copy)?;
        let disk = fstatvfs(&self.file)?;
        if disk.blocks_available() * disk.fragment_size() < self.reserve + data.len() as u64 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.file.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
