//! Replaces the source of a bind mount during a restore. The parent module defines the terms.
//!
//! A file is replaced by two renames. A directory is not exchanged for another one, because it may be a mount point or
//! a user's working directory, so its entries are moved instead. For example, the switch of `/srv/app` does this in
//! `/srv`:
//!
//! ```text
//! 1. app/*                            ->  app.replaced-NUMBER/
//! 2. .roster-import-LABEL/files       ->  .roster-import-LABEL-incoming
//! 3. .roster-import-LABEL-incoming/*  ->  app/
//! ```
//!
//! Step 2 records that step 1 is complete. A switch that is repeated after a crash in step 3 finds no staged data, and
//! so does not mistake the new entries in `app` for old ones.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{self, Read},
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::renameat,
    sys::stat::{Mode, mkdirat},
    unistd::{UnlinkatFlags, syncfs, unlinkat},
};
use roster_archive::{
    exact::{STAGING_PREFIX, Staged},
    fd, remove,
};
use roster_model::spec::sent_files::STORED_ENTRY;
use roster_project_files::identity;
use roster_proto::wire;
use xattr::FileExt;

use super::{Replacement, Target, disk_of};
use crate::linux::{
    trash,
    volumes::{
        HostPath, VolumeError, Volumes, archive, failed,
        import::{FILES, create_staging},
        replace::inherit_permissions,
    },
};

/// A restore of the project directory must not take away the commits that were made since the backup.
const GIT_DIRECTORY: &str = ".git";
const MAX_RECENT_FILES: usize = 500;
/// A shared directory may be far larger than anything that a user waits for.
const MAX_SEARCHED_ENTRIES: usize = 1_000_000;

pub(super) struct PathSwitch<'a> {
    volumes: &'a Volumes,
    part: &'a Replacement,
    target: &'a Path,
    is_file: bool,
    /// The directory for the staged and the old data: the target's parent or, because files cannot be renamed from one
    /// file system to another, the target itself if it is a mount point.
    place: &'a Path,
}

pub(super) fn inspect(
    volumes: &Volumes,
    path: &Path,
    is_file: bool,
    lists_files: bool,
) -> Result<wire::RestoreTarget, VolumeError> {
    let step = || failed(format!("inspect {}", path.display()));
    let resolved = match (volumes.resolve_host_path(path)?, is_file) {
        (HostPath::Missing, _) if path.ancestors().any(|ancestor| ancestor.is_symlink() && !ancestor.exists()) => {
            return Err(impossible(path, "a symlink there leads nowhere; create its target, or remove it".to_owned()));
        }
        (HostPath::Missing, _) => path.to_owned(),
        (HostPath::File(resolved), true) if trash::is_mount_point(&resolved).map_err(step())? => {
            return Err(impossible(path, "this file is a mount point; unmount it".to_owned()));
        }
        (HostPath::Directory(resolved), false) | (HostPath::File(resolved), true) => resolved,
        _ => {
            let kind = if is_file { "a regular file" } else { "a directory" };
            return Err(impossible(path, format!("the backup has {kind} there, and this is not one; move it away")));
        }
    };
    let existing = resolved.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(&resolved);
    let is_on_file_server = volumes.inspect(&resolved).is_some_and(|source| source.is_on_file_server);
    let has_listing = lists_files && resolved.is_dir();
    Ok(wire::RestoreTarget {
        resolved_path: resolved.display().to_string(),
        identity: identity::read(&resolved, is_on_file_server),
        recent_files: if has_listing { recent_files(&resolved).map_err(step())? } else { Vec::new() },
        ..disk_of(existing).map_err(step())?
    })
}

