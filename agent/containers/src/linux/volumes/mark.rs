//! The mark file next to a volume's data distinguishes it from another directory of the same name: one on a new disk,
//! one from before a restore, or one whose data was abandoned.
//!
//! A volume's *home* is the directory that contains `data` and `mark`. The mark stores an *epoch*: a version of the
//! cluster's state, which identifies this data. The leader sends the epoch that it expects in a `VolumeIdentity`.
//!
//! For example, the leader expects `db` with epoch 40, and knows that this node has had its data. If `data` is absent,
//! or is marked with epoch 12, mounting fails, so that the database does not start with empty or other data. If the
//! identity also says that data before epoch 40 was abandoned, the home with epoch 12 is first renamed to
//! `db-abandoned-40`.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::Path,
};

use roster_model::{
    assignment::VolumeIdentity,
    id::{Version, VolumeName},
};
use roster_util::atomic::{self, Durability};
use serde::{Deserialize, Serialize};

use super::{VolumeError, Volumes, failed};
use crate::linux::disk::private_dir;

const MARK: &str = "mark";
/// Characters of a volume's name that are kept in the name of its abandoned or replaced data, which must be valid too.
const MAX_KEPT_NAME: usize = 64;
/// The same limit for an anonymous volume. It is higher, because the names of one replica's anonymous volumes differ
/// only at their ends.
const MAX_KEPT_ANONYMOUS_NAME: usize = 185;

/// How the name of a volume's abandoned or replaced data begins.
pub(super) fn kept_stem(name: &VolumeName) -> String {
    let length = if name.is_of_replica() { MAX_KEPT_ANONYMOUS_NAME } else { MAX_KEPT_NAME };
    format!("{:.length$}", name.stem_for_copies())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) epoch: Version,
    /// A user has mounted another file system on `data`. If that is absent, `data` is only the empty mount point.
    #[serde(default)]
    mounted: bool,
}

impl Mark {
    /// Returns `None` if there is no mark, as for volumes of earlier releases and those restored by hand.
    pub(super) fn read(home: &Path) -> io::Result<Option<Self>> {
        match fs::read(home.join(MARK)) {
            Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Durably removes the mark, if there is one.
    pub(super) fn remove(home: &Path) -> io::Result<()> {
        match fs::remove_file(home.join(MARK)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => File::open(home)?.sync_all(),
        }
    }

    /// Writes the mark. On return it is durable, as are `home` and its entries.
    pub(super) fn write(epoch: Version, home: &Path) -> io::Result<()> {
        let mark = Self { epoch, mounted: is_mounted(home) };
        atomic::write(&home.join(MARK), &serde_json::to_vec(&mark)?, 0o666, Durability::PowerCut)?;
        home.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
    }
}

/// Whether `data` is on another file system, mounted directly or reached through a symlink.
fn is_mounted(home: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).ok().map(|stat| stat.dev());
    device(&home.join("data")).is_some_and(|data| Some(data) != device(home))
}

/// The existing data must match in two cases: the leader knows that this node has had the data, or the mark shows that
/// a user has mounted another file system for it. Otherwise the volume may start empty.
fn is_data_required(identity: VolumeIdentity, mark: Option<Mark>) -> bool {
    identity.filled || mark.is_some_and(|mark| mark.epoch == identity.epoch && mark.mounted)
}

/// Creates `home` and its `data` if they are absent. With an identity, also writes the mark unless it is up to date.
fn create_and_mark(home: &Path, identity: Option<VolumeIdentity>, old_mark: Option<Mark>) -> io::Result<()> {
    private_dir(home)?;
    match fs::create_dir(home.join("data")) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    let Some(identity) = identity else { return Ok(()) };
    let is_up_to_date = old_mark == Some(Mark { epoch: identity.epoch, mounted: is_mounted(home) });
    if is_up_to_date { Ok(()) } else { Mark::write(identity.epoch, home) }
}

impl Volumes {
    /// Verifies that `data` belongs to this volume. It is only created on a node that has never had it.
    pub(super) fn claim(&self, name: &VolumeName, identity: Option<VolumeIdentity>) -> Result<(), VolumeError> {
        let _guard = self.marking.lock();
        let home = self.home(name);
        let mark = match identity {
            Some(identity) => self.read_mark_or_set_aside(name, identity)?,
            None => None,
        };
        if let Some(identity) = identity
            && is_data_required(identity, mark)
            && let Some(found) = self.describe_mismatch(name, identity, mark)
        {
            return Err(VolumeError::Missing { volume: name.clone(), found });
        }
        let step = format!("create the directory {}", home.join("data").display());
        create_and_mark(&home, identity, mark).map_err(failed(step))
    }

