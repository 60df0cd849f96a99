//! Sent files (`x-send`): a file or directory that rctl packs into an image of one layer, which any node can mount.
//!
//! A spec names the image by its ID, which no registry can resolve, and has no local path, so that applying the same
//! files from another directory changes nothing.
//!
//! A writable source gets a stored directory in a volume instead. The same images keep that up to date: see [`VolumeFiles`].

use std::{ffi::OsStr, path::Path};

use serde::{Deserialize, Serialize};

use super::{Mount, TaskSpec};
use crate::id::ServiceName;

/// The Compose key.
pub const KEY: &str = "x-send";
/// The name of the file or directory in the image's layer.
pub const ENTRY: &str = "content";
/// The start of the images' names. They need a name, because only named images are replicated.
pub const NAME_PREFIX: &str = "roster-files:";

/// The file beside [`STORED_ENTRY`] that records what was sent.
pub const STORED_MANIFEST: &str = "sent.json";

/// The content of [`STORED_MANIFEST`] if no file was sent.
pub const EMPTY_MANIFEST: &str = r#"{"files":{},"images":{}}"#;

/// The label of a volume that is a stored directory. It has the source, relative to the project directory.
pub const SOURCE_LABEL: &str = "roster.source";
/// The path of a stored directory in its volume. The agent keeps its records next to it.
pub const STORED_ENTRY: &str = "files";
/// The start of [`VolumeFiles::service`] for a one-off task with edited sources.
pub const ONE_OFF_PREFIX: &str = "roster-run-";

/// The project's files for one mount of a volume's subpath. The agent merges them into it before the container starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeFiles {
    pub image: String,
    /// The service in the Compose file. Each merges an image only once, so that its restart or one-off command does not
    /// undo another service's newer files.
    pub service: ServiceName,
}

/// Whether a file or directory of this name is excluded, because it usually contains credentials.
pub fn is_never_sent(name: &OsStr) -> bool {
    name == ".git" || name == ".env"
}

/// Whether a file of this name only keeps an otherwise empty directory in a repository.
pub fn is_placeholder(name: &OsStr) -> bool {
    [".gitignore", ".gitkeep", ".keep"].iter().any(|placeholder| name == *placeholder)
}

/// The first 12 digits of an image ID, which are also the image's tag.
pub fn short_id(image: &str) -> &str {
    let digits = image.trim_start_matches("sha256:");
    digits.get(..12).unwrap_or(digits)
}

pub fn check_id(image: &str) -> Result<(), &'static str> {
    let is_hex = |digits: &str| digits.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    match image.strip_prefix("sha256:") {
        Some(digits) if digits.len() == 64 && is_hex(digits) => Ok(()),
        _ => Err("sent files must be named by an image ID: `sha256:` and 64 hexadecimal digits"),
    }
}

impl TaskSpec {
    /// The mount point and the image of each mount of sent files, and then of the volumes' files.
    pub fn sent_files(&self) -> impl Iterator<Item = (&Path, &str)> {
        let mounted = self.mounts.iter().filter_map(|mount| match mount {
            Mount::Sent { image, target, .. } => Some((target.as_path(), image.as_str())),
            Mount::Bind { .. } | Mount::Volume { .. } | Mount::Tmpfs { .. } => None,
        });
        mounted.chain(self.volume_files.iter().map(|(target, files)| (target.as_path(), files.image.as_str())))
    }

    /// Every image that a node needs to run the task: the container's, then those of its sent files.
    pub fn images(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.image.as_str()).chain(self.sent_files().map(|(_, image)| image))
    }

    pub fn needs_image(&self, reference: &str) -> bool {
        self.images().any(|image| image == reference)
    }
}
