//! Secrets and configs: files that the cluster keeps, and shows in the containers that need them.

use std::{fmt, path::PathBuf};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::FileName;

/// The largest file.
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

/// In the whole cluster. A secret and a config may have the same name.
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

/// One of them in a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileMount {
    pub file: FileId,
    /// Which content: tells two apart, and nothing else of them. The controller fills it in.
    pub revision: String,
    pub target: PathBuf,
    pub uid: u32,
    pub gid: u32,
    /// Permission bits.
    pub mode: u32,
}

/// What no log, error or debug output may show.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Content(pub Bytes);

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Content({} bytes)", self.0.len())
    }
}

/// A content that only who has the cluster's key can read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed {
    pub revision: String,
    /// Of the content, in bytes.
    pub size: u64,
    pub bytes: Bytes,
}

/// What a stack's file says of one that its services use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileSource {
    /// It is not the stack's: it must be there already.
    External,
    /// On its way to the controller, which seals it. There is no way to write it down.
    #[serde(skip)]
    Open(Content),
    /// The controller has this one already: it need not go through the log again.
    Kept {
        revision: String,
    },
    Sealed(Sealed),
}
