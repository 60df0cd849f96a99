//! Path resolution component by component: each directory is opened with `O_NOFOLLOW`, and symlinks are resolved here.

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::Path,
};

use nix::{
    errno::Errno,
    fcntl::{AtFlags, OFlag, openat, readlinkat},
    sys::stat::{FileStat, Mode, SFlag, fstatat},
};

use super::{Confinement, Root};
use crate::{
    fd::{file_type, is_dir},
    read::Entry,
};

/// The maximum number of symlinks in one path, as on Linux.
const MAX_LINKS: usize = 40;

/// A file that was found but not opened yet.
#[derive(Debug)]
pub(crate) struct Handle {
    parent: OwnedFd,
    name: OsString,
}

impl Root {
    /// A final symlink is not followed unless `follow` is set.
    pub(crate) fn handle(&self, path: &Path, follow: bool) -> nix::Result<Handle> {
        let (parent, name) = self.walk(path, follow)?;
        Ok(Handle { parent, name: name.unwrap_or_else(|| ".".into()) })
    }

    /// Opens a directory for creating and looking up entries.
    pub fn directory(&self, path: &Path) -> nix::Result<OwnedFd> {
        // A path that ends in `.` must resolve to a directory.
        self.walk(&path.join("."), true).map(|(directory, _)| directory)
    }

    /// Opens a directory for reading and changing its own metadata.
    pub fn open_directory(&self, path: &Path) -> nix::Result<File> {
        self.directory(path).map(File::from)
    }

    /// Returns the parent directory and the final name; no name if the path refers to that directory itself.
    fn walk(&self, path: &Path, follow: bool) -> nix::Result<(OwnedFd, Option<OsString>)> {
        let (bytes, follows) = (path.as_os_str().as_bytes(), self.confinement == Confinement::InRoot);
        if bytes.starts_with(b"/") && !follows {
            return Err(Errno::EXDEV);
        }
        let mut left = parts(bytes);
        let mut within: Vec<OwnedFd> = Vec::new();
        let mut links = 0;
        while let Some(name) = left.pop() {
            let here = within.last().unwrap_or(&self.fd);
            match name.as_bytes() {
                b"." => continue,
                b".." => {
                    if within.pop().is_none() && !follows {
                        return Err(Errno::EXDEV);
                    }
                    continue;
                }
                _ => {}
            }
            let stat = fstatat(here, name.as_os_str(), AtFlags::AT_SYMLINK_NOFOLLOW)?;
            let is_last = left.is_empty();
            if file_type(&stat) == SFlag::S_IFLNK && (follow || !is_last) {
                links += 1;
                if !follows || links > MAX_LINKS {
                    return Err(Errno::ELOOP);
                }
                let target = readlinkat(here, name.as_os_str())?;
                if target.as_bytes().starts_with(b"/") {
                    within.clear();
                }
                left.extend(parts(target.as_bytes()));
            } else if is_last {
                let parent = within.pop().map_or_else(|| self.fd.try_clone(), Ok);
                return Ok((parent.map_err(|_| Errno::EMFILE)?, Some(name)));
            } else if is_dir(&stat) {
                let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
                let below = openat(here, name.as_os_str(), flags, Mode::empty())?;
                within.push(below);
            } else {
                return Err(Errno::ENOTDIR);
            }
        }
        let directory = within.pop().map_or_else(|| self.fd.try_clone(), Ok);
        Ok((directory.map_err(|_| Errno::EMFILE)?, None))
    }
}

/// The path's components in reverse order. A trailing slash becomes `.`, which requires a directory.
fn parts(path: &[u8]) -> Vec<OsString> {
    let mut parts: Vec<_> = path
        .split(|byte| *byte == b'/')
        .map(|part| OsStr::from_bytes(if part.is_empty() { b"." } else { part }).to_owned())
        .collect();
    parts.reverse();
    parts
}

impl Handle {
    pub(crate) fn stat(&self) -> nix::Result<FileStat> {
        fstatat(&self.parent, self.name.as_os_str(), AtFlags::AT_SYMLINK_NOFOLLOW)
    }

    /// The target, if this is a symlink.
    pub(crate) fn link(&self) -> nix::Result<OsString> {
        readlinkat(&self.parent, self.name.as_os_str())
    }

    /// Opens the file for reading.
    pub(crate) fn open(&self, flags: OFlag) -> nix::Result<File> {
        let flags = flags | OFlag::O_RDONLY | OFlag::O_CLOEXEC | OFlag::O_NOCTTY | OFlag::O_NOFOLLOW;
        openat(&self.parent, self.name.as_os_str(), flags, Mode::empty()).map(File::from)
    }

    /// An entry of this directory. A symlink is not followed.
    pub(crate) fn child(&self, name: &OsStr) -> nix::Result<Self> {
        Ok(Self { parent: self.open(OFlag::O_DIRECTORY)?.into(), name: name.to_owned() })
    }

    pub(crate) fn xattrs(&self, _wanted: impl Fn(&OsStr) -> bool) -> io::Result<Vec<(OsString, Vec<u8>)>> {
        Err(io::Error::other("extended attributes are copied on Linux only"))
    }
}

/// Only containers have mounts that are not visible to this process.
pub fn is_mount_point(_parent: impl AsFd, _name: &OsStr) -> nix::Result<bool> {
    Ok(false)
}

pub(crate) fn open_on_same_mount(parent: impl AsFd, name: &OsStr, flags: OFlag) -> nix::Result<OwnedFd> {
    openat(parent, name, flags | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty())
}

/// Not every system has mknodat.
pub(crate) fn create_special(_parent: impl AsFd, _name: &OsStr, _entry: &Entry) -> io::Result<()> {
    Err(io::Error::other("named pipes are copied on Linux only"))
}

/// Only symlinks get here, and their modes do not matter.
pub(crate) fn complete_special<X>(_parent: impl AsFd, _name: &OsStr, _mode: u32, _xattrs: X) -> io::Result<()> {
    Ok(())
}
