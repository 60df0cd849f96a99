//! Sent files (`x-send`): a file or directory that rctl packs into an image of one layer, which any node can mount.
//!
//! A spec names the image by its ID, which no registry can resolve, and has no local path, so that applying the same
//! files from another directory changes nothing.

use std::path::Path;

use super::{Mount, TaskSpec};

/// The Compose key.
pub const KEY: &str = "x-send";
/// The name of the file or directory in the image's layer.
pub const ENTRY: &str = "content";
/// The start of the images' names. They need a name, because only named images are replicated.
pub const NAME_PREFIX: &str = "roster-files:";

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
    /// The mount point and the image of each mount of sent files.
    pub fn sent_files(&self) -> impl Iterator<Item = (&Path, &str)> {
        self.mounts.iter().filter_map(|mount| match mount {
            Mount::Sent { image, target, .. } => Some((target.as_path(), image.as_str())),
            Mount::Bind { .. } | Mount::Volume { .. } | Mount::Tmpfs { .. } => None,
        })
    }

    /// Every image that a node needs to run the task: the container's, then those of its sent files.
    pub fn images(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.image.as_str()).chain(self.sent_files().map(|(_, image)| image))
    }

    pub fn needs_image(&self, reference: &str) -> bool {
        self.images().any(|image| image == reference)
    }
}
