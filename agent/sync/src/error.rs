//! Why a transfer failed.

use std::{
    io,
    path::{Path, PathBuf},
};

pub(crate) type Result<T> = std::result::Result<T, SyncError>;

/// The messages include their causes, because they are also sent to the peer as text.
#[derive(Debug, thiserror::Error)]
pub enum SyncError {
    #[error("the connection was interrupted: {0}")]
    Channel(io::Error),
    #[error("the transfer was cancelled")]
    Cancelled,
    #[error("cannot write {} on the new node: its disk is full; free some space, or choose another node", path.display())]
    DiskFull { path: PathBuf },
    #[error("cannot copy {}: it is a mount point; unmount it first", path.display())]
    MountPoint { path: PathBuf },
    #[error("cannot copy {}: it changed during the final pass; stop the program that writes to it", path.display())]
    Changed { path: PathBuf },
    #[error("cannot copy {}: its path or its extended attributes are too large", path.display())]
    TooLarge { path: PathBuf },
    #[error(
        "cannot copy {}: the new node's file system has no room for its extended attribute {name} of {size} bytes \
         (ext4 allows about 4 KiB per file); remove the attribute, or choose another node",
        path.display()
    )]
    XattrTooLarge { path: PathBuf, name: String, size: usize },
    #[error(
        "cannot copy {}: the new node's file system stores its {attribute} {wanted} as {stored}; change the \
         {attribute}, or choose another node",
        path.display()
    )]
    NotPreserved { path: PathBuf, attribute: &'static str, wanted: String, stored: String },
    #[error("the copy differs from the listing of the source; another program may have changed it")]
    DigestMismatch,
    #[error("the source uses version {sender} of the copy protocol and the target {receiver}; upgrade the older node")]
    Version { sender: u32, receiver: u32 },
    #[error("the other node sent an invalid message: {0}")]
    Protocol(&'static str),
    /// Any error of the other side, except [`Self::DiskFull`].
    #[error("the other node reported: {0}")]
    Peer(String),
    #[error("cannot complete the copy: {0}")]
    Complete(io::Error),
    #[error("cannot {action} {}: {error}", path.display())]
    Io { action: &'static str, path: PathBuf, error: io::Error },
}

impl SyncError {
    /// Whether the channel broke or was cancelled, so that a new connection may succeed.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Channel(_) | Self::Cancelled)
    }
}

pub(crate) trait Context<T> {
    /// Adds the failed action and its path to the error of a system call.
    fn context(self, action: &'static str, path: &Path) -> Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for std::result::Result<T, E> {
    fn context(self, action: &'static str, path: &Path) -> Result<T> {
        self.map_err(|error| SyncError::Io { action, path: path.to_owned(), error: error.into() })
    }
}
