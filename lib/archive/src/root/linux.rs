//! By openat2(2), which resolves a whole path at once, and descriptors that name a file without opening it (O_PATH).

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

/// How often the kernel may say that the tree changed while it looked.
const TRIES: usize = 128;

/// What is in a tree, found and not yet opened: the very same, whatever has its name by now.
#[derive(Debug)]
pub(crate) struct Found(OwnedFd);

impl Root {
    /// Of a symbolic link there itself, unless `follow`.
    pub(crate) fn find(&self, path: &Path, follow: bool) -> nix::Result<Found> {
        let mut flags = OFlag::O_PATH;
        flags.set(OFlag::O_NOFOLLOW, !follow);
        self.open(path, flags).map(Found)
    }

    /// A directory to make and to find something in.
    pub(crate) fn directory(&self, path: &Path) -> nix::Result<OwnedFd> {
        self.open(path, OFlag::O_PATH | OFlag::O_DIRECTORY)
    }

    /// A directory to be changed itself.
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
    /// In a directory, by its name there; never what a link leads to.
    pub(crate) fn below(parent: &OwnedFd, name: &OsStr) -> nix::Result<Self> {
        openat(parent, name, OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty()).map(Self)
    }

    pub(crate) fn stat(&self) -> nix::Result<FileStat> {
        fstat(&self.0)
    }

    /// Where it leads, if it is a symbolic link.
    pub(crate) fn link(&self) -> nix::Result<OsString> {
        readlinkat(&self.0, "")
    }

    /// To read from.
    pub(crate) fn open(&self, flags: OFlag) -> io::Result<File> {
        let flags = flags | OFlag::O_RDONLY | OFlag::O_CLOEXEC | OFlag::O_NOCTTY;
        Ok(nix::fcntl::open(self.path().as_str(), flags, Mode::empty()).map(File::from)?)
    }

    /// What is in it, if it is a directory: `_opened` is what [`Self::open`] made of it.
    pub(crate) fn inside(&self, _opened: &File) -> io::Result<Inside<'_>> {
        Ok(Inside(&self.0))
    }

    /// By which the kernel knows it, for calls that take no such descriptor.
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
