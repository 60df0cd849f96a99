//! Describes files by their content and mode. Owners and times differ between checkouts, so they do not count.

use std::{
    collections::BTreeMap,
    io::{self, Read},
    path::{Path, PathBuf},
};

use digest_io::IoWrapper;
use jiff::Timestamp;
use roster_model::spec::sent_files::is_placeholder;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

const DIRECTORY: &str = "directory";
const SYMLINK: &str = "symlink ";
/// The fingerprint of a socket, named pipe or device, which no project has.
const SPECIAL: &str = "special";
/// The fingerprint of a regular file or symlink that was only listed, because it may be large.
#[cfg(target_os = "linux")]
const UNREAD: &str = "unread";
/// The fingerprint that stands for the deletion of a file.
pub(crate) const DELETED: &str = "deleted";

/// By path below the mount's source. The source itself has the empty path.
pub type Listing = BTreeMap<PathBuf, Entry>;
/// The files as they were last merged.
pub type Records = BTreeMap<PathBuf, Record>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// For a regular file, the SHA-256 of its content in hexadecimal.
    pub fingerprint: String,
    pub mode: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub entry: Entry,
    /// No merge deletes the file: a container wrote this content, or Git now ignores it.
    pub is_kept: bool,
    /// The fingerprint of the only version that may replace a kept file, or `deleted` if an empty source may delete it.
    pub successor: Option<String>,
    /// Only a mount inside this one has provided the file, for example because Git ignores it.
    pub is_of_nested_mount: bool,
}

impl Entry {
    pub(crate) fn directory(mode: u32) -> Self {
        Self { fingerprint: DIRECTORY.to_owned(), mode }
    }

    pub fn file(mut content: impl Read, mode: u32) -> io::Result<Self> {
        let mut hash = IoWrapper(Sha256::new());
        io::copy(&mut content, &mut hash)?;
        Ok(Self { fingerprint: hex::encode(hash.0.finalize()), mode })
    }

    pub(crate) fn symlink(target: &[u8]) -> Self {
        Self { fingerprint: format!("{SYMLINK}{}", target.escape_ascii()), mode: 0o777 }
    }

    pub(crate) fn special() -> Self {
        Self { fingerprint: SPECIAL.to_owned(), mode: 0 }
    }

    #[cfg(target_os = "linux")]
    pub(crate) fn unread(mode: u32) -> Self {
        Self { fingerprint: UNREAD.to_owned(), mode }
    }

    pub(crate) fn deleted() -> Self {
        Self { fingerprint: DELETED.to_owned(), mode: 0 }
    }

    pub fn is_directory(&self) -> bool {
        self.fingerprint == DIRECTORY
    }

    pub(crate) fn is_symlink(&self) -> bool {
        self.fingerprint.starts_with(SYMLINK)
    }

    pub fn is_regular_file(&self) -> bool {
        !self.is_directory() && !self.is_symlink() && !self.is_special()
    }

    pub(crate) fn is_special(&self) -> bool {
        self.fingerprint == SPECIAL
    }

    pub fn has_same_content(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }
}

impl Record {
    pub fn new(entry: Entry) -> Self {
        Self { entry, is_kept: false, successor: None, is_of_nested_mount: false }
    }

    /// Whether a merge may replace the recorded version with `wanted`.
    pub(crate) fn allows(&self, wanted: &Entry) -> bool {
        !self.is_kept || self.entry.is_directory() || self.successor.as_ref() == Some(&wanted.fingerprint)
    }
}

/// Whether the source is a file, or a directory with more than placeholders.
pub fn has_content(listing: &Listing) -> bool {
    listing.iter().any(|(path, entry)| match path.file_name() {
        Some(name) => !is_placeholder(name),
        None => !entry.is_directory(),
    })
}

/// A digest of the names and contents. Specs store it, so its definition cannot change.
pub fn content_digest(listing: &Listing) -> String {
    let mut hash = Sha256::new();
    for (path, entry) in listing {
        hash.update([path.as_os_str().as_encoded_bytes(), b"\0", entry.fingerprint.as_bytes(), b"\0"].concat());
    }
    hex::encode(hash.finalize())
}

/// Like [`Path::join`], but an empty `path` adds no slash, because `top` may be a file.
pub fn join(top: &Path, path: &Path) -> PathBuf {
    if path.as_os_str().is_empty() { top.to_owned() } else { top.join(path) }
}

/// Names the versions that a merge at this time replaces.
pub fn time_name(time: Timestamp) -> PathBuf {
    time.strftime("%Y%m%dT%H%M%S%.6fZ").to_string().into()
}

/// Splits the name of a replaced version into the time of its merge and the file's path.
pub fn split_time(version: &Path) -> (&Path, &Path) {
    let mut components = version.iter();
    (Path::new(components.next().unwrap_or_default()), components.as_path())
}

/// The entry at `top`, and those below it.
pub fn subtree<'a, T>(map: &'a BTreeMap<PathBuf, T>, top: &'a Path) -> impl Iterator<Item = (&'a PathBuf, &'a T)> {
    map.range(top.to_owned()..).take_while(move |(path, _)| path.starts_with(top))
}

/// A path as the key of a JSON object. It is in hexadecimal, because a name need not be UTF-8.
pub(crate) fn key(path: &Path) -> String {
    hex::encode(path.as_os_str().as_encoded_bytes())
}
