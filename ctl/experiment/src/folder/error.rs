//! Errors of the results directory.

use std::{
    io,
    path::{Path, PathBuf},
};

#[derive(Debug, thiserror::Error)]
pub enum FolderError {
    #[error(
        "{} holds the results of another experiment; what differs: {}. Choose another folder for this one",
        .dir.display(), .differs.join(", ")
    )]
    Other { dir: PathBuf, differs: Vec<&'static str> },
    #[error("another process writes to {}: wait until it ends, or choose another folder", .0.display())]
    Locked(PathBuf),
    #[error("{} has files that no experiment made, which stay as they are: choose an empty folder or a new one", .0.display())]
    Foreign(PathBuf),
    #[error("{} has no results of an experiment", .0.display())]
    Missing(PathBuf),
    #[error(
        "{}, line {line}, is damaged ({reason}): remove the line to go on without what it held",
        .path.display()
    )]
    Damaged { path: PathBuf, line: usize, reason: String },
    #[error("cannot {what} {}: {source}", .path.display())]
    Io { what: &'static str, path: PathBuf, source: io::Error },
}

impl FolderError {
    pub(super) fn io(what: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io { what, path: path.to_owned(), source }
    }
}
