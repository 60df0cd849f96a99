//! The sources of bind mounts in a backup and a restore.
//!
//! A directory is not exchanged for another one, because it may be a mount point or a user's working directory. Its
//! entries move to `NAME.replaced-TIME` beside it, and the new ones take their place. A crash in between loses nothing.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use nix::{
    fcntl::{RenameFlags, renameat, renameat2},
    sys::stat::{Mode, mkdirat},
    unistd::syncfs,
};
use roster_archive::{
    Root,
    exact::{STAGING_PREFIX, Staged},
    fd, remove,
};
use roster_model::{id::VolumeName, spec::sent_files::STORED_ENTRY};
use roster_runtime::rootfs::mount_points;

use super::{
    VolumeError, Volumes, archive, failed,
    import::{FILES, create_staging},
    mounts_of,
    replace::inherit_permissions,
};
use crate::linux::{disk::private_dir, trash};

/// A restore of the project directory must not take away the commits that were made since the backup.
const GIT_DIRECTORY: &str = ".git";

/// What a host path refers to, after resolving symlinks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostPath {
    Missing,
    Directory(PathBuf),
    File(PathBuf),
    /// A socket, a device or a named pipe, which has no data.
    Special,
}

impl Volumes {
    /// Fails for a path that can be neither copied nor replaced. Blocks.
    pub(in crate::linux) fn resolve_host_path(&self, path: &Path) -> Result<HostPath, VolumeError> {
        let step = || failed(format!("inspect {}", path.display()));
        let resolved = match path.canonicalize() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(HostPath::Missing),
            resolved => resolved.map_err(step())?,
        };
        let impossible = |reason| VolumeError::Impossible { what: format!("copying {}", path.display()), reason };
        let volumes = private_dir(&self.dir).and_then(|()| self.dir.canonicalize()).map_err(step())?;
        if volumes.starts_with(&resolved) {
            return Err(impossible(format!("it contains Roster's own directory {}", volumes.display())));
        }
        let mounted = mount_points().map_err(step())?;
        if let Some(inner) = mounted.iter().find(|inner| inner.starts_with(&resolved) && **inner != resolved) {
            return Err(impossible(format!("another file system is mounted on {}", inner.display())));
        }
        Ok(if resolved.is_dir() {
            HostPath::Directory(resolved)
        } else if resolved.is_file() {
            HostPath::File(resolved)
        } else {
            HostPath::Special
        })
    }

    /// Makes the archive the whole content of the path. That of a file has the one entry [`STORED_ENTRY`]. Returns
    /// where the old content is kept, if there was any. Blocks.
    pub(in crate::linux) fn replace_host_path(
        &self,
        path: &Path,
        is_file: bool,
        from: impl Read,
    ) -> Result<Option<PathBuf>, VolumeError> {
        // Two restores must not share a staging directory.
        let lock = self.imports.running.of(&VolumeName::of_backup("restore"));
        let _guard = lock.lock();
        let step = || failed(format!("restore {}", path.display()));
        let impossible = |reason| VolumeError::Impossible { what: format!("restoring {}", path.display()), reason };
        let (target, exists) = match (self.resolve_host_path(path)?, is_file) {
            (HostPath::Missing, _) => (path.to_owned(), false),
            (HostPath::Directory(target), false) | (HostPath::File(target), true) => (target, true),
            _ => {
                let kind = if is_file { "a regular file" } else { "a directory" };
                return Err(impossible(format!("the backup has {kind} there, and this is not one; move it away")));
            }
        };
        let (Some(parent), Some(name), true) = (target.parent(), target.file_name(), target.is_absolute()) else {
            return Err(impossible("it is not an absolute path with a name".to_owned()));
        };
        // Files cannot be renamed from one file system to another.
        let is_mount_point = exists && !is_file && trash::is_mount_point(&target).map_err(step())?;
        let place = if is_mount_point { &target } else { parent };
        let mut kept_name = if is_mount_point { OsString::from(STAGING_PREFIX) } else { name.to_owned() };
        kept_name.push(".replaced-");
        let directory = fs::create_dir_all(place).and_then(|()| File::open(place)).map_err(step())?;
        let staging_name = format!("{STAGING_PREFIX}{}", self.node);
        let discard = || remove::remove(&directory, &place.join(&staging_name));
        discard()?;
        let replace = || -> Result<Option<PathBuf>, VolumeError> {
            let (staging, files) = create_staging(&directory, &staging_name).map_err(step())?;
            let directories = tempfile::tempfile_in(&self.dir).map_err(step())?;
            let staged = Staged::new(files.try_clone().map_err(step())?, directories);
            archive::read(&staged, from)?;
            syncfs(&directory).map_err(|errno| step()(errno.into()))?;
            let (new_parent, new_name) = if is_file { (&files, STORED_ENTRY) } else { (&staging, FILES) };
            if !exists {
                return rename_new(new_parent, new_name, &directory, name).map(|()| None).map_err(step());
            }
            if let Some(pid) = mounts_of::container_writing_to(&target).map_err(step())? {
                return Err(impossible(format!("the container of process {pid} can write to it; stop that first")));
            }
            let kept = unused_name(place, &kept_name);
            if is_file {
                // The old file must never be in the staging directory, which is deleted.
                rename_new(new_parent, new_name, &directory, &kept).map_err(step())?;
                renameat2(&directory, &*kept, &directory, name, RenameFlags::RENAME_EXCHANGE)
                    .map_err(|errno| step()(errno.into()))?;
                return Ok(Some(place.join(kept)));
            }
            let root = File::open(&target).map_err(step())?;
            if fd::stat_at(&root, GIT_DIRECTORY.as_ref()).map_err(|errno| step()(errno.into()))?.is_some() {
                remove::remove(&files, Path::new(GIT_DIRECTORY))?;
            }
            let has_old_content = move_entries(&root, &directory, &kept).map_err(step())?;
            staged.merge(&Root::strict(root))?;
            Ok(has_old_content.then(|| place.join(kept)))
        };
        let replaced = replace();
        let discarded = discard();
        let kept = replaced?;
        discarded?;
        syncfs(&directory).map_err(|errno| step()(errno.into()))?;
        self.record_restored(path).map_err(step())?;
        Ok(kept)
    }
}

fn rename_new(from: &File, name: &str, to: &File, new_name: &OsStr) -> io::Result<()> {
    Ok(renameat2(from, name, to, new_name, RenameFlags::RENAME_NOREPLACE)?)
}

fn unused_name(directory: &Path, prefix: &OsStr) -> OsString {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let mut names = (now..).map(|number| OsString::from_iter([prefix, number.to_string().as_ref()]));
    names.find(|name| directory.join(name).symlink_metadata().is_err()).expect("the range is endless")
}

/// Moves the data in `from` to a new directory. Returns false, and creates none, if there is no data.
fn move_entries(from: &File, parent: &File, name: &OsStr) -> io::Result<bool> {
    let mut entries = fd::names(from)?.collect::<nix::Result<Vec<_>>>()?;
    entries.retain(|entry| entry != GIT_DIRECTORY && !entry.as_encoded_bytes().starts_with(STAGING_PREFIX.as_bytes()));
    if entries.is_empty() {
        return Ok(false);
    }
    mkdirat(parent, name, Mode::S_IRWXU)?;
    let kept = fd::open_dir_at(parent, name)?;
    inherit_permissions(&fd::proc_path(from), &kept)?;
    for entry in entries {
        renameat(from, &*entry, &kept, &*entry)?;
    }
    Ok(true)
}
