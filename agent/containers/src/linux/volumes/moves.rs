//! The directories of a volume move. A copy is stored like a volume, under a name that no task mounts.

use std::{
    fs::{self, File},
    io,
    path::PathBuf,
    sync::Arc,
};

use nix::sys::statvfs::{Statvfs, statvfs};
use roster_model::{
    assignment::VolumeIdentity,
    id::{Version, VolumeName},
    units::Bytes,
};
use roster_sync::{Incoming, Outgoing, SyncError};

use super::{VolumeError, Volumes, failed, import, kept, mark::Mark, mounts_of};
use crate::linux::disk::private_dir;

/// A copy leaves a twentieth of the disk free for the node's other data. This is the upper limit of that reserve.
const MAX_RESERVE: u64 = 1 << 30;
/// A snapshot leaves more, because it runs unattended, and the node's volumes must still be able to grow.
const SNAPSHOT_RESERVE_FACTOR: u64 = 3;

/// The space that a copy leaves free.
pub(super) fn reserve(disk: &Statvfs) -> u64 {
    (disk.blocks() * disk.fragment_size() / 20).min(MAX_RESERVE)
}

/// Why a node receives a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyPurpose {
    Move,
    Snapshot,
    DefaultCopy,
}

impl CopyPurpose {
    /// The space that the copy leaves free.
    fn reserve(self, disk: &Statvfs) -> u64 {
        match self {
            Self::Move => reserve(disk),
            Self::Snapshot => reserve(disk) * SNAPSHOT_RESERVE_FACTOR,
            // As in df(1), the blocks that only root may use are no part of the disk.
            Self::DefaultCopy => {
                (disk.blocks() - disk.blocks_free() + disk.blocks_available()) * disk.fragment_size() / 2
            }
        }
    }
}

/// All methods block on disk I/O.
#[derive(Clone, Debug)]
pub struct VolumeMoves(pub(super) Arc<Volumes>);

impl VolumeMoves {
    pub(in crate::linux) fn new(volumes: Arc<Volumes>) -> Self {
        Self(volumes)
    }

    /// The directory to copy, once it is verified to be the volume's data.
    pub fn source(&self, name: &VolumeName, identity: VolumeIdentity) -> Result<PathBuf, VolumeError> {
        self.0.claim(name, Some(identity))?;
        self.0.settle(name)?;
        let data = self.data(name);
        if import::is_elsewhere(&data).map_err(failed(format!("inspect {}", data.display())))? {
            let reason =
                format!("{} is a symlink or a mount point; move that disk, or export the volume", data.display());
            return Err(VolumeError::Impossible { what: format!("copying volume {name}"), reason });
        }
        self.check_inventory(name)?;
        Ok(data)
    }

    /// Describes what could still write to the volume.
    pub fn writer(&self, name: &VolumeName) -> Result<Option<String>, VolumeError> {
        if self.0.is_importing(name) {
            return Ok(Some(format!("an import into volume {name} is running")));
        }
        let found =
            mounts_of::process_with(&self.data(name)).map_err(failed(format!("find the users of volume {name}")))?;
        Ok(found.map(|pid| format!("process {pid} still has volume {name} mounted")))
    }