/// The files below `top` with the latest changes, newest first. They are ordered by ctime, which this host sets,
/// because a restored file's mtime comes from the clock of the host that the backup was made on.
fn recent_files(top: &Path) -> io::Result<Vec<wire::RecentFile>> {
    let (mut newest, mut directories, mut searched) = (BinaryHeap::new(), vec![PathBuf::new()], 0);
    while searched < MAX_SEARCHED_ENTRIES
        && let Some(directory) = directories.pop()
    {
        let entries = match fs::read_dir(top.join(&directory)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            searched += 1;
            let path = directory.join(entry.file_name());
            match entry.metadata() {
                _ if stays(path.as_os_str()) => {}
                Ok(metadata) if metadata.is_dir() => directories.push(path),
                Ok(metadata) => {
                    let changed = (metadata.ctime(), metadata.ctime_nsec());
                    newest.push(Reverse((changed, path, metadata.mtime(), metadata.mtime_nsec())));
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
            if newest.len() > MAX_RECENT_FILES {
                newest.pop();
            }
        }
    }
    let mut files = Vec::new();
    for Reverse((_, path, seconds, nanoseconds)) in newest.into_sorted_vec() {
        let path = path.as_os_str().as_bytes().to_vec().into();
        files.push(wire::RecentFile { path, seconds, nanoseconds: nanoseconds.try_into().unwrap_or_default() });
    }
    Ok(files)
}

impl<'a> PathSwitch<'a> {
    pub(super) fn new(volumes: &'a Volumes, part: &'a Replacement) -> Result<Self, VolumeError> {
        let Target::HostPath { resolved: target, is_file, .. } = &part.target else {
            return Err(impossible(Path::new(&part.label), "it is no host path".to_owned()));
        };
        let (Some(parent), Some(_), true) = (target.parent(), target.file_name(), target.is_absolute()) else {
            return Err(impossible(target, "it is not an absolute path with a name".to_owned()));
        };
        let is_mount_point = target.is_dir()
            && is_on_other_file_system(target, parent).map_err(failed(format!("inspect {}", target.display())))?;
        Ok(Self { volumes, part, target, is_file: *is_file, place: if is_mount_point { target } else { parent } })
    }

    pub(super) fn staging(&self) -> PathBuf {
        self.place.join(self.staging_name())
    }

    fn staging_name(&self) -> String {
        format!("{STAGING_PREFIX}{}", self.part.label)
    }

    fn kept_name(&self) -> OsString {
        let stem = if self.place == self.target { STAGING_PREFIX.as_ref() } else { self.name() };
        OsString::from_iter([stem, format!(".replaced-{}", self.part.number).as_ref()])
    }

    fn name(&self) -> &OsStr {
        self.target.file_name().unwrap_or_default()
    }

    fn failed(&self) -> impl FnOnce(io::Error) -> VolumeError {
        failed(format!("restore {}", self.target.display()))
    }

    pub(super) fn stage(&self, from: impl Read) -> Result<(), VolumeError> {
        let place = fs::create_dir_all(self.place).and_then(|()| File::open(self.place)).map_err(self.failed())?;
        let (_, files) = create_staging(&place, &self.staging_name()).map_err(self.failed())?;
        if self.target.is_dir() {
            inherit_permissions(self.target, &files).map_err(self.failed())?;
        }
        let directories = tempfile::tempfile_in(&self.volumes.dir).map_err(self.failed())?;
        archive::read(&Staged::new(files, directories), from)?;
        syncfs(&place).map_err(|errno| self.failed()(errno.into()))
    }

    pub(super) fn has_new_data(&self) -> Result<bool, VolumeError> {
        inspect(self.volumes, self.target, self.is_file, false)?;
        if !self.place.exists() {
            return Ok(false);
        }
        let found = File::open(self.place).and_then(|place| self.new_data(&place));
        Ok(found.map_err(self.failed())?.is_some())
    }

    /// The new data's directory and name, unless a switch has renamed it. No symlink of a container is followed.
    fn new_data(&self, place: &File) -> io::Result<Option<(File, OsString)>> {
        let mut names = match &self.part.source {
            Some(source) => vec![Path::new(source).file_name().unwrap_or_default().to_owned()],
            None if self.is_file => vec![self.staging_name().into(), FILES.into(), STORED_ENTRY.into()],
            None => vec![self.staging_name().into(), FILES.into()],
        };
        let (name, mut parent) = (names.pop().unwrap_or_default(), place.try_clone()?);
        for directory in names {
            parent = match fd::open_dir_at(&parent, &directory) {
                Err(Errno::ENOENT) => return Ok(None),
                opened => opened?,
            };
        }
        Ok(fd::stat_at(&parent, &name)?.map(|_| (parent, name)))
    }

    /// Returns where the old content is kept, if there was any.
    pub(super) fn switch(&self) -> Result<Option<PathBuf>, VolumeError> {
        let switch = || {
            let place = File::open(self.place)?;
            let incoming = OsString::from(format!("{}-incoming", self.staging_name()));
            if let Some((parent, name)) = self.new_data(&place)? {
                let new_name =
                    if self.set_old_content_aside(&place, &parent, &name)? { &incoming } else { self.name() };
                syncfs(&place)?;
                renameat(&parent, &*name, &place, new_name)?;
                syncfs(&place)?;
            }
            if fd::stat_at(&place, &incoming)?.is_some() {
                let (source, root) = (fd::open_dir_at(&place, &incoming)?, File::open(self.target)?);
                let modified = source.metadata()?.modified()?;
                copy_attributes(&source, &root)?;
                move_entries(&source, &root, |_| true)?;
                unlinkat(&place, &*incoming, UnlinkatFlags::RemoveDir)?;
                root.set_modified(modified)?;
                syncfs(&place)?;
            }
            Ok(fd::stat_at(&place, &self.kept_name())?.map(|_| self.place.join(self.kept_name())))
        };
        switch().map_err(self.failed())
    }

    /// Moves the old content to the kept name. The new data is `name` in `parent`. Returns true if the target is an
    /// existing directory, which stays and receives the new entries, and false if the new data can take its name.
    fn set_old_content_aside(&self, place: &File, parent: &File, name: &OsStr) -> io::Result<bool> {
        let root = match File::open(self.target) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            opened => opened?,
        };
        if self.is_file {
            renameat(place, self.name(), place, &*self.kept_name())?;
            return Ok(false);
        }
        // The target's own Git repository stays, so the one from the backup is deleted.
        if self.part.source.is_none() && fd::stat_at(&root, GIT_DIRECTORY.as_ref())?.is_some() {
            remove::remove(fd::open_dir_at(parent, name)?, Path::new(GIT_DIRECTORY)).map_err(io::Error::other)?;
        }
        if fd::names(&root)?.all(|entry| entry.is_ok_and(|entry| stays(&entry))) {
            return Ok(true);
        }
        match mkdirat(place, &*self.kept_name(), Mode::S_IRWXU) {
            Ok(()) | Err(Errno::EEXIST) => {}
            Err(errno) => return Err(errno.into()),
        }
        let kept = fd::open_dir_at(place, &self.kept_name())?;
        copy_attributes(&root, &kept)?;
        move_entries(&root, &kept, |entry| !stays(entry)).map(|()| true)
    }
}

/// A btrfs subvolume is no mount point, but has a device number of its own.
fn is_on_other_file_system(directory: &Path, parent: &Path) -> io::Result<bool> {
    Ok(trash::is_mount_point(directory)? || fs::metadata(directory)?.dev() != fs::metadata(parent)?.dev())
}

fn impossible(path: &Path, reason: String) -> VolumeError {
    VolumeError::Impossible { what: format!("restoring {}", path.display()), reason }
}

/// Whether a restore leaves this entry of the target directory where it is.
fn stays(entry: &OsStr) -> bool {
    entry == GIT_DIRECTORY || entry.as_bytes().starts_with(STAGING_PREFIX.as_bytes())
}

fn move_entries(from: &File, to: &File, selects: impl Fn(&OsStr) -> bool) -> io::Result<()> {
    for entry in fd::names(from)?.collect::<nix::Result<Vec<_>>>()? {
        if selects(&entry) {
            renameat(from, &*entry, to, &*entry)?;
        }
    }
    Ok(())
}

/// Copies a directory's owner, mode and extended attributes, except for its security labels, which belong to its place.
fn copy_attributes(from: &File, to: &File) -> io::Result<()> {
    inherit_permissions(&fd::proc_path(from), to)?;
    let names = match from.list_xattr() {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(()),
        names => names?,
    };
    for name in names.filter(|name| !name.as_bytes().starts_with(b"security.")) {
        let value = from.get_xattr(&name)?;
        if let Some(value) = value.filter(|value| to.get_xattr(&name).ok().flatten().as_ref() != Some(value)) {
            to.set_xattr(&name, &value)?;
        }
    }
    Ok(())
}
