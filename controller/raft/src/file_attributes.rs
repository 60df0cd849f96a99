//! The chattr(1) attributes of the store's files.

use std::{
    fs::{self, File},
    io,
    os::fd::AsRawFd,
    path::Path,
};

use nix::sys::statfs::{BTRFS_SUPER_MAGIC, fstatfs};
use roster_util::atomic::{self, Durability};

use crate::error::DiskError;

// The request codes are defined with the size of a long, but the argument is an int: ioctl_iflags(2).
nix::ioctl_read_bad!(
    read_attributes,
    nix::request_code_read!(b'f', 1, size_of::<nix::libc::c_long>()),
    nix::libc::c_int
);
nix::ioctl_write_ptr_bad!(
    write_attributes,
    nix::request_code_write!(b'f', 2, size_of::<nix::libc::c_long>()),
    nix::libc::c_int
);

/// Sets the attribute S on sled's directory and its files: ioctl_iflags(2). Returns whether the file system supports
/// it.
pub(super) fn make_synchronous(log: &Path) -> Result<bool, DiskError> {
    let mut paths = vec![log.to_owned()];
    for entry in fs::read_dir(log).map_err(DiskError::failed_to("read", log))? {
        paths.push(entry.map_err(DiskError::failed_to("read", log))?.path());
    }
    for path in paths {
        let file = File::open(&path).map_err(DiskError::failed_to("open", &path))?;
        match add_attribute(&file, FS_SYNC_FL) {
            Ok(()) => {}
            Err(nix::Error::ENOTTY | nix::Error::EOPNOTSUPP) => return Ok(false),
            Err(errno) => return Err(DiskError::failed_to("set the attribute S of", &path)(errno)),
        }
    }
    Ok(true)
}

/// Gives a file on btrfs the attribute C, so that overwriting it needs no free space. Only an empty file can get that
/// attribute, so this replaces the file with a copy, and must be called before it is opened.
pub(super) fn disable_copy_on_write(path: &Path) -> io::Result<()> {
    let mut original = File::open(path)?;
    if fstatfs(&original)?.filesystem_type() != BTRFS_SUPER_MAGIC || attributes(&original)? & FS_NOCOW_FL != 0 {
        return Ok(());
    }
    atomic::write_with(path, 0o600, Durability::PowerCut, |copy| {
        add_attribute(copy, FS_NOCOW_FL)?;
        io::copy(&mut original, copy).map(drop)
    })
}

/// From linux/fs.h.
pub(super) const FS_SYNC_FL: nix::libc::c_int = 0x8;
const FS_NOCOW_FL: nix::libc::c_int = 0x80_0000;

fn add_attribute(file: &File, attribute: nix::libc::c_int) -> nix::Result<()> {
    let before = attributes(file)?;
    let wanted = before | attribute;
    if wanted != before {
        // SAFETY: the descriptor is open, and the kernel only reads the int it is given.
        unsafe { write_attributes(file.as_raw_fd(), &wanted) }?;
    }
    Ok(())
}

pub(super) fn attributes(file: &File) -> nix::Result<nix::libc::c_int> {
    let mut attributes = 0;
    // SAFETY: the descriptor is open, and the kernel writes one int through the pointer, which points to an int.
    unsafe { read_attributes(file.as_raw_fd(), &mut attributes) }?;
    Ok(attributes)
}
