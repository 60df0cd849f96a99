//! A directory that nothing below reaches out of.

use std::os::fd::OwnedFd;

use nix::{
    libc,
    sys::stat::{FileStat, SFlag},
};

#[cfg(all(target_os = "linux", not(feature = "portable")))]
#[path = "root/linux.rs"]
mod found;
/// What rctl needs on other systems, where nothing like openat2(2) does the work.
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
#[path = "root/portable.rs"]
mod found;

pub(crate) use self::found::Found;

#[derive(Debug)]
pub struct Root {
    fd: OwnedFd,
    /// Symbolic links are followed, as if the root were `/`; else a path that needs one leads nowhere.
    follows: bool,
}

impl Root {
    /// As if it were `/`: for a file system whose links are meant within it.
    pub fn whole(directory: impl Into<OwnedFd>) -> Self {
        Self { fd: directory.into(), follows: true }
    }

    /// Without any link below it: for what comes from somebody who could have made them.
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

/// With setuid, setgid and sticky. How wide the kernel's type is differs between systems.
pub(crate) fn permissions(stat: &FileStat) -> u32 {
    const ALL: libc::mode_t = 0o7777;
    #[allow(clippy::useless_conversion)]
    u32::from(stat.st_mode & ALL)
}
