//! The container's root during setup, and safe path resolution beneath it.
//!
//! The image is untrusted: any path may be a symlink, and another container that shares the files may change it at any
//! time. So no path beneath the root is passed to mount(2). Paths are opened with openat2(2), which keeps even absolute
//! symlinks inside the root, and mounts are attached to the file descriptor.
//!
//! Paths below `/proc` or `/sys` are resolved from those mounts, not from the root. So a path below `/proc` is always
//! on the container's procfs, whatever happens to its mount point.

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
    path::{Component, Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::{OFlag, OpenHow, ResolveFlag, openat2},
    sys::stat::{Mode, SFlag, fstat, mkdirat},
};

use crate::{
    error::{StartError, Step},
    sys,
};

/// Maximum number of symlinks followed while creating a missing mount point.
const MAX_LINKS: u32 = 16;

/// The mounted root, before any process has switched to it.
#[derive(Debug)]
pub struct Root {
    pub(super) top: OwnedFd,
    /// The mounts on `/proc` and `/sys`. For the same path, the last one is on top.
    pub(super) kernels_own: Vec<(PathBuf, OwnedFd)>,
    /// Mounts that are made read-only at the end, because later mounts still need mount points in them.
    pub(super) sealed_at_last: Vec<(PathBuf, OwnedFd)>,
}

impl Root {
    pub(super) fn new(top: OwnedFd) -> Self {
        Self { top, kernels_own: Vec::new(), sealed_at_last: Vec::new() }
    }

    /// Opens `path` within this root. Magic links are not followed.
    pub fn open(&self, path: &Path, flags: OFlag) -> io::Result<OwnedFd> {
        Ok(self.resolve(&without_dots(path), flags, ResolveFlag::empty())?)
    }

    /// Opens `path` with `O_PATH`; `None` if it does not exist.
    pub(super) fn existing(&self, path: &Path) -> io::Result<Option<OwnedFd>> {
        match self.resolve(&without_dots(path), OFlag::O_PATH, ResolveFlag::empty()) {
            Ok(target) => Ok(Some(target)),
            Err(Errno::ENOENT | Errno::ENOTDIR) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Opens whatever is at `path`. If it is missing, creates a directory and its parents.
    pub fn directory(&self, path: &Path) -> io::Result<OwnedFd> {
        self.open_or_make(&without_dots(path), true, MAX_LINKS)
    }

    /// Like [`Self::directory`], but creates an empty file.
    pub fn file(&self, path: &Path) -> io::Result<OwnedFd> {
        self.open_or_make(&without_dots(path), false, MAX_LINKS)
    }

    /// Like [`Self::directory`], but no component of the path may be a symlink.
    pub(super) fn ordinary_directory(&self, path: &Path) -> Result<OwnedFd, StartError> {
        let path = without_dots(path);
        let step = || format!("open {}", path.display());
        let open = || self.resolve(&path, OFlag::O_PATH, ResolveFlag::RESOLVE_NO_SYMLINKS);
        let opened = match open() {
            // Open it again after creating it: it must not be a symlink then either.
            Err(Errno::ENOENT) => self.directory(&path).step(step).and_then(|_| open().step(step)),
            Err(Errno::ELOOP) => Err(StartError::impossible(step(), "its path contains a symbolic link of the image")),
            result => result.step(step),
        }?;
        if !is_directory(&opened).step(step)? {
            return Err(StartError::impossible(step(), "it is not a directory"));
        }
        Ok(opened)
    }

    /// Attaches a detached mount onto something opened beneath this root.
    pub fn attach(&self, mount: impl AsFd, target: impl AsFd) -> io::Result<()> {
        if same_file(&target, &self.top)? {
            return Err(io::Error::other("a mount on the container's root would hide the image"));
        }
        sys::attach_mount(mount, target)
    }

    /// `path` must not contain `.` or `..`.
    fn resolve(&self, path: &Path, flags: OFlag, how: ResolveFlag) -> Result<OwnedFd, Errno> {
        let own = self.kernels_own.iter().rev();
        let (from, path) = own
            .filter_map(|(place, mount)| Some((mount, path.strip_prefix(place).ok()?)))
            .next()
            .unwrap_or((&self.top, path));
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        let how = OpenHow::new()
            .flags(flags | OFlag::O_CLOEXEC)
            .resolve(how | ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
        loop {
            match openat2(from, path, how) {
                // A rename on the host raced with a `..` in the path: openat2(2).
                Err(Errno::EAGAIN | Errno::EINTR) => {}
                result => return result,
            }
        }
    }

    /// Creates the missing components: parent directories, and finally a directory or an empty file.
    fn open_or_make(&self, path: &Path, directory: bool, links: u32) -> io::Result<OwnedFd> {
        match self.resolve(path, OFlag::O_PATH, ResolveFlag::empty()) {
            Err(Errno::ENOENT) => {}
            result => return Ok(result?),
        }
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(Errno::ENOENT.into());
        };
        let parent_fd = self.open_or_make(parent, true, links)?;
        let made = if directory {
            mkdirat(&parent_fd, name, Mode::from_bits_truncate(0o755))
        } else {
            let flags = OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_WRONLY | OFlag::O_CLOEXEC;
            nix::fcntl::openat(&parent_fd, name, flags, Mode::from_bits_truncate(0o644)).map(drop)
        };
        match made {
            Ok(()) => Ok(self.resolve(path, OFlag::O_PATH, ResolveFlag::empty())?),
            // A dangling symlink: create its target.
            Err(Errno::EEXIST) if links > 0 => {
                let link = match nix::fcntl::readlinkat(&parent_fd, name) {
                    // Not a symlink: another process created it first.
                    Err(Errno::EINVAL) => return Ok(self.resolve(path, OFlag::O_PATH, ResolveFlag::empty())?),
                    link => link?,
                };
                self.open_or_make(&without_dots(&parent.join(link)), directory, links - 1)
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Makes a path from the spec absolute, and resolves `.` and `..` lexically, as a shell would.
pub(super) fn without_dots(path: &Path) -> PathBuf {
    let mut plain = PathBuf::from("/");
    for component in path.components() {
        match component {
            Component::Normal(name) => plain.push(name),
            Component::ParentDir => {
                plain.pop();
            }
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    plain
}

fn same_file(a: impl AsFd, b: impl AsFd) -> io::Result<bool> {
    let (a, b) = (fstat(a)?, fstat(b)?);
    Ok((a.st_dev, a.st_ino) == (b.st_dev, b.st_ino))
}

pub(super) fn file_type(fd: impl AsFd) -> io::Result<SFlag> {
    Ok(SFlag::from_bits_truncate(fstat(fd)?.st_mode) & SFlag::S_IFMT)
}

pub(super) fn is_directory(fd: impl AsFd) -> io::Result<bool> {
    Ok(file_type(fd)? == SFlag::S_IFDIR)
}
