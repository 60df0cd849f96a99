//! A root directory that path resolution cannot escape.

use std::os::fd::OwnedFd;

use nix::{
    libc,
    sys::stat::{FileStat, SFlag},
};

#[cfg(all(target_os = "linux", not(feature = "portable")))]
#[path = "root/linux.rs"]
mod found;
/// The implementation for rctl on systems without openat2(2).
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
#[path = "root/portable.rs"]
mod found;

pub(crate) use self::found::Found;

#[derive(Debug)]
pub struct Root {
    fd: OwnedFd,
    /// Whether symlinks are followed, as if the root were `/`. Otherwise a path through a symlink fails.
    follows: bool,
}

impl Root {
    /// Treats the directory as `/`, for a file system whose symlinks are relative to it.
    pub fn whole(directory: impl Into<OwnedFd>) -> Self {
        Self { fd: directory.into(), follows: true }
    }

    /// Follows no symlinks, for content from an untrusted source that could have created them.
    pub fn strict(directory: impl Into<OwnedFd>) -> Self {
        Self { fd: directory.into(), follows: false }
    }
}

pub(crate) fn kind(stat: &FileStat) -> SFlag {
    SFlag::from_bits_truncate(stat.st_mode & SFlag::S_IFMT.bits())
}

pub(crate) fn is_dir(stat: &FileStat) -> bool {
    kind(stat) == SFlag::S_IFDIR
}

/// The permission bits with setuid, setgid and sticky. The width of `mode_t` differs between systems.
pub(crate) fn permissions(stat: &FileStat) -> u32 {
    const ALL: libc::mode_t = 0o7777;
    #[allow(clippy::useless_conversion)]
    u32::from(stat.st_mode & ALL)
}
