//! Secrets and configs: files that the cluster stores and mounts into the containers that need them.

use std::{fmt, path::PathBuf};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::FileName;

/// Maximum size of a secret or config.
pub const MAX_FILE: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileKind {
    Config,
    Secret,
}

impl FileKind {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Config => "config",
            Self::Secret => "secret",
        }
    }
}

/// Identifies a secret or config in the cluster. A secret and a config may have the same name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FileId {
    pub kind: FileKind,
    pub name: FileName,
}

impl fmt::Display for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.as_str(), self.name)
    }
}

/// A secret or config as it is mounted in a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileMount {
    pub file: FileId,
    /// Identifies the version of the content, and reveals nothing else about it. Set by the controller.
    pub revision: String,
    pub target: PathBuf,
    pub uid: u32,
    pub gid: u32,
    /// Permission bits.
    pub mode: u32,
    /// The environment variable that also gets the content.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variable: Option<String>,
}

/// Plaintext content, which must not appear in logs, errors or debug output.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Content(pub Bytes);

impl Content {
    /// The value of the variable `name`: the text without one final line ending. The error says why there is none.
    pub fn as_variable(&self, name: &str) -> Result<String, &'static str> {
        /// The kernel's limit for `NAME=VALUE` with its final NUL: execve(2).
        const MAX_ARG_STRLEN: usize = 128 << 10;
        let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&self.0);
        if is_malformed {
            return Err("it is not UTF-8 text");
        }
        if text.contains('\0') {
            return Err("it contains a NUL byte");
        }
        if name.len() + text.len() + 2 > MAX_ARG_STRLEN {
            return Err("it is larger than 128 KiB");
        }
        Ok(text.strip_suffix("\r\n").or(text.strip_suffix('\n')).unwrap_or(&text).to_owned())
    }
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Content({} bytes)", self.0.len())
    }
}

/// Content that is encrypted with the cluster's key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed {
    pub revision: String,
    /// Size of the plaintext in bytes.
    pub size: u64,
    pub bytes: Bytes,
}

/// Where the content of a stack's secret or config comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileSource {
    /// It does not belong to the stack and must already exist.
    External,
    /// Plaintext on its way to the controller, which encrypts it. This variant cannot be serialized.
    #[serde(skip)]
    Open(Content),
    /// The controller already has this revision, so it need not go through the Raft log again.
    Kept {
        revision: String,
    },
    Sealed(Sealed),
}
