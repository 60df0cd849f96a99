//! Path resolution component by component: each directory is opened with `O_NOFOLLOW`, and symlinks are resolved here.

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    io,
    os::{fd::OwnedFd, unix::ffi::OsStrExt},
    path::Path,
    rc::Rc,
};

use nix::{
    errno::Errno,
    fcntl::{AtFlags, OFlag, openat, readlinkat},
    sys::stat::{FileStat, Mode, SFlag, fstatat},
};

use super::{Root, is_dir, kind};

/// The maximum number of symlinks in one path, as on Linux.
const MAX_LINKS: usize = 40;

/// A file that was found but not opened yet.
#[derive(Debug)]
pub(crate) struct Found {
    parent: Rc<OwnedFd>,
    name: OsString,
}

impl Root {
    /// Finds `path`. A final symlink is not followed unless `follow` is set.
    pub(crate) fn find(&self, path: &Path, follow: bool) -> nix::Result<Found> {
        let (parent, name) = self.walk(path, follow)?;
        Ok(Found { parent: Rc::new(parent), name: name.unwrap_or_else(|| ".".into()) })
    }

    /// Opens a directory for creating and looking up entries.
    pub(crate) fn directory(&self, path: &Path) -> nix::Result<OwnedFd> {
        // A path that ends in `.` must resolve to a directory.
        self.walk(&path.join("."), true).map(|(directory, _)| directory)
    }

    /// Opens a directory for changing its own metadata.
    pub(crate) fn open_directory(&self, path: &Path) -> nix::Result<OwnedFd> {
        self.directory(path)
    }

    /// Returns the parent directory and the final name; no name if the path refers to that directory itself.
    fn walk(&self, path: &Path, follow: bool) -> nix::Result<(OwnedFd, Option<OsString>)> {
        let bytes = path.as_os_str().as_bytes();
        if bytes.starts_with(b"/") && !self.follows {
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
                    if within.pop().is_none() && !self.follows {
                        return Err(Errno::EXDEV);
                    }
                    continue;
                }
                _ => {}
            }
            let stat = fstatat(here, name.as_os_str(), AtFlags::AT_SYMLINK_NOFOLLOW)?;
            let is_last = left.is_empty();
            if kind(&stat) == SFlag::S_IFLNK && (follow || !is_last) {
                links += 1;
                if !self.follows || links > MAX_LINKS {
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

impl Found {
    pub(crate) fn stat(&self) -> nix::Result<FileStat> {
        fstatat(&*self.parent, self.name.as_os_str(), AtFlags::AT_SYMLINK_NOFOLLOW)
    }

    /// The target, if this is a symlink.
    pub(crate) fn link(&self) -> nix::Result<OsString> {
        readlinkat(&*self.parent, self.name.as_os_str())
    }

    /// Opens the file for reading.
    pub(crate) fn open(&self, flags: OFlag) -> io::Result<File> {
        let flags = flags | OFlag::O_RDONLY | OFlag::O_CLOEXEC | OFlag::O_NOCTTY | OFlag::O_NOFOLLOW;
        Ok(openat(&*self.parent, self.name.as_os_str(), flags, Mode::empty()).map(File::from)?)
    }

    /// Access to this directory's entries. `opened` is the result of [`Self::open`].
    pub(crate) fn inside(&self, opened: &File) -> io::Result<Inside> {
        Ok(Inside(Rc::new(opened.try_clone()?.into())))
    }
}

pub(crate) struct Inside(Rc<OwnedFd>);

impl Inside {
    pub(crate) fn find(&self, name: &OsStr) -> nix::Result<Found> {
        let found = Found { parent: self.0.clone(), name: name.to_owned() };
        found.stat().map(|_| found)
    }
}
