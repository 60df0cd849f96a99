//! Name by name, as the kernel would: each directory is opened without following a link, and links are followed by hand.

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

/// Links on the way to one file, as Linux counts them.
const MAX_LINKS: usize = 40;

/// What is in a tree, found and not yet opened.
#[derive(Debug)]
pub(crate) struct Found {
    parent: Rc<OwnedFd>,
    name: OsString,
}

impl Root {
    /// Of a symbolic link there itself, unless `follow`.
    pub(crate) fn find(&self, path: &Path, follow: bool) -> nix::Result<Found> {
        let (parent, name) = self.walk(path, follow)?;
        Ok(Found { parent: Rc::new(parent), name: name.unwrap_or_else(|| ".".into()) })
    }

    /// A directory to make and to find something in.
    pub(crate) fn directory(&self, path: &Path) -> nix::Result<OwnedFd> {
        // What ends so is no link, and is a directory.
        self.walk(&path.join("."), true).map(|(directory, _)| directory)
    }

    /// A directory to be changed itself.
    pub(crate) fn open_directory(&self, path: &Path) -> nix::Result<OwnedFd> {
        self.directory(path)
    }

    /// The directory that it is in, and its name there; none, if the directory itself is meant.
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

/// The last one first. A slash at the end says, as a dot does, that it is a directory.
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

    /// Where it leads, if it is a symbolic link.
    pub(crate) fn link(&self) -> nix::Result<OsString> {
        readlinkat(&*self.parent, self.name.as_os_str())
    }

    /// To read from.
    pub(crate) fn open(&self, flags: OFlag) -> io::Result<File> {
        let flags = flags | OFlag::O_RDONLY | OFlag::O_CLOEXEC | OFlag::O_NOCTTY | OFlag::O_NOFOLLOW;
        Ok(openat(&*self.parent, self.name.as_os_str(), flags, Mode::empty()).map(File::from)?)
    }

    /// What is in it, if it is a directory: `opened` is what [`Self::open`] made of it.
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
