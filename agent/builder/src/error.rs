//! The errors that stop a build, worded for the user. Each message is complete: it includes its source's.

use std::{error::Error, fmt::Display, io, sync::Arc};

use roster_agent_containers::RuntimeError;
use roster_agent_image::{Digest, ImageError};
use roster_agent_network::NetworkError;
use roster_archive::TreeError;
use roster_dockerfile::{GitAddressError, PatternError, ProblemKind, Source};
use roster_model::{id::InvalidId, spec::rules::RuleError};
use roster_proto::convert::ConvertError;
use roster_shim::Exit;
use roster_util::error::Chain;

#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    // The Dockerfile and the build's options.
    #[error(transparent)]
    Dockerfile(#[from] ProblemKind),
    #[error(transparent)]
    Pattern(#[from] PatternError),
    #[error(transparent)]
    GitAddress(#[from] GitAddressError),
    #[error("`# syntax={0}` is not supported: only the standard Dockerfile syntax is")]
    UnsupportedSyntax(String),
    #[error("{0:?} is not a valid platform, such as linux/amd64")]
    InvalidPlatform(String),
    #[error("{wanted} cannot be built on this node, which is {host}")]
    ForeignPlatform { wanted: String, host: String },
    #[error("SOURCE_DATE_EPOCH must be a number of seconds since 1970")]
    InvalidEpoch(#[source] std::num::ParseIntError),
    #[error("--chmod={0} is not a valid mode, such as 755 or u=rwX,go=rX")]
    InvalidMode(String),
    #[error("{}", .0.what)]
    InvalidOption(#[from] RuleError),
    #[error(transparent)]
    Convert(#[from] ConvertError),
    #[error("/dev/shm needs at least {minimum} bytes")]
    ShmTooSmall { minimum: u64 },
    #[error(
        "the secret {0} is missing: pass it with --secret id={0},src=FILE, or with `build.secrets` in a Compose file"
    )]
    MissingSecret(String),
    #[error("the SSH agent {0} is missing: pass it with --ssh {0}")]
    MissingSshAgent(String),

    // The client and its build contexts.
    #[error("the client that requested the build has disconnected")]
    Disconnected,
    /// Shared, because every later request to the client fails with it.
    #[error(transparent)]
    Input(Arc<io::Error>),
    /// The client could not answer a question, and sent this reason.
    #[error("{reason}")]
    ClientFailed { reason: String },
    #[error("this build has no context to copy from: specify its directory")]
    NoContext,
    #[error("there is no build context called {0}")]
    UnknownContext(String),
    #[error("build context {0} has a type that this node does not support: upgrade the node")]
    UnsupportedContext(String),
    #[error(transparent)]
    ContextDirectory(io::Error),
    #[error("the build context has too many files: exclude some in .dockerignore")]
    ContextTooLarge,
    #[error("the file list does not match its digest")]
    ListMismatch,
    #[error("the file list is malformed: {0}")]
    MalformedList(#[source] prost::DecodeError),
    #[error("{0} changed while it was sent: build again")]
    FileChanged(String),
    #[error("cannot receive files: {}", Chain(.0))]
    Unpack(#[source] TreeError),

    // COPY and ADD.
    #[error("there is no {path} in {}", describe_source(path, from))]
    MissingSource { path: String, from: Source },
    #[error("the sources match more than {limit} names: copy their directories instead")]
    TooManySources { limit: usize },
    /// A user or group could not be looked up in the image.
    #[error(transparent)]
    Owner(Box<dyn Error + Send + Sync>),
    #[error("cannot copy {what} to {target}: {source}")]
    Copy { what: String, target: String, source: io::Error },
    #[error("cannot fetch {url}: {}", Chain(source))]
    Download { url: String, source: reqwest::Error },
    #[error("{url} has more than {limit} bytes")]
    DownloadTooLarge { url: String, limit: u64 },
    #[error("{url} does not match --checksum: expected {expected}, found {found}")]
    ChecksumMismatch { url: String, expected: String, found: Digest },
    #[error("{url} does not match --checksum: expected commit {expected}, found {found}")]
    CommitMismatch { url: String, expected: String, found: String },

    // RUN.
    #[error("{}", describe_exit(.0))]
    Exited(Exit),
    /// The step failed while the disk was full, so its own error output may have been lost.
    #[error("{0}: No space left on device")]
    DiskFull(#[source] Box<Self>),
    #[error("cannot read {path} to mount it: {source}")]
    MountSource { path: String, source: io::Error },
    #[error("the step's writable layer is missing")]
    MissingLayer,
    #[error(transparent)]
    TaskId(#[from] InvalidId),
    #[error(transparent)]
    Container(#[from] RuntimeError),
    #[error("{}", Chain(.0))]
    Network(#[from] NetworkError),

    // Images.
    #[error("{}", .0.describe())]
    Image(#[from] ImageError),
    #[error(
        "cannot get image {name}: {} (`rctl image load` loads an image that is not in a registry)",
        source.describe()
    )]
    Pull { name: String, source: Box<ImageError> },
    #[error("the settings of image {name} are malformed: {source}")]
    MalformedSettings { name: String, source: serde_json::Error },
    #[error(transparent)]
    EncodeConfig(serde_json::Error),

    // The node.
    #[error("cannot {action}: {source}")]
    Io { action: &'static str, source: io::Error },
    #[error("cannot {action} {name}: {source}")]
    File { action: &'static str, name: String, source: io::Error },
}

/// Constructors for `map_err`.
impl BuildError {
    pub(crate) fn io(action: &'static str) -> impl Fn(io::Error) -> Self + Copy {
        move |source| Self::Io { action, source }
    }

    pub(crate) fn file(action: &'static str, name: impl Display) -> impl Fn(io::Error) -> Self {
        move |source| Self::File { action, name: name.to_string(), source }
    }
}

/// Where a missing file was looked for, with the likely reason.
fn describe_source(path: &str, from: &Source) -> String {
    match from {
        Source::Context if path.split('/').any(|part| part == "..") => {
            "the context, and nothing outside of it can be copied: use --build-context to add another directory"
                .to_owned()
        }
        Source::Context => "the context; perhaps .dockerignore excludes it".to_owned(),
        Source::Named(name) => format!("{name}; perhaps .dockerignore excludes it"),
        Source::Stage(_) => "that stage".to_owned(),
        Source::Image(name) => format!("image {name}"),
    }
}

fn describe_exit(exit: &Exit) -> String {
    match exit {
        Exit::Code(code) => format!("it exited with code {code}"),
        Exit::Signal(number) => format!("it was killed by signal {number}"),
        Exit::OutOfMemory { .. } => "it was killed because it exceeded the memory limit for builds".to_owned(),
        other => format!("it was interrupted ({other:?})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The client gets only this text, so it must not leave anything to the sources.
    #[test]
    fn a_message_includes_its_cause() {
        let missing = |path: &str| BuildError::MissingSource { path: path.to_owned(), from: Source::Context };
        for (error, message) in [
            (BuildError::file("mount", "/a")(io::Error::other("busy")), "cannot mount /a: busy"),
            (
                BuildError::DiskFull(Box::new(BuildError::Exited(Exit::Code(1)))),
                "it exited with code 1: No space left on device",
            ),
            (missing("a"), "there is no a in the context; perhaps .dockerignore excludes it"),
        ] {
            assert_eq!(error.to_string(), message);
        }
    }
}
