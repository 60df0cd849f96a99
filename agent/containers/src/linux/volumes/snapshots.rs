//! The directories of a snapshot. It is stored like the copy of a move, and has a mark only while it is complete.
//!
//! A volume's file `snapshot` has the epoch of its last snapshot. If a later one exists, the disk has been reverted.
//! A snapshot's file `inventory` has its number of entries and bytes, as a JSON array.

use std::{fs, io, path::PathBuf, thread, time::Duration};

use roster_model::{
    assignment::VolumeIdentity,
    id::{Version, VolumeName},
};
use roster_util::atomic::{self, Durability};

use super::{CopyPurpose, VolumeError, VolumeMoves, Volumes, failed, mark::Mark, mounts_of};
use crate::linux::disk::private_dir;

const LAST_SNAPSHOT: &str = "snapshot";
const INVENTORY: &str = "inventory";
/// How often, and at what interval, a volume is checked for a container that is just starting with it.
const START_CHECKS: u32 = 250;
const START_INTERVAL: Duration = Duration::from_millis(20);

impl VolumeMoves {
    /// Zero if there was none.
    pub fn last_snapshot(&self, name: &VolumeName) -> Result<Version, VolumeError> {
        let path = self.0.home(name).join(LAST_SNAPSHOT);
        let epoch = match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(io::Error::from),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Version(0)),
            Err(error) => Err(error),
        };
        epoch.map_err(failed(format!("read {}", path.display())))
    }

    pub fn record_snapshot(&self, name: &VolumeName, epoch: Version) -> Result<(), VolumeError> {
        let path = self.0.home(name).join(LAST_SNAPSHOT);
        let written = atomic::write(&path, epoch.0.to_string().as_bytes(), 0o666, Durability::PowerCut);
        written.map_err(failed(format!("write {}", path.display())))
    }

    pub(super) fn record_inventory(&self, name: &VolumeName) -> io::Result<()> {
        let inventory = roster_sync::inventory(&self.data(name)).map_err(io::Error::other)?;
        atomic::write(&self.0.home(name).join(INVENTORY), &serde_json::to_vec(&inventory)?, 0o666, Durability::PowerCut)
    }

    /// Fails for a snapshot that has lost files or bytes, or gained any.
    pub(super) fn check_inventory(&self, name: &VolumeName) -> Result<(), VolumeError> {
        let path = self.0.home(name).join(INVENTORY);
        if !path.exists() {
            return Ok(());
        }
        let read = || -> io::Result<[(u64, u64); 2]> {
            let found = roster_sync::inventory(&self.data(name)).map_err(io::Error::other)?;
            Ok([serde_json::from_slice(&fs::read(&path)?)?, found])
        };
        let [recorded, found] = read().map_err(failed(format!("check {}", path.display())))?;
        if recorded == found {
            return Ok(());
        }
        let [recorded, found] = [recorded, found].map(|(entries, bytes)| format!("{entries} files with {bytes} bytes"));
        let reason = format!(
            "it is damaged: it had {recorded}, and has {found}; use another snapshot, or export what is left of this one"
        );
        Err(VolumeError::Impossible { what: format!("copying {name}"), reason })
    }

    /// Creates the snapshot `copy` from hard links to the files of the snapshot `original`. Both may be deleted or
    /// restored on their own, because no snapshot is mounted, and a revert copies it.
    pub fn link_snapshot(
        &self,
        original: &VolumeName,
        identity: VolumeIdentity,
        copy: &VolumeName,
        epoch: Version,
    ) -> Result<(), VolumeError> {
        let _exporting = self.0.exporting.of(original);
        let source = self.source(original, identity)?;
        // Only the directories take space, but a disk that has reached its reserve must not get them either.
        self.check_space(&[], 1, CopyPurpose::Snapshot)?;
        let link = || {
            private_dir(&self.0.home(copy))?;
            fs::create_dir(self.data(copy))?;
            roster_sync::link_tree(&source, &self.data(copy)).map_err(io::Error::other)?;
            self.record_inventory(copy)?;
            Mark::write(epoch, &self.0.home(copy))
        };
        self.0.imports.running.with(copy, link).map_err(failed(format!("link the files of {original} into {copy}")))
    }

    /// Gives the directory of an expired snapshot to a new one, unless it is gone or is still being read or written.
    pub fn reuse(&self, expired: &VolumeName, copy: &VolumeName) -> Result<(), VolumeError> {
        let (from, to) = (self.0.home(expired), self.0.home(copy));
        if !from.exists() || to.exists() || self.0.exporting.is_in_use(expired) || self.0.is_importing(expired) {
            return Ok(());
        }
        Mark::remove(&from).and_then(|()| fs::rename(&from, to)).map_err(failed(format!("rename {expired} to {copy}")))
    }
}

impl Volumes {
    /// Runs `work` while no container can start with the volumes, and no import can change them. `None` if one of those
    /// is in progress and does not end soon.
    pub(in crate::linux) fn without_new_writers<T>(&self, names: &[VolumeName], work: impl FnOnce() -> T) -> Option<T> {
        let locks: Vec<_> = names.iter().map(|name| self.imports.changing.of(name)).collect();
        for _ in 0..START_CHECKS {
            let guards: Vec<_> = locks.iter().map(|lock| lock.lock()).collect();
            if !names.iter().any(|name| self.imports.mounting.is_in_use(name) || self.is_importing(name)) {
                return Some(work());
            }
            drop(guards);
            thread::sleep(START_INTERVAL);
        }
        None
    }

    pub(in crate::linux) fn are_writable_by(
        &self,
        names: &[VolumeName],
        host_paths: &[PathBuf],
        processes: &[i32],
    ) -> io::Result<bool> {
        for path in names.iter().map(|name| self.home(name).join("data")).chain(host_paths.iter().cloned()) {
            if mounts_of::is_writable_by(&path, processes)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
