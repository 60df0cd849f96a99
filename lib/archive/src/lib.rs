//! Tar archives for copying files and directories between machines and containers.
//!
//! [`pack()`] archives a path, [`unpack()`] extracts an archive, [`read`] parses archives in bounded memory.
//!
//! Guarantees: nothing outside a [`Root`] is read or created, whatever the archive contains and even if the tree
//! changes concurrently. Paths are resolved as if the root were `/`, or without following any symlink (on Linux with
//! openat2(2), as containers require; elsewhere, where only rctl copies, component by component). Existing files are
//! replaced, never written to. Only regular files are opened. Deliberately absent from copies: devices and sockets,
//! holes, extended attributes, and preserving hard links when packing. For volumes, the Linux-only module `exact`
//! preserves all of these except sockets.

#[cfg(target_os = "linux")]
pub mod exact;
#[cfg(target_os = "linux")]
pub mod links;
pub mod pack;
pub mod read;
mod root;
pub mod unpack;

#[cfg(test)]
mod tests;

use std::{io, path::PathBuf};

pub use self::{
    pack::{LeftOut, pack},
    root::Root,
    unpack::{Target, unpack},
};

/// Maximum directory nesting depth.
const MAX_DEPTH: usize = 256;

#[derive(Debug, thiserror::Error)]
pub enum TreeError {
    #[error("there is no {}", .0.display())]
    NotFound(PathBuf),
    #[error("there is no directory {} to copy into", .0.display())]
    NoDirectory(PathBuf),
    #[error("{} is not a directory", .0.display())]
    NotADirectory(PathBuf),
    #[error("{} is not a regular file, directory, link or named pipe", .0.display())]
    Unfit(PathBuf),
    #[error("a directory cannot be copied onto the file {}", .0.display())]
    OntoFile(PathBuf),
    #[error("{} is in the way: it exists and is not a directory", .0.display())]
    InTheWay(PathBuf),
    #[error("a file cannot be copied onto the directory {}", .0.display())]
    OntoDirectory(PathBuf),
    #[error("{} is a mount point and cannot be replaced: change the mount's source instead", .0.display())]
    Mounted(PathBuf),
    #[error("{} is nested too deep", .0.display())]
    TooDeep(PathBuf),
    #[error("the archive is not usable: {0}")]
    Archive(String),
    /// Reading or writing the archive stream failed.
    #[error("the archive transfer was interrupted")]
    BrokenOff(#[source] io::Error),
    #[error("cannot {action} {}", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
}
