//! Errors of the results directory.

use std::{
    io,
    path::{Path, PathBuf},
};

#[derive(Debug, thiserror::Error)]
pub enum ResultsDirError {
    #[error(
        "{} holds the results of another experiment; what differs: {}. Choose another directory for this one",
        .dir.display(), .differs.join(", ")
    )]
    Other { dir: PathBuf, differs: Vec<String> },
    #[error("another process is writing to {}: wait until it exits, or choose another directory", .0.display())]
    Locked(PathBuf),
    #[error("{} contains files that are not experiment results: choose an empty or new directory", .0.display())]
    Foreign(PathBuf),
    #[error("{} contains no experiment results", .0.display())]
    Missing(PathBuf),
    #[error(
        "{}, line {line}, is damaged ({reason}): delete the line to continue without its data",
        .path.display()
    )]
    Damaged { path: PathBuf, line: usize, reason: String },
    #[error("cannot {what} {}: {source}", .path.display())]
    Io { what: &'static str, path: PathBuf, source: io::Error },
}

impl ResultsDirError {
    pub(super) fn io(what: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io { what, path: path.to_owned(), source }
    }
}
