//! The build cache: the layer that each step produced, and the content digests of copy sources.
//!
//! A key is the digest of everything a step depends on, including the layers below it, so a record can become unused
//! but never wrong. Guarantees: a record is written only after its layer's files are on disk; an unreadable cache file
//! counts as empty. The least recently used records are evicted first.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    time::SystemTime,
};

use serde::{Deserialize, Serialize};

use super::{
    digest::Digest,
    error::ImageError,
    index::{ImageRecord, Index, write_durably},
};
use crate::layer::BuiltLayer;

/// Cache limits: total size of the layers, and days since last use.
const MAX_BYTES: u64 = 20 << 30;
const MAX_DAYS: u64 = 30;
const MAX_CONTENTS: usize = 50_000;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct BuildCache {
    layers: BTreeMap<Digest, Record>,
    contents: BTreeMap<Digest, Digest>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Record {
    layer: BuiltLayer,
    /// Last use, in days since the Unix epoch.
    used: u64,
}

impl BuildCache {
    pub(super) fn read(path: &Path, index: &Index, is_there: &dyn Fn(Digest) -> bool) -> Self {
        let mut cache: Self = match fs::read(path).map(|bytes| serde_json::from_slice(&bytes)) {
            Ok(Ok(cache)) => cache,
            Ok(Err(error)) => {
                tracing::warn!(path = %path.display(), %error, "the build cache is damaged: starting with an empty cache");
                Self::default()
            }
            Err(_) => Self::default(),
        };
        cache.layers.retain(|_, record| is_there(record.layer.chain));
        cache.trim(index);
        cache
    }

    pub(super) fn write(&self, path: &Path) -> Result<(), ImageError> {
        write_durably(path, &serde_json::to_vec(self).expect("maps with string keys and plain numbers serialize"))
    }

    pub(super) fn chains(&self) -> impl Iterator<Item = Digest> {
        self.layers.values().map(|record| record.layer.chain)
    }

    pub(super) fn layer(&mut self, key: Digest) -> Option<BuiltLayer> {
        let record = self.layers.get_mut(&key)?;
        record.used = today();
        Some(record.layer)
    }

    pub(super) fn keep_layer(&mut self, key: Digest, layer: BuiltLayer) {
        self.layers.insert(key, Record { layer, used: today() });
    }

    pub(super) fn content(&self, key: Digest) -> Option<Digest> {
        self.contents.get(&key).copied()
    }

    pub(super) fn keep_content(&mut self, key: Digest, content: Digest) {
        if self.contents.len() >= MAX_CONTENTS {
            self.contents.clear();
        }
        self.contents.insert(key, content);
    }

    /// Evicts expired records, then the oldest ones beyond the size limit. The steps of the index's images stay: they
    /// take no extra space, and without them an unchanged Dockerfile would give a new image and restart its service.
    pub(super) fn trim(&mut self, index: &Index) {
        let in_images: BTreeSet<Digest> =
            index.images.values().flat_map(|image| &image.layers).map(|layer| layer.chain).collect();
        let is_in_image = |record: &Record| in_images.contains(&record.layer.chain);
        let oldest = today().saturating_sub(MAX_DAYS);
        self.layers.retain(|_, record| record.used >= oldest || is_in_image(record));
        let others = self.layers.iter().filter(|(_, record)| !is_in_image(record));
        let mut by_age: Vec<_> = others.map(|(key, record)| (record.used, *key, record.layer.size)).collect();
        by_age.sort_unstable_by(|one, other| other.cmp(one));
        let mut total = 0u64;
        for (_, key, size) in by_age {
            total = total.saturating_add(size);
            if total > MAX_BYTES {
                self.layers.remove(&key);
            }
        }
    }

    /// Evicts the steps of a removed image that no image in the index shares, so that their space is freed.
    pub(super) fn evict_image(&mut self, image: &ImageRecord, index: &Index) {
        let mut unused: BTreeSet<Digest> = image.layers.iter().map(|layer| layer.chain).collect();
        for layer in index.images.values().flat_map(|image| &image.layers) {
            unused.remove(&layer.chain);
        }
        self.layers.retain(|_, record| !unused.contains(&record.layer.chain));
    }

    /// Removes all records.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}

fn today() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    since.as_secs() / (24 * 60 * 60)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::LayerRecord;

    #[test]
    fn old_and_large_steps_are_forgotten_unless_an_image_has_them() {
        let digest = |name: &str| Digest::of(name.as_bytes());
        let (mut cache, mut index) = (BuildCache::default(), Index::default());
        let steps = [
            ("recent", 1, 1),
            ("old", MAX_DAYS + 2, 1),
            ("large", 2, MAX_BYTES),
            ("old, in an image", MAX_DAYS + 2, 1),
            ("large, in an image", 0, MAX_BYTES),
        ];
        for (name, days, size) in steps {
            let layer = BuiltLayer { chain: digest(name), diff: digest(name), size };
            cache.layers.insert(digest(name), Record { layer, used: today() - days });
            if name.ends_with("in an image") {
                let layers = vec![LayerRecord { chain: layer.chain, size }];
                index.images.insert(digest(name), ImageRecord { layers, config_size: 0 });
            }
        }
        cache.trim(&index);
        let names = steps.iter().map(|(name, ..)| *name);
        let kept: Vec<&str> = names.filter(|name| cache.layers.contains_key(&digest(name))).collect();
        assert_eq!(kept, ["recent", "old, in an image", "large, in an image"]);
    }
}
