//! The sources of bind mounts. The agent records which ones it has created, because no other node has the data written
//! there.
//!
//! ```text
//! DATA/sources/HASH            empty; named after the SHA-256 of a directory's path
//! DATA/sources/HASH.mount      the mount point of a pinned source's file system
//! DATA/sources/HASH.writable   empty; a container has had the source as a writable mount
//! ```

use std::{
    borrow::Cow,
    ffi::OsStr,
    fs::{self, File},
    io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use nix::sys::statfs::statfs;
use roster_model::{
    assignment::Assignment,
    spec::{Mount, is_socket_name, sent_files::is_placeholder},
};
use roster_runtime::rootfs::mount_points;
use roster_util::atomic::{self, Durability};
use sha2::{Digest, Sha256};

use super::{VolumeError, Volumes, failed};
use crate::linux::disk::private_dir;

/// The statfs(2) magic numbers of NFS, SMB, CIFS, SMB2, Ceph, 9P, OCFS2, GFS2, Lustre and AFS. FUSE is left out because
/// it may be local.
const NETWORK_FILE_SYSTEMS: [u32; 10] = [
    0x6969,
    0x517b,
    0xff53_4d42,
    0xfe53_4d42,
    0x00c3_6400,
    0x0102_1997,
    0x7461_636f,
    0x0116_1970,
    0x0bd0_0bd0,
    0x5346_414f,
];

/// The state of a bind mount's source on this node. `is_empty` and `is_created` are false on a network file system,
/// which other nodes may mount too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Source {
    pub is_empty: bool,
    pub is_created: bool,
    pub was_mounted_writable: bool,
    /// It exists only because Roster has created sources inside it.
    pub is_parent_of_created: bool,
    pub is_on_file_server: bool,
}

impl Volumes {
    /// Checks that the source exists, or creates it if `create` is set.
    pub(in crate::linux) fn provide(&self, source: &Path, target: &Path, create: bool) -> Result<(), VolumeError> {
        let is_absent =
            |error: &io::Error| matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory);
        // Any other error is reported when the source is mounted.
        if !fs::symlink_metadata(source).is_err_and(|error| is_absent(&error)) {
            return Ok(());
        }
        if !create {
            return Err(VolumeError::Impossible {
                what: format!("the bind mount on {}", target.display()),
                reason: format!(
                    "its source {} does not exist on node {}; restore it, or create it to start empty",
                    source.display(),
                    self.node
                ),
            });
        }
        let created = || {
            private_dir(&self.sources)?;
            File::create(self.record_of(source))?;
            File::open(&self.sources)?.sync_all()?;
            fs::create_dir_all(source)
        };
        created().map_err(failed(format!("create the bind mount's source {}", source.display())))
    }

    /// Records that the source may hold data, which keeps rctl from sending it after its service was removed. A failure
    /// is only logged, because a full disk must not keep a replica from restarting.
    pub(super) fn record_writable_mount(&self, source: &Path) {
        if let Err(error) = private_dir(&self.sources).and_then(|()| File::create(self.writable_record(source))) {
            tracing::warn!("cannot record that {} is mounted writable: {error}", source.display());
        }
    }

    /// Records that no other node has the source's data, so that an apply prefers it to their files at the same path.
    pub(super) fn record_restored(&self, source: &Path) -> io::Result<()> {
        private_dir(&self.sources)?;
        File::create(self.record_of(source))?;
        File::create(self.writable_record(source))?;
        File::open(&self.sources)?.sync_all()
    }

    fn writable_record(&self, source: &Path) -> PathBuf {
        self.record_of(source).with_extension("writable")
    }

    /// Fails if the file system that had the source at its last use is not mounted. Otherwise records the present one.
    pub(super) fn require_file_system(&self, source: &Path, target: &Path) -> Result<(), VolumeError> {
        let record = self.record_of(source).with_extension("mount");
        let step = || failed(format!("check the file system of {}", source.display()));
        let mounted = mount_points().map_err(step())?;
        let earlier = match fs::read(&record) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            bytes => Some(PathBuf::from(OsStr::from_bytes(&bytes.map_err(step())?))),
        };
        if let Some(missing) = earlier.as_ref().filter(|path| !mounted.contains(path)) {
            return Err(VolumeError::Impossible {
                what: format!("the bind mount on {}", target.display()),
                reason: format!(
                    "nothing is mounted on {} of node {} any more; mount it, or delete {} to start without it",
                    missing.display(),
                    self.node,
                    record.display()
                ),
            });
        }
        let resolved = source.ancestors().find_map(|path| path.canonicalize().ok()).unwrap_or_default();
        let current = mounted
            .iter()
            .filter(|path| resolved.starts_with(path))
            .max()
            .filter(|path| earlier.as_ref() != Some(path));
        // The root file system needs no record, so a full disk does not keep such a replica from restarting.
        let Some(current) = current.filter(|path| path.parent().is_some() || earlier.is_some()) else { return Ok(()) };
        private_dir(&self.sources)
            .and_then(|()| atomic::write(&record, current.as_os_str().as_bytes(), 0o600, Durability::PowerCut))
            .map_err(step())
    }

    /// Returns `None` if the path does not exist.
    pub(in crate::linux) fn inspect(&self, source: &Path) -> Option<Source> {
        let file_system = statfs(source).ok()?.filesystem_type().0;
        let was_mounted_writable = self.writable_record(source).exists();
        // The field's type differs between architectures; the magic numbers have 32 bits.
        if NETWORK_FILE_SYSTEMS.contains(&(file_system as u32)) {
            return Some(Source { was_mounted_writable, is_on_file_server: true, ..Source::default() });
        }
        let is_no_content =
            |entry: io::Result<fs::DirEntry>| entry.is_ok_and(|entry| is_placeholder(&entry.file_name()));
        let is_empty = fs::read_dir(source).is_ok_and(|mut entries| entries.all(is_no_content));
        let is_created = self.record_of(source).exists();
        let is_parent_of_created = !is_created && self.is_created_tree(source);
        Some(Source { is_empty, is_created, was_mounted_writable, is_parent_of_created, is_on_file_server: false })
    }

    /// Whether Roster has created the directory, as a source or as the parent of some.
    fn is_created_tree(&self, path: &Path) -> bool {
        if self.record_of(path).exists() {
            return true;
        }
        let Some(entries) = fs::read_dir(path).ok().filter(|_| !path.is_symlink()) else { return false };
        let mut entries = entries.peekable();
        entries.peek().is_some() && entries.all(|entry| entry.is_ok_and(|entry| self.is_created_tree(&entry.path())))
    }

    fn record_of(&self, source: &Path) -> PathBuf {
        let hash = Sha256::digest(source.as_os_str().as_bytes());
        self.sources.join(hex::encode(hash))
    }
}

/// Drops bind mounts of sockets that do not exist. A directory created in a socket's place would be useless to the
/// container, and would keep the socket's owner from starting later.
pub(in crate::linux) fn without_absent_sockets(assignment: &Assignment) -> Cow<'_, Assignment> {
    let is_absent = |mount: &Mount| matches!(mount, Mount::Bind { source, create_source: true, .. } if is_socket_name(source) && !source.exists());
    let mut assignment = Cow::Borrowed(assignment);
    if assignment.spec.mounts.iter().any(is_absent) {
        Arc::make_mut(&mut assignment.to_mut().spec).mounts.retain(|mount| !is_absent(mount));
    }
    assignment
}
