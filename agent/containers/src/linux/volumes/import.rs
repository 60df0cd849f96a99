//! Imports an archive through a staging directory, so that a failed extraction leaves the volume unchanged.
//!
//! A volume's *home* is its directory `NAME` on the node, and `NAME/data` has the files that containers see. To *merge*
//! is to move the staged files into the volume one by one. That works with renames, so the staging directory must be
//! on the volume's file system.
//!
//! # A volume on the node's own disk
//!
//! The staging directory is beside `data`, where containers cannot reach it (`import_beside`):
//!
//! ```text
//! NAME/import/files          the extracted archive
//! NAME/import/directories    the metadata of its directories
//! NAME/import/committed      the same file, renamed once everything is synced
//! ```
//!
//! For a new volume, `files` becomes `data` by one rename. `ImportMode::Replace` exchanges the two: see [`replace`].
//! Otherwise the files are merged, because a container may have the existing `data` mounted. For example, an archive
//! with the files `a` and `b` is imported into the existing volume `db`:
//!
//! 1. Both are extracted to `db/import/files`, and synced. After a crash here, `db/import` is deleted.
//! 2. `directories` is renamed to `committed`. This is the *commit*: from now on, the import must be completed.
//! 3. `a` and `b` are renamed into `db/data`. After a crash between the two, `settle` finds `committed` and moves `b`.
//! 4. `committed` is removed, and then `db/import`.
//!
//! # A volume on another file system, such as NFS
//!
//! The staging directory is inside the volume (`import_inside`). There is no commit, so a merge that a crash has
//! interrupted stays incomplete. A `committed` file would have no safe place: containers could forge one inside the
//! volume, and other nodes that mount the volume would not see one on this node's disk.

pub(super) mod layout;

use std::{
    fs::{self, File},
    io::{self, Read},
    os::fd::AsFd,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
};

use nix::{
    fcntl::{OFlag, openat},
    sys::stat::{Mode, mkdirat},
    unistd::syncfs,
};
use roster_archive::exact::{STAGING_PREFIX, Staged};
use roster_model::id::{NodeId, VolumeName};
use roster_util::error::Chain;

pub use self::layout::ImportLayout;
use super::{VolumeError, archive, failed, locks::Locks, mounts_of, replace};
use crate::linux::{
    disk::{self, private_dir},
    trash,
};

const STAGING: &str = "import";
pub(super) const FILES: &str = "files";
const DIRECTORIES: &str = "directories";
const COMMITTED: &str = "committed";
/// The name prefix of the staging directories in which a restore receives a copy of a volume. Each belongs to one
/// request of the leader, so those that an earlier agent process has left are deleted.
const COPY_STAGING_PREFIX: &str = ".restore-copy-";

/// What an import does with the files that the volume already has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportMode {
    /// Overwrites files of the same names, but fails if there is such a file and a container has the volume mounted.
    /// `mounted_by` names a container that has it mounted according to the controller, possibly on another node.
    Add { mounted_by: Option<String> },
    /// Overwrites files of the same names, even if a container has the volume mounted.
    Force,
    /// Moves all existing files to a new volume. Fails if a container of this node has the volume mounted.
    Replace,
}

/// The imports of one node. Each `Locks` has one lock per volume. An import takes `running` before `changing`.
#[derive(Debug)]
pub(super) struct Imports {
    /// The directory of all volumes.
    dir: PathBuf,
    /// The name of a staging directory inside a volume. It contains the node's name, because other nodes may be
    /// importing into the same directory of a file server.
    inner: String,
    /// Held for the whole of an import.
    pub(super) running: Locks,
    /// Held while staged files, of an archive or an image, are moved into a volume or removed.
    pub(super) changing: Locks,
    /// Never locked, only marked as in use while a container is about to mount the volume. The kernel does not list
    /// that mount yet.
    pub(super) mounting: Locks,
}

impl Imports {
    /// Starts a thread that calls `settle` for every volume. Mounting a volume does that too, but containers that have
    /// kept running since the previous agent process do not mount their volumes again.
    pub(super) fn open(dir: PathBuf, node: &NodeId) -> io::Result<Arc<Self>> {
        let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
        let entries: Vec<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        let inner = format!("{STAGING_PREFIX}{node}");
        let (running, changing, mounting) = Default::default();
        let imports = Arc::new(Self { dir, inner, running, changing, mounting });
        if !entries.is_empty() {
            let imports = Arc::clone(&imports);
            // Deleting many files must not delay the agent's start.
            thread::Builder::new().name("imports".to_owned()).spawn(move || {
                for entry in entries {
                    if entry.starts_with(COPY_STAGING_PREFIX) {
                        discard(&imports.dir.join(entry));
                    } else if let Ok(name) = VolumeName::new(entry)
                        && let Err(error) = imports.settle(&name)
                    {
                        tracing::warn!(volume = %name, error = %Chain(&error), "cannot complete an import");
                    }
                }
            })?;
        }
        Ok(imports)
    }

