//! Removes trees that containers have written, which may have any depth and any type of file.
//!
//! Symlinks are not followed, and concurrent removal is tolerated. Deep subtrees are first moved up, so that neither
//! file descriptors nor the stack run out. A mounted file system is never entered: it stays, and causes
//! [`TreeError::Mounted`] once everything else is removed.

use std::{
    ffi::OsStr,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::{OFlag, renameat},
    unistd::{UnlinkatFlags, unlinkat},
};

use crate::{MAX_DEPTH, TreeError, error::Context, fd, root::platform::open_on_same_mount};

/// The number of nested directories held open before a subtree is moved up.
const MAX_OPEN_DEPTH: usize = 16;

/// Removes the entry of `parent` with the last component of `path`, if it exists, and everything below it.
pub fn remove(parent: impl AsFd, path: &Path) -> Result<(), TreeError> {
    let Some(directory) = unlink_or_open(parent.as_fd(), path)? else { return Ok(()) };
    empty(directory, path)?;
    remove_directory(parent.as_fd(), path).context("remove", path)
}

/// Removes everything in the directory. `path` is for messages.
pub fn empty(directory: impl AsFd, path: &Path) -> Result<(), TreeError> {
    let mut removal = Removal { top: directory.as_fd(), moved: 0, mount_point: None };
    // Subtrees that were moved up are removed in the next pass.
    while removal.clear(directory.as_fd(), path, 0)? {}
    removal.mount_point.map_or(Ok(()), |path| Err(TreeError::Mounted(path)))
}

struct Removal<'a> {
    top: BorrowedFd<'a>,
    /// How many names [`Self::move_up`] has tried.
    moved: u64,
    mount_point: Option<PathBuf>,
}

impl Removal<'_> {
    /// Empties a directory, and returns whether any subtree was moved up instead. Entries are removed while the
    /// directory is read, because a container may have created millions.
    fn clear(&mut self, directory: BorrowedFd<'_>, path: &Path, depth: usize) -> Result<bool, TreeError> {
        let mut has_moved = false;
        for name in fd::names(directory).context("read", path)? {
            let name = name.context("read", path)?;
            let path = path.join(&name);
            let child = match unlink_or_open(directory, &path) {
                Err(TreeError::Mounted(path)) => {
                    self.mount_point = Some(path);
                    continue;
                }
                child => child?,
            };
            let Some(child) = child else { continue };
            if depth >= MAX_OPEN_DEPTH {
                match self.move_up(directory, &name) {
                    // Overlayfs does not rename the directories of lower layers.
                    Err(Errno::EXDEV) if depth < MAX_DEPTH => {}
                    moved => {
                        moved.context("remove", &path)?;
                        has_moved = true;
                        continue;
                    }
                }
            }
            has_moved |= self.clear(child.as_fd(), &path, depth + 1)?;
            match remove_directory(directory, &path) {
                Err(Errno::ENOTEMPTY) if self.mount_point.is_some() => {}
                removed => removed.context("remove", &path)?,
            }
        }
        Ok(has_moved)
    }

    /// Moves a directory to the top under an unused name. An earlier pass that failed may have left some names taken.
    fn move_up(&mut self, parent: BorrowedFd<'_>, name: &OsStr) -> nix::Result<()> {
        loop {
            self.moved += 1;
            match renameat(parent, name, self.top, format!("deep-{}", self.moved).as_str()) {
                Err(Errno::ENOTEMPTY | Errno::EEXIST | Errno::ENOTDIR) => {}
                Err(Errno::ENOENT) => return Ok(()),
                moved => return moved,
            }
        }
    }
}

/// Removes the entry, unless it is a directory: that is opened instead.
fn unlink_or_open(parent: BorrowedFd<'_>, path: &Path) -> Result<Option<OwnedFd>, TreeError> {
    let name = path.file_name().unwrap_or_default();
    let opened = match unlinkat(parent, name, UnlinkatFlags::NoRemoveDir) {
        Err(Errno::EISDIR) => open_on_same_mount(parent, name, OFlag::O_DIRECTORY).map(Some),
        unlinked => unlinked.map(|()| None),
    };
    match opened {
        Err(Errno::ENOENT) => Ok(None),
        Err(Errno::EBUSY | Errno::EXDEV) => Err(TreeError::Mounted(path.to_owned())),
        opened => opened.context("remove", path),
    }
}

fn remove_directory(parent: BorrowedFd<'_>, path: &Path) -> nix::Result<()> {
    match unlinkat(parent, path.file_name().unwrap_or_default(), UnlinkatFlags::RemoveDir) {
        Err(Errno::ENOENT) => Ok(()),
        removed => removed,
    }
}
