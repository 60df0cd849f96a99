//! Creates files beneath one directory from untrusted paths.
//!
//! Guarantees: no path escapes the root. A path is normalized here ([`EntryPath`]: plain names, relative to the root),
//! its parent is opened by openat2(2) with `RESOLVE_BENEATH` and without following symlinks, and the last component is
//! created or removed relative to that parent by syscalls that do not follow symlinks either.
//!
//! Overlayfs' own notation (kernel documentation, filesystems/overlayfs.rst): a whiteout is a character device 0/0, an
//! opaque directory has the attribute `trusted.overlay.opaque` = `y`.

use std::{
    ffi::OsStr,
    fs::File,
    io,
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::{AtFlags, OFlag, OpenHow, ResolveFlag, open, openat2},
    sys::stat::{FileStat, Mode, SFlag, fstat, fstatat, makedev, mkdirat, mknodat},
    unistd::{UnlinkatFlags, unlinkat},
};
use roster_archive::read::printable;
use xattr::FileExt;

use super::{error::ImageError, limits::Limits};

pub(crate) const OPAQUE: &str = "trusted.overlay.opaque";

/// A path from an archive: at least one plain name, none of them `.` or `..`. The root itself is [`None`].
///
/// Image builders write `bin/sh`, `./bin/sh` and `/bin/sh` interchangeably: all are relative to the root. A `..`
/// cancels the preceding name, and is rejected if it would go above the root.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EntryPath {
    path: PathBuf,
}

impl EntryPath {
    /// Returns `Ok(None)` for the root. The error describes what is wrong with the path.
    pub(super) fn parse(bytes: &[u8], limits: &Limits) -> Result<Option<Self>, String> {
        let wrong = |what: &str| Err(format!("the path {} {what}", printable(bytes)));
        if bytes.is_empty() {
            return wrong("is empty");
        }
        if bytes.contains(&0) {
            return wrong("contains a zero byte");
        }
        if bytes.len() > limits.path_bytes {
            return wrong("is too long");
        }
        let mut path = PathBuf::new();
        let mut depth = 0;
        for name in bytes.split(|&b| b == b'/') {
            match name {
                b"" | b"." => {}
                b".." if depth == 0 => return wrong("leads out of its directory by '..'"),
                b".." => {
                    path.pop();
                    depth -= 1;
                }
                name if name.len() > limits.name_bytes => return wrong("has a name that is too long"),
                name => {
                    path.push(OsStr::from_bytes(name));
                    depth += 1;
                }
            }
        }
        match depth {
            0 => Ok(None),
            depth if depth > limits.path_depth => wrong("is nested too deep"),
            _ => Ok(Some(Self { path })),
        }
    }

    /// Returns this file name under `parent`, which must consist of plain names only.
    pub(super) fn moved_to(&self, parent: &Path) -> Self {
        Self { path: parent.join(self.name()) }
    }

    pub(super) fn as_path(&self) -> &Path {
        &self.path
    }

    pub(super) fn name(&self) -> &OsStr {
        self.path.file_name().unwrap_or_default()
    }

    pub(super) fn parent(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new(""))
    }
}

/// A directory that paths resolved beneath it cannot escape.
#[derive(Debug)]
pub struct Root {
    fd: OwnedFd,
    path: PathBuf,
}

impl Root {
    pub fn open(path: &Path) -> Result<Self, ImageError> {
        let fd = open(path, OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())
            .map_err(|errno| ImageError::io("open", path, errno))?;
        Ok(Self { fd, path: path.to_owned() })
    }

    /// Opens a directory for access to its attributes.
    pub fn dir(&self, path: &Path) -> nix::Result<File> {
        self.resolve(path, OFlag::O_RDONLY | OFlag::O_DIRECTORY).map(File::from)
    }

    /// Opens a directory with `O_PATH`, for use with the `*at` syscalls.
    pub fn at(&self, path: &Path) -> nix::Result<OwnedFd> {
        self.resolve(path, OFlag::O_PATH | OFlag::O_DIRECTORY)
    }

