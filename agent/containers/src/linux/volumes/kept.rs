//! Lists and removes the volumes on this node.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use roster_model::{id::VolumeName, report::NodeVolume, time::Timestamp};
use roster_project_files::stored;
use roster_runtime::rootfs::mount_points;

use super::{VolumeError, Volumes, failed, labels, mark::Mark};
use crate::linux::{disk, trash::Trash};

impl Volumes {
    /// Lists the named volumes, or all if `names` is empty. `measure` adds their sizes, and compares project
    /// directories with the sent files.
    pub(in crate::linux) fn list(&self, names: &[VolumeName], measure: bool) -> Result<Vec<NodeVolume>, VolumeError> {
        let step = || format!("list the volumes in {}", self.dir.display());
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(failed(step()))?,
        };
        let (mut found, mounted) = (Vec::new(), self.mount_points().map_err(failed(step()))?);
        for entry in entries {
            let entry = entry.map_err(failed(step()))?;
            // Ignore names that are not valid volume names.
            let name = entry.file_name().into_string().ok().and_then(|name| VolumeName::new(name).ok());
            let name = name.filter(|name| !name.is_of_backup());
            let Some(name) = name.filter(|name| names.is_empty() || names.contains(name)) else { continue };
            let path = entry.path().join("data");
            // Skip an import that has not finished yet.
            if fs::symlink_metadata(&path).is_err() {
                continue;
            }
            let bytes =
                if measure { Some(size(&path).map_err(failed(format!("measure volume {name}")))?) } else { None };
            // An unreadable mark must not hide the volume. The error is reported when the volume is mounted.
            let epoch = Mark::read(&entry.path()).ok().flatten().map(|mark| mark.epoch);
            let marked = entry.metadata().ok().map(|home| Timestamp(home.ctime().unsigned_abs() * 1_000_000));
            let mount_points = self.inside(&name, &mounted);
            // Listed without its labels, the volume might be pruned against a filter.
            let warn =
                |error: &io::Error| tracing::warn!(%name, "the volume is not listed: cannot read its labels: {error}");
            let Ok(labels) = labels::read(&entry.path()).inspect_err(warn) else { continue };
            // A directory that cannot be compared may have data.
            let is_as_sent = measure && !self.is_importing(&name) && stored::is_as_sent(&path).unwrap_or(false);
            let (node, path) = (self.node.clone(), path.display().to_string());
            found.push(NodeVolume { name, node, path, bytes, epoch, marked, mount_points, labels, is_as_sent });
        }
        found.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(found)
    }

    /// Removes a volume. Its files are deleted in the background.
    pub(in crate::linux) fn remove(&self, name: &VolumeName, trash: &Trash) -> Result<(), VolumeError> {
        let home = self.home(name);
        if self.exporting.is_in_use(name) {
            let reason = "it is being exported; try again when that has ended".to_owned();
            return Err(VolumeError::Impossible { what: format!("removing volume {name}"), reason });
        }
        self.refuse_inner_mounts(name, "removing")?;
        let removed = disk::unmount(&home.join("data")).and_then(|()| trash.take(&home));
        removed.map_err(failed(format!("remove volume {name}")))
    }

    /// Fails if another file system is mounted inside the volume, because `action` would affect that too.
    pub(super) fn refuse_inner_mounts(&self, name: &VolumeName, action: &str) -> Result<(), VolumeError> {
        let mounted = self.mount_points().map_err(failed(format!("list the mounts inside volume {name}")))?;
        if let Some(path) = self.inside(name, &mounted).first() {
            let reason = format!("another file system is mounted on {path}; unmount it first");
            return Err(VolumeError::Impossible { what: format!("{action} volume {name}"), reason });
        }
        Ok(())
    }

    /// The mount points below the volumes directory, relative to it.
    fn mount_points(&self) -> io::Result<Vec<PathBuf>> {
        let top = match self.dir.canonicalize() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            top => top?,
        };
        Ok(mount_points()?.iter().filter_map(|path| path.strip_prefix(&top).ok()).map(Path::to_owned).collect())
    }

    /// The mount points inside a volume, except `data` itself, which is unmounted when the volume is removed.
    fn inside(&self, name: &VolumeName, mounted: &[PathBuf]) -> Vec<String> {
        let data = Path::new(name.as_str()).join("data");
        let inside = mounted.iter().filter(|path| path.starts_with(name.as_str()) && **path != data);
        inside.map(|path| self.dir.join(path).display().to_string()).collect()
    }
}

/// Disk usage in bytes. Concurrent changes may or may not be counted.
pub(super) fn size(top: &Path) -> io::Result<u64> {
    roster_sync::disk_usage(top).map_err(io::Error::other)
}
