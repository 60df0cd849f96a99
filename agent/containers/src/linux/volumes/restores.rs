//! Carries out a restore on this node, for one volume or one source of a bind mount at a time.
//!
//! | term | meaning |
//! |---|---|
//! | *part* | one such volume or source, described by a `Replacement` |
//! | *stage* | to extract the new data into a directory beside the target, while containers still use the old data |
//! | *switch* | to rename the old data away, and the new data into its place |
//! | *kept* | the old data after the switch. It stays on disk, so that the restore can be undone |
//!
//! The disk alone tells how far a switch has come, so the leader can repeat it after a crash:
//!
//! ```text
//! DATA/volumes/.restore-LABEL/files     the staged data of a volume
//! DATA/volumes/.restore-LABEL/begun     written before the first rename, once the new data was found
//! DATA/volumes/NAME-replaced-NUMBER     the kept data
//! ```
//!
//! For example, a repeated switch finds no `files`. If `begun` exists, the first attempt has already put them in place,
//! and the switch succeeds. Without `begun`, the staged data was lost, and the switch fails.

mod host_path;
#[cfg(test)]
mod tests;

use std::{
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use nix::{fcntl::OFlag, sys::statvfs::statvfs, unistd::syncfs};
use roster_archive::{exact::Staged, fd, remove};
use roster_model::id::{Version, VolumeName};
use roster_proto::wire;

use self::host_path::PathSwitch;
use super::{
    ImportLayout, ImportMode, VolumeError, Volumes, archive, failed,
    import::{self, FILES, create_staging, layout},
    labels,
    mark::{Mark, kept_stem},
    mounts_of,
    moves::reserve,
    replace::inherit_permissions,
};
use crate::linux::disk::private_dir;

const STAGING_PREFIX: &str = ".restore-";
const BEGUN: &str = "begun";

/// All methods block on disk I/O.
#[derive(Clone, Debug)]
pub struct Restores(Arc<Volumes>);

/// One volume or host path of a restore.
#[derive(Clone, Debug)]
pub struct Replacement {
    pub target: Target,
    /// Names the staging directory. It has only letters, digits and `-`.
    pub label: String,
    /// The NUMBER at the end of the kept data's name.
    pub number: u64,
    /// For an undo: the kept data of an earlier switch, which is used instead of staged data.
    pub source: Option<String>,
}

#[derive(Clone, Debug)]
pub enum Target {
    Volume(VolumeName),
    HostPath { path: PathBuf, resolved: PathBuf, is_file: bool },
}

impl Restores {
    pub(in crate::linux) fn new(volumes: Arc<Volumes>) -> Self {
        Self(volumes)
    }

    /// Fails if the volume cannot be replaced.
    pub fn inspect_volume(&self, name: &VolumeName) -> Result<wire::RestoreTarget, VolumeError> {
        let step = || failed(format!("inspect volume {name}"));
        let data = self.data(name);
        if data.exists() && import::is_elsewhere(&data).map_err(step())? {
            return Err(import::cannot_keep_files(name));
        }
        self.0.refuse_inner_mounts(name, "replacing")?;
        private_dir(&self.0.dir).and_then(|()| disk_of(&self.0.dir)).map_err(step())
    }

    /// Fails if the path cannot be replaced.
    pub fn inspect_path(
        &self,
        path: &Path,
        is_file: bool,
        lists_files: bool,
    ) -> Result<wire::RestoreTarget, VolumeError> {
        host_path::inspect(&self.0, path, is_file, lists_files)
    }

    /// Extracts the archive into the staging directory. If the target is a single file, the archive has only the entry
    /// `files`. A failure leaves nothing behind.
    pub fn stage(&self, part: &Replacement, layout: Option<ImportLayout>, from: impl Read) -> Result<(), VolumeError> {
        self.with_lock(part, || {
            self.remove_staging(part)?;
            let staged = match &part.target {
                Target::Volume(name) => self.stage_volume(name, part, layout, from),
                Target::HostPath { .. } => self.path_switch(part).and_then(|switch| switch.stage(from)),
            };
            if staged.is_err() {
                self.remove_staging(part)?;
            }
            staged
        })
    }

    /// Makes a volume's staged data the complete incoming copy of a revert.
    pub fn convert_to_copy(&self, part: &Replacement, copy: &VolumeName, epoch: Version) -> Result<(), VolumeError> {
        let convert = || {
            private_dir(&self.0.home(copy))?;
            fs::rename(self.staging(part).join(FILES), self.data(copy))?;
            Mark::write(epoch, &self.0.home(copy))
        };
        let converted = convert().map_err(failed(format!("create the copy {copy}")));
        self.discard(part).and(converted)
    }

    pub fn check_new_data(&self, part: &Replacement) -> Result<(), VolumeError> {
        let exists = match &part.target {
            Target::Volume(name) => self.inspect_volume(name).and_then(|_| self.new_volume_data(part))?.is_dir(),
            Target::HostPath { .. } => self.path_switch(part)?.has_new_data()?,
        };
        if exists {
            return Ok(());
        }
        Err(new_data_is_gone(part))
    }

    /// A process in a container that can write to the target.
    pub fn writer(&self, part: &Replacement) -> Result<Option<u32>, VolumeError> {
        let path = match &part.target {
            Target::Volume(name) => self.data(name),
            Target::HostPath { resolved, .. } => resolved.clone(),
        };
        if !path.exists() {
            return Ok(None);
        }
        mounts_of::container_writing_to(&path).map_err(failed(format!("find the users of {}", path.display())))
    }

    /// Puts the new data in place, and marks a volume with `epoch`. Returns where the old content is, if there was any.
    /// It may be repeated until [`Self::discard`].
    pub fn switch(&self, part: &Replacement, epoch: Option<Version>) -> Result<Option<String>, VolumeError> {
        self.with_lock(part, || {
            self.begin_switch(part)?;
            match &part.target {
                Target::Volume(name) => self.switch_volume(name, part, epoch),
                Target::HostPath { path, .. } => {
                    let kept = self.path_switch(part)?.switch()?;
                    self.0.record_restored(path).map_err(failed(format!("restore {}", path.display())))?;
                    Ok(kept.map(|kept| kept.display().to_string()))
                }
            }
        })
    }

    /// Fails if the new data is missing for another reason than an earlier attempt, such as a disk that is not mounted.
    fn begin_switch(&self, part: &Replacement) -> Result<(), VolumeError> {
        let staging = self.staging_of(part)?;
        if staging.join(BEGUN).exists() {
            return Ok(());
        }
        self.check_new_data(part)?;
        let record = || {
            private_dir(&staging)?;
            let directory = File::options().read(true).custom_flags(OFlag::O_NOFOLLOW.bits()).open(&staging)?;
            File::create_new(fd::proc_path(&directory).join(BEGUN))?;
            Ok(syncfs(&directory)?)
        };
        record().map_err(failed(format!("write to {}", staging.display())))
    }

    pub fn discard(&self, part: &Replacement) -> Result<(), VolumeError> {
        self.with_lock(part, || self.remove_staging(part))
    }

    /// Runs `work` under the part's lock, because the thread of a cancelled request may still be working on the part.
    fn with_lock<T>(&self, part: &Replacement, work: impl FnOnce() -> T) -> T {
        self.0.imports.running.with(&VolumeName::of_backup(&part.label), work)
    }

    fn data(&self, name: &VolumeName) -> PathBuf {
        self.0.home(name).join("data")
    }

    fn staging(&self, part: &Replacement) -> PathBuf {
        self.0.dir.join(format!("{STAGING_PREFIX}{}", part.label))
    }

    fn path_switch<'a>(&'a self, part: &'a Replacement) -> Result<PathSwitch<'a>, VolumeError> {
        PathSwitch::new(&self.0, part)
    }

    fn staging_of(&self, part: &Replacement) -> Result<PathBuf, VolumeError> {
        match &part.target {
            Target::Volume(_) => Ok(self.staging(part)),
            Target::HostPath { .. } => Ok(self.path_switch(part)?.staging()),
        }
    }

    fn remove_staging(&self, part: &Replacement) -> Result<(), VolumeError> {
        remove_if_present(&self.staging_of(part)?)
    }

    fn new_volume_data(&self, part: &Replacement) -> Result<PathBuf, VolumeError> {
        let Some(source) = &part.source else { return Ok(self.staging(part).join(FILES)) };
        let source = VolumeName::new(source.as_str());
        source
            .map(|source| self.data(&source))
            .map_err(|error| VolumeError::Impossible { what: "the switch".to_owned(), reason: error.to_string() })
    }

    fn stage_volume(
        &self,
        name: &VolumeName,
        part: &Replacement,
        layout: Option<ImportLayout>,
        from: impl Read,
    ) -> Result<(), VolumeError> {
        let step = || failed(format!("stage the data of volume {name}"));
        self.inspect_volume(name)?;
        let top = File::open(&self.0.dir).map_err(step())?;
        let (staging, files) = create_staging(&top, &format!("{STAGING_PREFIX}{}", part.label)).map_err(step())?;
        let data = self.data(name);
        if data.exists() {
            inherit_permissions(&data, &files).map_err(step())?;
        }
        let staged = Staged::new(files, tempfile::tempfile_in(&self.0.dir).map_err(step())?);
        archive::read(&staged, from)?;
        layout::convert(staged, &staging, layout, &data, &ImportMode::Replace).map_err(step())?;
        syncfs(&top).map_err(|errno| step()(errno.into()))
    }

    fn switch_volume(
        &self,
        name: &VolumeName,
        part: &Replacement,
        epoch: Option<Version>,
    ) -> Result<Option<String>, VolumeError> {
        let kept_name = format!("{}-replaced-{}", kept_stem(name), part.number);
        let (home, data, new_data) = (self.0.home(name), self.data(name), self.new_volume_data(part)?);
        let kept = self.0.dir.join(&kept_name).join("data");
        let switch = || {
            if new_data.exists() {
                if data.exists() && !kept.exists() {
                    private_dir(&self.0.dir.join(&kept_name))?;
                    rename_durably(&data, &kept)?;
                }
                private_dir(&home)?;
                rename_durably(&new_data, &data)?;
            }
            if let Some(epoch) = epoch {
                Mark::write(epoch, &home)?;
            }
            // The volume's service may not exist yet, and then only this label leads the replica here.
            if name.is_of_replica() { labels::mark_restored(&home) } else { Ok(()) }
        };
        let _guard = self.0.marking.lock();
        switch().map_err(failed(format!("replace volume {name}")))?;
        if let Some(emptied) = part.source.as_ref().and(new_data.parent()) {
            remove_if_present(emptied)?;
        }
        Ok(kept.exists().then_some(kept_name))
    }
}

fn new_data_is_gone(part: &Replacement) -> VolumeError {
    let data = part.source.as_deref().unwrap_or("the staged data");
    let reason = format!("{data} is gone, or its file system is not mounted");
    VolumeError::Impossible { what: "the switch".to_owned(), reason }
}

fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    for directory in to.ancestors().skip(1).take(2).chain(from.parent()) {
        File::open(directory)?.sync_all()?;
    }
    Ok(())
}

fn remove_if_present(path: &Path) -> Result<(), VolumeError> {
    match File::open(path.parent().unwrap_or(Path::new("/"))) {
        Ok(parent) => Ok(remove::remove(&parent, path)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(failed(format!("remove {}", path.display()))(error)),
    }
}

/// The services keep writing to the disk while a restore stages its data, so it leaves some space to them.
fn disk_of(directory: &Path) -> io::Result<wire::RestoreTarget> {
    let disk = statvfs(directory)?;
    let available = disk.blocks_available() * disk.fragment_size();
    let usable_bytes = available.saturating_sub(reserve(&disk)).max(available / 2);
    Ok(wire::RestoreTarget { device: fs::metadata(directory)?.dev(), usable_bytes, ..Default::default() })
}