    /// Completes a committed import, and removes the staging directories unless an import is using them.
    pub(super) fn settle(&self, name: &VolumeName) -> Result<(), VolumeError> {
        let home = self.dir.join(name.as_str());
        self.changing.with(name, || {
            complete(&home)?;
            if !self.running.is_in_use(name) {
                discard(&home.join(STAGING));
                discard(&home.join("data").join(&self.inner));
            }
            Ok(())
        })
    }

    /// Imports into a volume on the node's own disk, and creates it if necessary. The caller holds `running`.
    /// If an existing volume was replaced, returns the name of the new volume that has its old files.
    pub(super) fn import_beside(
        &self,
        name: &VolumeName,
        mode: &ImportMode,
        layout: Option<ImportLayout>,
        from: impl Read,
    ) -> Result<Option<String>, VolumeError> {
        let home = self.dir.join(name.as_str());
        let finish = || self.changing.with(name, || complete(&home).map(|()| discard(&home.join(STAGING))));
        // The first call completes or removes an earlier import. The second does the same for this one.
        finish()?;
        let committed = self.stage_and_commit(name, mode, layout, from);
        let finished = finish();
        committed.and_then(|old_content| finished.map(|()| old_content))
    }

    /// Imports into another file system, whose root is `volume`. The caller holds `running`.
    pub(super) fn import_inside(
        &self,
        name: &VolumeName,
        volume: &Path,
        mode: &ImportMode,
        layout: Option<ImportLayout>,
        from: impl Read,
    ) -> Result<(), VolumeError> {
        if *mode == ImportMode::Replace {
            return Err(cannot_keep_files(name));
        }
        let step = || failed(format!("import into volume {name}"));
        let staging = volume.join(&self.inner);
        self.changing.with(name, || discard(&staging));
        let top = File::open(volume).map_err(step())?;
        let import = || -> Result<_, VolumeError> {
            let (parent, files) = create_staging(&top, &self.inner).map_err(step())?;
            let directories = private_dir(&self.dir).and_then(|()| tempfile::tempfile_in(&self.dir));
            let (staged, root) = (Staged::new(files, directories.map_err(step())?), archive::top(volume)?);
            archive::read(&staged, from)?;
            let staged = layout::convert(staged, &parent, layout, volume, mode).map_err(step())?;
            // A file server may report a full disk only now.
            sync(&top).map_err(step())?;
            self.changing.with(name, || {
                self.prepare_merge(name, volume, mode, &staged)?;
                staged.merge(&root).map_err(VolumeError::from)
            })?;
            top.metadata().and_then(|stat| stat.modified()).map_err(step())
        };
        let imported = import();
        discard(&staging);
        // Removing the staging directory has changed the modification time of the volume's root, so restore it.
        top.set_modified(imported?).and_then(|()| sync(&top)).map_err(step())
    }

    /// Extracts the archive beside `data`. Then it renames the files into place for a new or replaced volume, or else
    /// commits a merge, which the caller completes. Returns the same name as `import_beside`.
    fn stage_and_commit(
        &self,
        name: &VolumeName,
        mode: &ImportMode,
        layout: Option<ImportLayout>,
        from: impl Read,
    ) -> Result<Option<String>, VolumeError> {
        let home = self.dir.join(name.as_str());
        let step = || failed(format!("import into {}", home.display()));
        let (staging, data) = (home.join(STAGING), home.join("data"));
        let top = private_dir(&home).and_then(|()| File::open(&home)).map_err(step())?;
        let (parent, files) = create_staging(&top, STAGING).map_err(step())?;
        if *mode == ImportMode::Replace && data.exists() {
            replace::inherit_permissions(&data, &files).map_err(step())?;
        }
        let staged = Staged::new(files, File::create_new(staging.join(DIRECTORIES)).map_err(step())?);
        archive::read(&staged, from)?;
        let staged = layout::convert(staged, &parent, layout, &data, mode).map_err(step())?;
        // Sync first, or the rename could reach the disk before the files' data.
        sync(&top).map_err(step())?;
        // A container that starts after the checks for mounts below waits for this lock in `settle`, which then
        // completes the import. So the container never sees half of a merge.
        self.changing.with(name, || {
            if !data.exists() {
                fs::rename(staging.join(FILES), &data).and_then(|()| top.sync_all()).map_err(step())?;
                return Ok(None);
            }
            if *mode == ImportMode::Replace {
                return match self.local_user(name, &data)? {
                    Some(user) => Err(VolumeError::ReplacesMounted { volume: name.clone(), user }),
                    None => replace::swap(&self.dir, name, &staging.join(FILES)).map(Some).map_err(step()),
                };
            }
            self.prepare_merge(name, &data, mode, &staged)?;
            fs::rename(staging.join(DIRECTORIES), staging.join(COMMITTED)).map_err(step())?;
            Ok(None)
        })
    }

