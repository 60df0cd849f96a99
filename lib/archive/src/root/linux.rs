//! Path resolution with openat2(2), which resolves a whole path at once, and `O_PATH` file descriptors.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File, Permissions},
    io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::{ffi::OsStrExt, fs::PermissionsExt},
    },
    path::Path,
};

use nix::{
    errno::Errno,
    fcntl::{OFlag, OpenHow, ResolveFlag, openat, openat2, readlinkat},
    libc,
    sys::stat::{FileStat, Mode, SFlag, fstat, makedev, mknodat},
};
use tar::EntryType;

use super::{Confinement, Root};
use crate::{
    fd::{file_type, proc_path},
    links,
    read::Entry,
};

/// Maximum attempts when the kernel reports that the tree changed during resolution.
const TRIES: usize = 128;
const PATH_MAX: usize = libc::PATH_MAX as usize;

/// An `O_PATH` handle to a file. It refers to the same inode even if the name is replaced.
#[derive(Debug)]
pub(crate) struct Handle(pub(crate) File);

impl Root {
    /// A final symlink is not followed unless `follow` is set.
    pub(crate) fn handle(&self, path: &Path, follow: bool) -> nix::Result<Handle> {
        let mut flags = OFlag::O_PATH;
        flags.set(OFlag::O_NOFOLLOW, !follow);
        self.open(path, flags).map(|file| Handle(file.into()))
    }

    /// Opens a directory for creating and looking up entries.
    pub fn directory(&self, path: &Path) -> nix::Result<OwnedFd> {
        self.open(path, OFlag::O_PATH | OFlag::O_DIRECTORY)
    }

    /// Opens a directory for reading and changing its own metadata.
    pub fn open_directory(&self, path: &Path) -> nix::Result<File> {
        self.open(path, OFlag::O_RDONLY | OFlag::O_DIRECTORY).map(File::from)
    }

    fn open(&self, path: &Path, flags: OFlag) -> nix::Result<OwnedFd> {
        let open = || match self.confinement {
            Confinement::InRoot => links::open(&self.fd, path, flags),
            Confinement::NoSymlinks => open_beneath(&self.fd, path, flags, ResolveFlag::empty()),
            Confinement::OneMount => open_beneath(&self.fd, path, flags, ResolveFlag::RESOLVE_NO_XDEV),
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

/// Opens a path below the directory without following any symlink, and with the further restrictions of `resolve`.
/// Takes several steps if necessary, because trees can be deeper than `PATH_MAX`.
pub fn open_beneath(directory: impl AsFd, path: &Path, flags: OFlag, resolve: ResolveFlag) -> nix::Result<OwnedFd> {
    let resolve = resolve | ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS;
    let step = |parent: Option<OwnedFd>, path: &[u8], flags: OFlag| {
        let parent = parent.as_ref().map_or(directory.as_fd(), AsFd::as_fd);
        let how = OpenHow::new().flags(flags | OFlag::O_CLOEXEC).resolve(resolve);
        openat2(parent, if path.is_empty() { &b"."[..] } else { path }, how)
    };
    let (mut parent, mut rest) = (None, path.as_os_str().as_bytes());
    while let Some(slash) = rest.get(..PATH_MAX).and_then(|head| head.iter().rposition(|byte| *byte == b'/')) {
        parent = Some(step(parent, &rest[..slash], OFlag::O_PATH | OFlag::O_DIRECTORY)?);
        rest = &rest[slash + 1..];
    }
    step(parent, rest, flags)
}

/// Opens an entry of the directory. Fails with EXDEV if it is a mount point.
pub(crate) fn open_on_same_mount(parent: impl AsFd, name: &OsStr, flags: OFlag) -> nix::Result<OwnedFd> {
    open_beneath(parent, Path::new(name), flags | OFlag::O_NOFOLLOW, ResolveFlag::RESOLVE_NO_XDEV)
}

/// Also detects a bind mount from the same file system, which has its parent's device number.
pub fn is_mount_point(parent: impl AsFd, name: &OsStr) -> nix::Result<bool> {
    match open_on_same_mount(parent, name, OFlag::O_PATH) {
        Err(Errno::EXDEV) => Ok(true),
        opened => opened.map(|_| false),
    }
}

/// Creates a named pipe or a device.
pub(crate) fn create_special(parent: impl AsFd, name: &OsStr, entry: &Entry) -> io::Result<()> {
    let kind = match entry.kind {
        EntryType::Char => SFlag::S_IFCHR,
        EntryType::Block => SFlag::S_IFBLK,
        _ => SFlag::S_IFIFO,
    };
    Ok(mknodat(parent, name, kind, Mode::S_IRUSR, makedev(entry.device.0.into(), entry.device.1.into()))?)
}

/// Sets the extended attributes and the mode of a symlink, named pipe or device. Uses a handle, because the name could
/// be a symlink to anywhere by now.
pub(crate) fn complete_special(
    parent: impl AsFd,
    name: &OsStr,
    mode: u32,
    mut xattrs: impl Iterator<Item = (OsString, impl AsRef<[u8]>)>,
) -> io::Result<()> {
    let handle = Handle::below(parent, name)?;
    xattrs.try_for_each(|(name, value)| xattr::set_deref(proc_path(&handle.0), name, value.as_ref()))?;
    match file_type(&handle.stat()?) {
        SFlag::S_IFIFO | SFlag::S_IFCHR | SFlag::S_IFBLK => {
            fs::set_permissions(proc_path(&handle.0), Permissions::from_mode(mode))
        }
        _ => Ok(()),
    }
}

impl Handle {
    pub(crate) fn below(parent: impl AsFd, name: &OsStr) -> nix::Result<Self> {
        let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        openat(parent, name, flags, Mode::empty()).map(|file| Self(file.into()))
    }

    /// An entry of this directory. A symlink is not followed.
    pub(crate) fn child(&self, name: &OsStr) -> nix::Result<Self> {
        Self::below(&self.0, name)
    }

    pub(crate) fn stat(&self) -> nix::Result<FileStat> {
        fstat(&self.0)
    }

    /// The target, if this is a symlink.
    pub(crate) fn link(&self) -> nix::Result<OsString> {
        readlinkat(&self.0, "")
    }

    /// Opens the file for reading.
    pub(crate) fn open(&self, flags: OFlag) -> nix::Result<File> {
        let flags = flags | OFlag::O_RDONLY | OFlag::O_CLOEXEC | OFlag::O_NOCTTY;
        nix::fcntl::open(&proc_path(&self.0), flags, Mode::empty()).map(File::from)
    }

    /// The names and values of the extended attributes whose names are `wanted`, in the file system's order.
    pub(crate) fn xattrs(&self, wanted: impl Fn(&OsStr) -> bool) -> io::Result<Vec<(OsString, Vec<u8>)>> {
        let (path, mut found) = (proc_path(&self.0), Vec::new());
        let names = match xattr::list_deref(&path) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(found),
            names => names?,
        };
        for name in names.filter(|name| wanted(name)) {
            // It may have been removed since it was listed.
            found.extend(xattr::get_deref(&path, &name)?.map(|value| (name, value)));
        }
        Ok(found)
    }
}
