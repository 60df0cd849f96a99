//! The errors of the operations on a checkout.

use std::{
    io,
    path::{Path, PathBuf},
};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "{} is larger than {max_mib} MiB, the limit for sent files: add it to the image with `build`, use a named \
         volume, or write `x-send: false` on the mount. A writable mount leaves out the untracked files that Git \
         ignores, and `rctl apply --send-files` sends an ignored directory of any size to its own writable mount",
        path.display()
    )]
    TooLarge { path: PathBuf, max_mib: u64 },
    #[error("{} cannot be sent, because images reserve names that begin with `.wh.`: rename it", .0.display())]
    ReservedName(PathBuf),
    #[error("cannot read {} to send it: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("cannot fetch {}: {source}", path.display())]
    Fetch { path: PathBuf, source: io::Error },
    #[error("the node has sent a file that was not requested")]
    UnrequestedData,
    #[error("{}", .0.message())]
    Node(#[from] tonic::Status),
    #[error(transparent)]
    Io(#[from] io::Error),
}

pub(crate) fn unreadable(path: &Path) -> impl Fn(io::Error) -> Error {
    move |source| Error::Read { path: path.to_owned(), source }
}
