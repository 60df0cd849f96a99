//! Why an archive cannot be written or read.

use std::io;

use roster_archive::read::TarError;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("it is not an archive from `rctl backup`")]
    NotABackup,
    #[error("it has format {0}, which needs a later release of rctl")]
    LaterFormat(u32),
    #[error("it is truncated or damaged: {0}")]
    Damaged(String),
    #[error("{0}")]
    Read(io::Error),
    #[error("{0}")]
    Write(io::Error),
}

impl Error {
    pub(crate) fn reading(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Damaged("it ends too early".to_owned()),
            _ => Self::Read(error),
        }
    }
}

impl From<TarError> for Error {
    fn from(error: TarError) -> Self {
        match error {
            TarError::Read(error) => Self::reading(error),
            error => Self::Damaged(error.to_string()),
        }
    }
}
