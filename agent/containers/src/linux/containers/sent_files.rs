//! Copies sent files from their images into a container's directory, where they are deleted with the container.
//!
//! Read-only mounts get a copy too, because the images have no modification times. With a constant time, a web server
//! would report a changed file as unmodified.

mod mount_points;
mod outdated_copy;

use std::{
    ffi::OsStr,
    fs::File,
    io,
    os::fd::AsFd,
    path::{Path, PathBuf},
    time::SystemTime,
};

use nix::{
    fcntl::{OFlag, open},
    sys::{stat::Mode, time::TimeSpec},
    time::{ClockId, clock_gettime},
};
use oci_spec::runtime::Spec;
use roster_archive::{Copier, Node, Xattrs, read::Entry};
use roster_model::{
    assignment::Assignment,
    id::ServiceId,
    spec::{Mount, TaskSpec, sent_files::ENTRY},
};
use roster_shim::record;

use super::{
    Containers,
    spare_copies::{RECORD, ReusableCopy},
};
use crate::{RuntimeError, linux::failure::failed};

pub(super) struct SentFiles(Vec<SentMount>);

struct SentMount {
    /// The file or directory in the image's layer.
    original: PathBuf,
    copy: PathBuf,
    /// The mount point in the container.
    target: PathBuf,
    is_read_only: bool,
}

impl SentFiles {
    /// `layers` has one layer for each of the spec's sent files. `directory` is the container's.
    pub(super) fn new(spec: &TaskSpec, layers: &[PathBuf], directory: &Path) -> Self {
        let mounts = spec.sent_files().zip(layers).filter(|((target, _), _)| !spec.volume_files.contains_key(*target));
        let mounts = mounts.enumerate().map(|(index, ((target, _), layer))| SentMount {
            original: layer.join(ENTRY),
            copy: directory.join(format!("sent-{index}")),
            target: target.to_owned(),
            is_read_only: spec
                .mounts
                .iter()
                .any(|mount| mount.target() == target && matches!(mount, Mount::Sent { read_only: true, .. })),
        });
        Self(mounts.collect())
    }

    /// Each mount point in the container, with the host path to mount there.
    pub(super) fn sources(&self) -> impl Iterator<Item = (PathBuf, PathBuf)> {
        self.0.iter().map(|mount| (mount.target.clone(), mount.copy.clone()))
    }
}

impl Containers {
    /// All copies get the current time. Call this once the container's directory and bundle exist.
    pub(super) fn copy_sent_files(
        &self,
        assignment: &Assignment,
        sent: &SentFiles,
        spec: &Spec,
    ) -> Result<(), RuntimeError> {
        let mut reusable = Vec::new();
        for mount in &sent.0 {
            // A container with a disk limit has its own file system, and a directory cannot be moved between two.
            let is_reusable =
                mount.is_read_only && is_directory(&mount.original) && !self.disks.of(&assignment.task).exists();
            self.provide_copy(&assignment.service, mount, is_reusable)
                .map_err(|error| failed(format!("copy the sent files for {}", mount.target.display()), error))?;
            reusable.extend(is_reusable.then_some(mount));
        }
        // All copies must exist first, because the type of an inner one decides whether its mount point is a file.
        for SentMount { copy, target, .. } in sent.0.iter().filter(|mount| mount.is_read_only) {
            mount_points::create_below(copy, target, spec.mounts().as_deref().unwrap_or_default())
                .map_err(|error| failed(format!("create the mount points in {}", target.display()), error))?;
        }
        self.record_reusable_copies(assignment, &reusable)
            .map_err(|error| failed("record the copies of its sent files".to_owned(), error))
    }

    fn provide_copy(&self, service: &ServiceId, mount: &SentMount, is_reusable: bool) -> io::Result<()> {
        let SentMount { original, copy, target, .. } = mount;
        let now = clock_gettime(ClockId::CLOCK_REALTIME)?;
        if is_reusable && let Some(spare) = self.spare_copies.take(service, target, copy)? {
            return outdated_copy::update(&spare, original, now);
        }
        let (parent, name) = copy.parent().zip(copy.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        copy_tree(original, File::open(parent)?, name, now)
    }

    fn record_reusable_copies(&self, assignment: &Assignment, mounts: &[&SentMount]) -> io::Result<()> {
        if mounts.is_empty() {
            return Ok(());
        }
        let copies = mounts.iter().map(|mount| ReusableCopy {
            service: assignment.service.clone(),
            target: mount.target.clone(),
            original: mount.original.clone(),
            path: mount.copy.clone(),
            completed: SystemTime::now(),
            boot_id: self.spare_copies.boot_id.clone(),
        });
        record::write(&self.bundle(&assignment.task).0, RECORD, &Vec::from_iter(copies))
    }
}

/// A symlink is not followed.
fn is_directory(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|metadata| metadata.is_dir())
}

/// Copies a file or directory into the directory `parent`, as `name`. The copies get the modification time `time`.
fn copy_tree(from: &Path, parent: impl AsFd, name: &OsStr, time: TimeSpec) -> io::Result<()> {
    let from = open(from, OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty())?;
    let adjust = |_: &Node, entry: &mut Entry| {
        entry.mtime = (time.tv_sec(), u32::try_from(time.tv_nsec()).unwrap_or(0));
        true
    };
    Copier { xattrs: Xattrs::None, replaces: false, adjust: &adjust }.copy(from, parent, name)
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        os::unix::fs::{MetadataExt, PermissionsExt, symlink},
    };

    use super::*;

    #[test]
    fn a_copy_keeps_modes_and_symlinks_and_has_new_times() {
        let directory = tempfile::tempdir().unwrap();
        let (from, to) = (directory.path().join("from"), directory.path().join("to"));
        fs::create_dir_all(from.join("bin")).unwrap();
        fs::write(from.join("bin/run"), "text").unwrap();
        fs::set_permissions(from.join("bin/run"), fs::Permissions::from_mode(0o750)).unwrap();
        fs::File::open(from.join("bin/run")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        symlink("/nowhere", from.join("link")).unwrap();
        copy_tree(&from, File::open(&directory).unwrap(), "to".as_ref(), TimeSpec::new(7, 0)).unwrap();
        let copied = fs::metadata(to.join("bin/run")).unwrap();
        assert_eq!(copied.mode() & 0o7777, 0o750);
        assert_eq!(copied.mtime(), 7);
        assert_eq!(fs::read_to_string(to.join("bin/run")).unwrap(), "text");
        assert_eq!(fs::read_link(to.join("link")).unwrap(), Path::new("/nowhere"));
    }
}
