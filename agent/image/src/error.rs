//! Errors of the image store, worded for the user.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use roster_archive::{TreeError, read::TarError};
use roster_model::units::Bytes;

/// `Clone`, because all callers waiting for one pull get its error.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ImageError {
    #[error("there is no image {reference}: {place}")]
    NotFound { reference: String, place: String },
    #[error("{reference:?} does not name an image: {reason}")]
    BadReference { reference: String, reason: String },
    #[error("not a usable image: {what} (in {place})")]
    BadArchive { what: String, place: String },
    #[error("{what} does not match its digest: expected {expected}, found {found}")]
    DigestMismatch { what: String, expected: String, found: String },
    #[error("{what} exceeds the limit of {limit}")]
    TooLarge { what: String, limit: u64 },
    #[error("{reference} has no image for {wanted}, only for {}", offered.join(", "))]
    NoPlatform { reference: String, wanted: String, offered: Vec<String> },
    #[error("registry {registry}: {what}")]
    Registry {
        registry: String,
        what: String,
        transient: bool,
        /// Set if the registry responded that it is overloaded or failing: the minimum delay before a retry.
        busy_for: Option<Duration>,
    },
    /// `spare` is the free space beyond the disk's reserve.
    #[error(
        "not enough disk space: the image needs {}, and {} are free beyond the disk's reserve; run `rctl image prune \
         --all`, or enlarge the disk",
        needed.map_or_else(|| "more".to_owned(), |bytes| format!("{} or more", Bytes(bytes))),
        Bytes(*spare)
    )]
    NoSpace { needed: Option<u64>, spare: u64 },
    /// Both the fetch from other nodes and the pull failed.
    #[error("no other node has sent it ({problem}), and {}", pulled.describe())]
    Nowhere { problem: String, pulled: Box<ImageError> },
    #[error(
        "image {reference} is used by a container of this node: `rctl services` lists the services and their images"
    )]
    InUse { reference: String },
    #[error("the transfer of the archive was interrupted")]
    Interrupted {
        #[source]
        source: Option<Arc<io::Error>>,
    },
    #[error("cannot {action} {}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: Arc<io::Error>,
    },
    #[error("the image store's index {} is damaged ({reason}): move it away to begin with an empty store", path.display())]
    DamagedIndex { path: PathBuf, reason: String },
}

/// The error category, which maps to `Failure.Kind` on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    NotFound,
    /// The archive, the reference or the name is invalid.
    Invalid,
    /// The image is in use, or a registry refused the request.
    Precondition,
    /// A registry, the sender or the disk failed. May be temporary.
    Unavailable,
}

impl ImageError {
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::NotFound { .. } => ErrorKind::NotFound,
            Self::BadReference { .. }
            | Self::BadArchive { .. }
            | Self::DigestMismatch { .. }
            | Self::TooLarge { .. }
            | Self::NoPlatform { .. } => ErrorKind::Invalid,
            Self::InUse { .. } | Self::Registry { transient: false, .. } => ErrorKind::Precondition,
            Self::Nowhere { pulled, .. } => pulled.kind(),
            Self::Registry { .. }
            | Self::Interrupted { .. }
            | Self::Io { .. }
            | Self::NoSpace { .. }
            | Self::DamagedIndex { .. } => ErrorKind::Unavailable,
        }
    }

    /// Whether a retry may succeed.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Registry { transient, .. } => *transient,
            Self::Nowhere { pulled, .. } => pulled.is_transient(),
            Self::Interrupted { .. } | Self::Io { .. } => true,
            _ => false,
        }
    }

    /// The minimum delay before a retry, if a registry is busy.
    pub fn busy_for(&self) -> Option<Duration> {
        match self {
            Self::Registry { busy_for, .. } => *busy_for,
            Self::Nowhere { pulled, .. } => pulled.busy_for(),
            _ => None,
        }
    }

    /// The message with all its sources, as a single line.
    pub fn describe(&self) -> String {
        let mut text = self.to_string();
        let mut source = std::error::Error::source(self);
        while let Some(error) = source {
            text.push_str(": ");
            text.push_str(&error.to_string());
            source = error.source();
        }
        text
    }

    pub(super) fn io(action: &'static str, path: &Path, source: impl Into<io::Error>) -> Self {
        Self::Io { action, path: path.to_owned(), source: Arc::new(source.into()) }
    }

    pub(super) fn bad(place: impl Into<String>, what: impl Into<String>) -> Self {
        Self::BadArchive { what: what.into(), place: place.into() }
    }

    pub(super) fn tar(place: &str, error: TarError) -> Self {
        match error {
            TarError::Bad(what) => Self::bad(place, what),
            TarError::TooLarge { what, limit } => Self::TooLarge { what: format!("{what} in {place}"), limit },
            TarError::Read(error) => Self::reading(place, error),
        }
    }

    pub(super) fn tree(place: &str, error: TreeError) -> Self {
        match error {
            TreeError::BrokenOff(error) => Self::reading(place, error),
            TreeError::Io { action, path, source } => Self::io(action, &path, source),
            error => Self::bad(place, error.to_string()),
        }
    }

    /// Classifies an error from reading `place`. It may come from the disk, the sender, a decompressor or one of our
    /// own limits.
    pub(super) fn reading(place: &str, error: io::Error) -> Self {
        if let Some(own) = error.get_ref().and_then(|inner| inner.downcast_ref::<ImageError>()) {
            return own.clone();
        }
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::bad(place, "it ends too early"),
            _ if error.raw_os_error().is_some() => Self::io("read", Path::new(place), error),
            _ => Self::bad(place, format!("it is damaged: {error}")),
        }
    }
}

impl From<ImageError> for io::Error {
    /// Carries the error through a chain of readers; [`ImageError::reading`] takes it out again.
    fn from(error: ImageError) -> Self {
        io::Error::other(error)
    }
}