    /// Describes what the node has instead of the volume's data, or returns `None` if it has the right data.
    fn describe_mismatch(&self, name: &VolumeName, identity: VolumeIdentity, mark: Option<Mark>) -> Option<String> {
        let (home, node) = (self.home(name), &self.node);
        let (data, file) = (home.join("data"), home.join(MARK));
        let (path, file) = (data.display(), file.display());
        match mark {
            _ if !data.is_dir() => Some(format!("{path} does not exist on node {node}")),
            // An anonymous volume may have another epoch: its record ends with its service, but its data stays on disk
            // for a service that is created again.
            Some(Mark { epoch, .. }) if epoch != identity.epoch && !name.is_of_replica() => {
                Some(format!("{path} on node {node} is another volume of that name (delete {file} to use it anyway)"))
            }
            Some(Mark { mounted: true, .. }) if !is_mounted(&home) => Some(format!(
                "nothing is mounted on {path} of node {node} any more (delete {file} if that is intended)"
            )),
            _ => None,
        }
    }

    /// Marks the volume if it is there without a mark, and creates nothing.
    pub(in crate::linux) fn identify(&self, name: &VolumeName, identity: VolumeIdentity) -> Result<(), VolumeError> {
        let _guard = self.marking.lock();
        let home = self.home(name);
        if self.read_mark_or_set_aside(name, identity)?.is_none() && home.join("data").is_dir() {
            Mark::write(identity.epoch, &home).map_err(failed(format!("mark volume {name}")))?;
        }
        Ok(())
    }

    /// Writes the mark for a volume that is about to be imported. Returns false if it already has data.
    pub(super) fn reserve(&self, name: &VolumeName, identity: VolumeIdentity) -> Result<bool, VolumeError> {
        let _guard = self.marking.lock();
        let home = self.home(name);
        self.read_mark_or_set_aside(name, identity)?;
        if home.join("data").exists() {
            return Ok(false);
        }
        let marked = private_dir(&home).and_then(|()| Mark::write(identity.epoch, &home));
        marked.map(|()| true).map_err(failed(format!("mark volume {name}")))
    }

    /// Reads the mark, after renaming any abandoned data. That is listed under its new name, so users can export or
    /// remove it.
    fn read_mark_or_set_aside(&self, name: &VolumeName, identity: VolumeIdentity) -> Result<Option<Mark>, VolumeError> {
        let home = self.home(name);
        let step = format!("read {} (delete it to use the data beside it anyway)", home.join(MARK).display());
        let mark = Mark::read(&home).map_err(failed(step))?;
        if let Some(abandoned_before) = identity.abandoned_before
            && mark.is_none_or(|mark| mark.epoch < abandoned_before)
            && home.exists()
        {
            self.set_aside(name, abandoned_before)?;
            return Ok(None);
        }
        Ok(mark)
    }

    /// Renames data that is in the way of the volume with this epoch.
    pub(super) fn set_aside(&self, name: &VolumeName, epoch: Version) -> Result<(), VolumeError> {
        let aside = self.dir.join(format!("{}-abandoned-{epoch}", kept_stem(name)));
        let renamed = fs::rename(self.home(name), &aside).and_then(|()| File::open(&self.dir)?.sync_all());
        renamed.map_err(failed(format!("rename the abandoned data of volume {name}")))?;
        tracing::warn!(volume = %name, path = %aside.display(), "renamed abandoned volume data");
        Ok(())
    }
}
