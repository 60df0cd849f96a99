//! Path resolution with openat2(2), which resolves a whole path at once, and `O_PATH` file descriptors.

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    io,
    os::fd::{AsRawFd, OwnedFd},
    path::Path,
};

use nix::{
    errno::Errno,
    fcntl::{OFlag, OpenHow, ResolveFlag, openat, openat2, readlinkat},
    sys::stat::{FileStat, Mode, fstat},
};

use super::Root;
use crate::links;

/// Maximum attempts when the kernel reports that the tree changed during resolution.
const TRIES: usize = 128;

/// An `O_PATH` handle to a file. It refers to the same inode even if the name is replaced.
#[derive(Debug)]
pub(crate) struct Found(OwnedFd);

impl Root {
    /// Finds `path`. A final symlink is not followed unless `follow` is set.
    pub(crate) fn find(&self, path: &Path, follow: bool) -> nix::Result<Found> {
        let mut flags = OFlag::O_PATH;
        flags.set(OFlag::O_NOFOLLOW, !follow);
        self.open(path, flags).map(Found)
    }

    /// Opens a directory for creating and looking up entries.
    pub(crate) fn directory(&self, path: &Path) -> nix::Result<OwnedFd> {
        self.open(path, OFlag::O_PATH | OFlag::O_DIRECTORY)
    }

    /// Opens a directory for changing its own metadata.
    pub(crate) fn open_directory(&self, path: &Path) -> nix::Result<OwnedFd> {
        self.open(path, OFlag::O_RDONLY | OFlag::O_DIRECTORY)
    }

    fn open(&self, path: &Path, flags: OFlag) -> nix::Result<OwnedFd> {
        let open = || {
            if self.follows {
                return links::open(&self.fd, path, flags);
            }
            let resolve =
                ResolveFlag::RESOLVE_NO_MAGICLINKS | ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS;
            openat2(
                &self.fd,
                &Path::new(".").join(path),
                OpenHow::new().flags(flags | OFlag::O_CLOEXEC).resolve(resolve),
            )
        };
        for _ in 1..TRIES {
            match open() {
                Err(Errno::EAGAIN | Errno::EINTR) => {}
                opened => return opened,
            }
        }
        open()
    }
}

impl Found {
    /// Finds an entry of a directory by name, without following a symlink.
    pub(crate) fn below(parent: &OwnedFd, name: &OsStr) -> nix::Result<Self> {
        openat(parent, name, OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty()).map(Self)
    }

    pub(crate) fn stat(&self) -> nix::Result<FileStat> {
        fstat(&self.0)
    }

    /// The target, if this is a symlink.
    pub(crate) fn link(&self) -> nix::Result<OsString> {
        readlinkat(&self.0, "")
    }

    /// Opens the file for reading.
    pub(crate) fn open(&self, flags: OFlag) -> io::Result<File> {
        let flags = flags | OFlag::O_RDONLY | OFlag::O_CLOEXEC | OFlag::O_NOCTTY;
        Ok(nix::fcntl::open(self.path().as_str(), flags, Mode::empty()).map(File::from)?)
    }

    /// Access to this directory's entries. `_opened` is the result of [`Self::open`].
    pub(crate) fn inside(&self, _opened: &File) -> io::Result<Inside<'_>> {
        Ok(Inside(&self.0))
    }

    /// The `/proc/self/fd` path, for syscalls that do not accept an `O_PATH` descriptor.
    pub(crate) fn path(&self) -> String {
        format!("/proc/self/fd/{}", self.0.as_raw_fd())
    }
}

pub(crate) struct Inside<'a>(&'a OwnedFd);

impl Inside<'_> {
    pub(crate) fn find(&self, name: &OsStr) -> nix::Result<Found> {
        Found::below(self.0, name)
    }
}