    fn resolve(&self, path: &Path, flags: OFlag) -> nix::Result<OwnedFd> {
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        let how = OpenHow::new().flags(flags | OFlag::O_CLOEXEC).resolve(
            ResolveFlag::RESOLVE_BENEATH
                | ResolveFlag::RESOLVE_NO_SYMLINKS
                | ResolveFlag::RESOLVE_NO_MAGICLINKS
                | ResolveFlag::RESOLVE_NO_XDEV,
        );
        openat2(&self.fd, path, how)
    }

    /// Builds an I/O error, which blames the host rather than the archive.
    pub(super) fn error(&self, action: &'static str, path: &Path, errno: Errno) -> ImageError {
        ImageError::io(action, &self.path.join(path), errno)
    }
}

pub fn stat_at(dir: &OwnedFd, name: &OsStr) -> nix::Result<Option<FileStat>> {
    match fstatat(dir, name, AtFlags::AT_SYMLINK_NOFOLLOW) {
        Ok(stat) => Ok(Some(stat)),
        Err(Errno::ENOENT) => Ok(None),
        Err(errno) => Err(errno),
    }
}

pub fn file_type(stat: &FileStat) -> SFlag {
    SFlag::from_bits_truncate(stat.st_mode & SFlag::S_IFMT.bits())
}

pub fn is_dir(stat: &FileStat) -> bool {
    file_type(stat) == SFlag::S_IFDIR
}

pub fn is_whiteout(stat: &FileStat) -> bool {
    file_type(stat) == SFlag::S_IFCHR && stat.st_rdev == makedev(0, 0)
}

pub(super) fn is_symlink(stat: &FileStat) -> bool {
    file_type(stat) == SFlag::S_IFLNK
}

pub(super) fn make_whiteout(dir: &OwnedFd, name: &OsStr) -> nix::Result<()> {
    mknodat(dir, name, SFlag::S_IFCHR, Mode::empty(), makedev(0, 0))
}

pub(super) fn make_opaque(dir: &File) -> io::Result<()> {
    dir.set_xattr(OPAQUE, b"y")
}

pub(crate) fn is_opaque(dir: &File) -> io::Result<bool> {
    Ok(dir.get_xattr(OPAQUE)?.is_some_and(|value| value == b"y"))
}

/// Removes the entry, recursively if it is a directory.
pub(super) fn remove_at(dir: &OwnedFd, name: &OsStr, stat: &FileStat) -> io::Result<()> {
    if !is_dir(stat) {
        return Ok(unlinkat(dir, name, UnlinkatFlags::NoRemoveDir)?);
    }
    // Go through the open descriptor so that no other path is resolved. `remove_dir_all` does not follow symlinks.
    let path = Path::new("/proc/self/fd").join(dir.as_raw_fd().to_string()).join(name);
    std::fs::remove_dir_all(path)
}

/// Creates a directory of mode 0700 in `dir` unless one exists. If it replaces a whiteout it is made opaque, so that
/// the lower files stay hidden. Any other non-directory gives `Err(EEXIST)`.
pub(super) fn make_dir(dir: &OwnedFd, name: &OsStr) -> io::Result<Made> {
    let mut opaque = false;
    match stat_at(dir, name)? {
        Some(stat) if is_dir(&stat) => return Ok(Made::WasThere),
        Some(stat) if is_whiteout(&stat) => {
            remove_at(dir, name, &stat)?;
            opaque = true;
        }
        Some(_) => return Err(Errno::EEXIST.into()),
        None => {}
    }
    mkdirat(dir, name, Mode::S_IRWXU)?;
    if opaque {
        make_opaque(&open_dir_at(dir, name)?)?;
    }
    Ok(Made::New)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Made {
    New,
    WasThere,
}

pub fn open_dir_at(dir: &OwnedFd, name: &OsStr) -> nix::Result<File> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    nix::fcntl::openat(dir, name, flags, Mode::empty()).map(File::from)
}

pub(super) fn stat(file: &impl AsFd) -> nix::Result<FileStat> {
    fstat(file)
}
