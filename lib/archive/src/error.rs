//! Why an operation on a tree failed.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::read::TarError;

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

impl From<TarError> for TreeError {
    fn from(error: TarError) -> Self {
        match error {
            TarError::Read(error) => TreeError::BrokenOff(error),
            error => TreeError::Archive(error.to_string()),
        }
    }
}

impl From<TreeError> for io::Error {
    /// Keeps the cause's kind and message. An error of the archive stream is the caller's own, and stays as it is.
    fn from(error: TreeError) -> Self {
        match error {
            TreeError::BrokenOff(source) => source,
            TreeError::Io { ref source, .. } => Self::new(source.kind(), format!("{error}: {source}")),
            error => Self::other(error),
        }
    }
}

pub(crate) trait Context<T> {
    /// Adds the failed action and its path to the error of a system call.
    fn context(self, action: &'static str, path: &Path) -> Result<T, TreeError>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, action: &'static str, path: &Path) -> Result<T, TreeError> {
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        self.map_err(|error| TreeError::Io { action, path: path.to_owned(), source: error.into() })
    }
}