    /// Fails if the staged files cannot be moved into the volume at `root`, or if the mode forbids that. With
    /// `ImportMode::Add` and a mounted volume, also makes the merge keep the metadata of existing directories.
    fn prepare_merge(
        &self,
        name: &VolumeName,
        root: &Path,
        mode: &ImportMode,
        staged: &Staged,
    ) -> Result<(), VolumeError> {
        let overwritten = staged.check(&archive::top(root)?)?;
        let ImportMode::Add { mounted_by } = mode else { return Ok(()) };
        let Some(user) = mounted_by.clone().or(self.local_user(name, root)?) else { return Ok(()) };
        match overwritten {
            Some(file) => Err(VolumeError::OverwritesMounted { volume: name.clone(), file, user }),
            // PostgreSQL, for example, does not start again if its directory has another owner or mode.
            None => staged.keep_existing_directories().map_err(failed(format!("import into volume {name}"))),
        }
    }

    /// Describes a container of this node that has the volume at `root` mounted.
    fn local_user(&self, name: &VolumeName, root: &Path) -> Result<Option<String>, VolumeError> {
        if self.mounting.is_in_use(name) {
            return Ok(Some("a starting container".to_owned()));
        }
        let found = mounts_of::container_with(root).map_err(failed(format!("find the users of volume {name}")))?;
        Ok(found.map(|pid| format!("the container of process {pid}")))
    }
}

pub(super) fn cannot_keep_files(name: &VolumeName) -> VolumeError {
    let reason = "its files are on another file system, where the old ones cannot be kept; import into a new volume, or \
                  empty this one and import without --replace";
    VolumeError::Impossible { what: format!("replacing volume {name}"), reason: reason.to_owned() }
}

/// Whether `data` is a symlink or a mount point, so that files cannot be renamed into it from the volume's home.
pub(super) fn is_elsewhere(data: &Path) -> io::Result<bool> {
    Ok(data.is_symlink() || disk::is_mounted(data)? || trash::is_mount_point(data)?)
}

/// Merges the files of a committed import into the volume. Does nothing without a commit. The caller holds `changing`.
fn complete(home: &Path) -> Result<(), VolumeError> {
    let staging = home.join(STAGING);
    let step = || failed(format!("complete an import (delete {} to keep the volume as it is)", staging.display()));
    let directories = match File::open(staging.join(COMMITTED)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened.map_err(step())?,
    };
    let work = || -> io::Result<()> {
        // The commit has to be durable before the volume changes.
        let parent = File::open(&staging)?;
        parent.sync_all()?;
        let staged = Staged::new(File::open(staging.join(FILES))?, directories);
        let merged = archive::top(&home.join("data")).and_then(|root| staged.merge(&root));
        merged.map_err(|error| io::Error::other(Chain(&error).to_string()))?;
        sync(&parent)?;
        fs::remove_file(staging.join(COMMITTED))?;
        parent.sync_all()
    };
    work().map_err(step())
}

/// Creates a private staging directory, and returns it and its subdirectory `files`, both open. Inside a volume, a
/// container could replace either with a symlink, so they are opened with `O_NOFOLLOW`.
pub(super) fn create_staging(parent: &File, name: &str) -> io::Result<(File, File)> {
    let create = |parent: &File, name: &str, mode: Mode| -> io::Result<File> {
        mkdirat(parent, name, mode)?;
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        Ok(File::from(openat(parent, name, flags, Mode::empty())?))
    };
    let staging = create(parent, name, Mode::S_IRWXU)?;
    let files = create(&staging, FILES, Mode::from_bits_truncate(0o755))?;
    Ok((staging, files))
}

/// Removes a staging directory. A failure only wastes space, so it must not keep the volume from being used.
fn discard(staging: &Path) {
    if fs::symlink_metadata(staging).is_ok()
        && let Err(error) = trash::empty(staging).and_then(|()| fs::remove_dir(staging))
    {
        tracing::warn!(path = %staging.display(), %error, "cannot remove the staging directory of an import");
    }
}

fn sync(file_system: impl AsFd) -> io::Result<()> {
    Ok(syncfs(file_system)?)
}
