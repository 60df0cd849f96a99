//! How a layer records deletions: in its directory for overlayfs, and in its archive.
//!
//! In a directory (kernel documentation, filesystems/overlayfs.rst), a whiteout is a character device 0/0, and an
//! opaque directory has the attribute `trusted.overlay.opaque` = `y`. In an archive (OCI image specification, "Image
//! Layer Filesystem Changeset"), both are files with special names.

use std::{ffi::OsStr, fs::File, io, os::fd::OwnedFd};

use nix::sys::stat::{FileStat, Mode, SFlag, makedev, mknodat};
use roster_archive::fd::{file_type, open_dir_at};
use xattr::FileExt;

pub(crate) const OPAQUE: &str = "trusted.overlay.opaque";
pub(crate) const WHITEOUT_PREFIX: &[u8] = b".wh.";
pub(crate) const OPAQUE_MARK: &[u8] = b".wh..wh..opq";

pub fn is_whiteout(stat: &FileStat) -> bool {
    file_type(stat) == SFlag::S_IFCHR && stat.st_rdev == makedev(0, 0)
}

pub(crate) fn make_whiteout(parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
    Ok(mknodat(parent, name, SFlag::S_IFCHR, Mode::empty(), makedev(0, 0))?)
}

pub(crate) fn is_opaque(dir: &File) -> io::Result<bool> {
    Ok(dir.get_xattr(OPAQUE)?.is_some_and(|value| value == b"y"))
}

pub(crate) fn make_opaque(parent: &OwnedFd, name: &OsStr) -> io::Result<()> {
    open_dir_at(parent, name)?.set_xattr(OPAQUE, b"y")
}