    /// Fails unless the disk has space for `copies`, which need `bytes` in total. What these copies already contain
    /// counts as available, because the transfer reuses it. Returns the space that must stay free.
    pub fn check_space(&self, copies: &[VolumeName], bytes: u64, purpose: CopyPurpose) -> Result<u64, VolumeError> {
        let measure = || -> io::Result<(u64, u64)> {
            private_dir(&self.0.dir)?;
            let disk = statvfs(&self.0.dir)?;
            let earlier = copies.iter().map(|name| self.data(name)).filter(|data| data.exists());
            let reusable = earlier.map(|data| kept::size(&data)).sum::<io::Result<u64>>()?;
            let reserve = purpose.reserve(&disk);
            Ok(((disk.blocks_available() * disk.fragment_size() + reusable).saturating_sub(reserve), reserve))
        };
        let (usable, reserve) =
            measure().map_err(failed(format!("measure the free space in {}", self.0.dir.display())))?;
        if usable < bytes {
            let (path, usable) = (self.0.dir.display(), Bytes(usable));
            let shortage = format!("the disk of {path} has space for only {usable}");
            let reason = match purpose {
                CopyPurpose::Move => format!("{shortage}; free some, or choose another node"),
                CopyPurpose::Snapshot => format!("{shortage}; free some, or keep fewer snapshots"),
                CopyPurpose::DefaultCopy => "less than half of the disk would stay free".to_owned(),
            };
            return Err(VolumeError::Impossible { what: format!("storing {}", Bytes(bytes)), reason });
        }
        Ok(reserve)
    }

    /// Receives the copies, and marks them with `epoch` once they are complete and on disk.
    pub fn receive(
        &self,
        copies: &[VolumeName],
        epoch: Version,
        reserve: u64,
        is_snapshot: bool,
        outgoing: Box<dyn Outgoing>,
        incoming: Box<dyn Incoming>,
    ) -> Result<(), SyncError> {
        // The receiver of an interrupted connection may still be writing.
        let locks: Vec<_> = copies.iter().map(|name| self.0.imports.running.of(name)).collect();
        let _guards: Vec<_> = locks.iter().map(|lock| lock.lock()).collect();
        for name in copies {
            if name.is_of_backup() && !self.0.held.is_in_use(name) {
                return Err(SyncError::Cancelled);
            }
            let created = private_dir(&self.0.home(name)).and_then(|()| fs::create_dir_all(self.data(name)));
            created.map_err(|error| SyncError::Io { action: "create", path: self.data(name), error })?;
        }
        let mark = || {
            for name in copies {
                if is_snapshot {
                    self.record_inventory(name)?;
                }
                Mark::write(epoch, &self.0.home(name))?;
            }
            Ok(())
        };
        roster_sync::receive(copies.iter().map(|name| self.data(name)).collect(), outgoing, incoming, reserve, mark)
    }

    /// Records that a copy has only files from an image, as its original had. Does nothing once it has been renamed.
    pub fn mark_unwritten(&self, copy: &VolumeName) -> Result<(), VolumeError> {
        if !self.data(copy).is_dir() {
            return Ok(());
        }
        super::written::record_initial_files(&self.0.home(copy)).map_err(failed(format!("scan the files of {copy}")))
    }

    /// Gives the data that is marked with `epoch` the name `to` and the mark `new_epoch`. It may be repeated, also after
    /// a crash. Returns false if the node does not have that data under either name.
    pub fn rename(
        &self,
        from: &VolumeName,
        to: &VolumeName,
        epoch: Version,
        new_epoch: Version,
    ) -> Result<bool, VolumeError> {
        let _guard = self.0.marking.lock();
        let step = || failed(format!("rename {from} to {to}"));
        let has_it = |name: &VolumeName| {
            let mark = Mark::read(&self.0.home(name)).map_err(step())?;
            Ok::<_, VolumeError>(
                mark.is_some_and(|it| [epoch, new_epoch].contains(&it.epoch)) && self.data(name).is_dir(),
            )
        };
        if !has_it(to)? {
            if !has_it(from)? {
                return Ok(false);
            }
            if self.0.home(to).exists() {
                self.0.set_aside(to, new_epoch)?;
            }
            fs::rename(self.0.home(from), self.0.home(to)).map_err(step())?;
        }
        if epoch != new_epoch {
            Mark::write(new_epoch, &self.0.home(to)).map_err(step())?;
        }
        File::open(&self.0.dir).and_then(|directory| directory.sync_all()).map_err(step())?;
        Ok(true)
    }

    pub(super) fn data(&self, name: &VolumeName) -> PathBuf {
        self.0.home(name).join("data")
    }
}
