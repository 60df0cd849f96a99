//! Copies sent files from their images into a container's directory, where they are deleted with the container.
//!
//! Read-only mounts get a copy too, because the images have no modification times. With a constant time, a web server
//! would report a changed file as unmodified.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
};

use nix::{
    fcntl::{OFlag, open},
    sys::stat::Mode,
    time::{ClockId, clock_gettime},
};
use roster_archive::{Copier, Node, Xattrs, read::Entry};
use roster_model::spec::{TaskSpec, sent_files::ENTRY};

use crate::{RuntimeError, linux::failure::failed};

pub(super) struct SentFiles(Vec<SentMount>);

struct SentMount {
    /// The file or directory in the image's layer.
    original: PathBuf,
    copy: PathBuf,
    /// The mount point in the container.
    target: PathBuf,
}

impl SentFiles {
    /// `layers` has one layer for each of the spec's sent files. `directory` is the container's.
    pub(super) fn new(spec: &TaskSpec, layers: &[PathBuf], directory: &Path) -> Self {
        let mounts = spec.sent_files().zip(layers).filter(|((target, _), _)| !spec.volume_files.contains_key(*target));
        let mounts = mounts.enumerate().map(|(index, ((target, _), layer))| SentMount {
            original: layer.join(ENTRY),
            copy: directory.join(format!("sent-{index}")),
            target: target.to_owned(),
        });
        Self(mounts.collect())
    }

    /// Each mount point in the container, with the host path to mount there.
    pub(super) fn sources(&self) -> impl Iterator<Item = (PathBuf, PathBuf)> {
        self.0.iter().map(|mount| (mount.target.clone(), mount.copy.clone()))
    }

    pub(super) fn copy(&self) -> Result<(), RuntimeError> {
        self.0.iter().try_for_each(|SentMount { original, copy, target }| {
            copy_tree(original, copy)
                .map_err(|error| failed(format!("copy the sent files for {}", target.display()), error))
        })
    }
}

/// The copies get the current time.
fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    let (parent, name) = to.parent().zip(to.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    let from = open(from, OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty())?;
    let now = clock_gettime(ClockId::CLOCK_REALTIME)?;
    let adjust = |_: &Node, entry: &mut Entry| {
        entry.mtime = (now.tv_sec(), u32::try_from(now.tv_nsec()).unwrap_or(0));
        true
    };
    Copier { xattrs: Xattrs::None, replaces: false, adjust: &adjust }.copy(from, File::open(parent)?, name)
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        os::unix::fs::{MetadataExt, PermissionsExt, symlink},
        time::SystemTime,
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
        copy_tree(&from, &to).unwrap();
        let copied = fs::metadata(to.join("bin/run")).unwrap();
        assert_eq!(copied.mode() & 0o7777, 0o750);
        assert!(copied.mtime() > 0);
        assert_eq!(fs::read_to_string(to.join("bin/run")).unwrap(), "text");
        assert_eq!(fs::read_link(to.join("link")).unwrap(), Path::new("/nowhere"));
    }
}
