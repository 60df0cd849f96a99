//! The store's index: one small file that is written whole, flushed, and renamed into place.
//!
//! The index alone defines what is in the store. A layer or blob that it does not list is a leftover.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io,
    path::Path,
};

use roster_util::atomic::{self, Durability};
use serde::{Deserialize, Serialize};

use crate::{digest::Digest, error::ImageError, reference::Name};

/// Version of the file format.
const FORMAT: u32 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Index {
    format: u32,
    /// Images by id, the digest of their configuration.
    pub(super) images: BTreeMap<Digest, ImageRecord>,
    /// Fully qualified names, with tag or digest, and the image that each refers to.
    pub(super) names: BTreeMap<String, Digest>,
    /// The origin of each tag, if known.
    #[serde(default)]
    pub(super) origins: BTreeMap<String, Origin>,
    /// `NAME@DIGEST` of each push. These are not in `names`, where they would mark an image as pulled.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) pushed: BTreeMap<String, Digest>,
    /// Tags that a user has given to an image that only other nodes have.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) given_elsewhere: BTreeSet<String>,
}

/// How a tag came to refer to its image on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Origin {
    /// A user loaded, built or tagged the image.
    Given,
    /// The tag resolved to this manifest at its registry.
    Pulled(Digest),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ImageRecord {
    /// Lowest first, each by its ChainID, which is also the name of its directory.
    pub(super) layers: Vec<LayerRecord>,
    /// Size of the configuration in bytes.
    pub(super) config_size: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LayerRecord {
    pub(super) chain: Digest,
    /// Total size of its files in bytes.
    pub(super) size: u64,
}

impl Default for Index {
    fn default() -> Self {
        Self {
            format: FORMAT,
            images: BTreeMap::new(),
            names: BTreeMap::new(),
            origins: BTreeMap::new(),
            pushed: BTreeMap::new(),
            given_elsewhere: BTreeSet::new(),
        }
    }
}

impl Index {
    /// An absent file is an empty store.
    pub(super) fn read(path: &Path) -> Result<Self, ImageError> {
        let bytes = match fs::read(path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => return Err(ImageError::io("read", path, error)),
        };
        let damaged = |reason: String| ImageError::DamagedIndex { path: path.to_owned(), reason };
        let index: Self = serde_json::from_slice(&bytes).map_err(|error| damaged(error.to_string()))?;
        if index.format != FORMAT {
            return Err(damaged(format!("it has format {}, this is format {FORMAT}", index.format)));
        }
        if let Some(name) = index.names.iter().find_map(|(name, id)| (!index.images.contains_key(id)).then_some(name)) {
            return Err(damaged(format!("{name} names no image")));
        }
        Ok(index)
    }

    /// Returns once the index is durable.
    pub(super) fn write(&self, path: &Path) -> Result<(), ImageError> {
        let bytes = serde_json::to_vec(self).expect("maps with string keys and plain numbers serialize");
        write_durably(path, &bytes)
    }

    /// Points `name` at the image. Returns false if nothing changed.
    pub(super) fn name(&mut self, name: &Name, id: Digest, origin: Option<Origin>) -> bool {
        let key = name.to_string();
        self.given_elsewhere.remove(&key);
        let before = match origin.filter(|_| name.is_tag()) {
            Some(origin) => self.origins.insert(key.clone(), origin),
            None => self.origins.remove(&key),
        };
        self.names.insert(key, id) != Some(id) || (name.is_tag() && before != origin)
    }

    /// Returns the image's tags or, if it has none, its names by digest.
    pub(super) fn names_of(&self, id: Digest) -> Vec<&str> {
        let all: Vec<&str> = self.names.iter().filter(|(_, of)| **of == id).map(|(name, _)| name.as_str()).collect();
        let tags: Vec<&str> = all.iter().copied().filter(|name| !name.contains('@')).collect();
        if tags.is_empty() { all } else { tags }
    }
}

/// Writes a file so that after a crash there is either the old or the new one.
pub(super) fn write_durably(path: &Path, bytes: &[u8]) -> Result<(), ImageError> {
    atomic::write(path, bytes, 0o666, Durability::PowerCut).map_err(|error| ImageError::io("write", path, error))
}

/// Makes the renames within a directory durable.
pub(super) fn sync_dir(path: &Path) -> Result<(), ImageError> {
    File::open(path).and_then(|dir| dir.sync_all()).map_err(|error| ImageError::io("flush", path, error))
}
