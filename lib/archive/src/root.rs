//! A root directory that path resolution cannot escape.

use std::{fs::File, io, os::fd::OwnedFd, path::Path};

#[cfg(all(target_os = "linux", not(feature = "portable")))]
#[path = "root/linux.rs"]
pub(crate) mod platform;
/// The implementation for rctl on systems without openat2(2).
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
#[path = "root/portable.rs"]
pub(crate) mod platform;

#[derive(Debug)]
pub struct Root {
    fd: OwnedFd,
    confinement: Confinement,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Confinement {
    /// Symlinks are followed, as if the root were `/`.
    InRoot,
    /// A path through a symlink fails.
    NoSymlinks,
    /// On Linux, a path through a mount point fails too.
    OneMount,
}

impl Root {
    /// Treats the directory as `/`, for a file system whose symlinks are relative to it.
    pub fn whole(directory: impl Into<OwnedFd>) -> Self {
        Self { fd: directory.into(), confinement: Confinement::InRoot }
    }

    /// Follows no symlinks, for content from an untrusted source that could have created them.
    pub fn strict(directory: impl Into<OwnedFd>) -> Self {
        Self { fd: directory.into(), confinement: Confinement::NoSymlinks }
    }

    /// Follows no symlinks and enters no mounts, for the directory of an image's or a container's layer.
    pub fn layer(path: &Path) -> io::Result<Self> {
        Ok(Self { fd: File::open(path)?.into(), confinement: Confinement::OneMount })
    }
}
