//! Images built on this node, layer by layer, from overlayfs upper directories.
//!
//! A layer's tar archive is defined as the output of [`Layers::upper`] for its directory, so it is reproducible and
//! need not be stored. Guarantees: a layer used by a build is not garbage-collected before the build ends, whatever its
//! outcome; no image appears in the store before [`Building::finish`].

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use roster_util::task::blocking;
use serde_json::{Map, Value};

use super::{
    Image, ImageStore,
    config::ParsedConfig,
    digest::{Digest, Hashing},
    error::ImageError,
    index::{ImageRecord, LayerRecord, Origin, sync_dir, write_durably},
    reference::Name,
    store::{Staging, Store},
};
use crate::{layer::BuiltLayer, layers::Layers, store::is_taken};

/// One build's handle on the store. It pins the layers that the build uses.
#[derive(Debug)]
pub struct Building {
    store: Arc<Store>,
    staging: Staging,
    pinned: Mutex<Vec<Digest>>,
}

impl ImageStore {
    pub fn building(&self) -> Result<Building, ImageError> {
        Ok(Building { staging: self.store.staging()?, store: self.store.clone(), pinned: Default::default() })
    }
}

impl Building {
    /// A directory on the store's file system, removed with the build.
    pub fn dir(&self) -> &Path {
        &self.staging.path
    }

    /// An image's configuration, and its layers, lowest first.
    pub fn base(&self, image: &Image) -> Result<(Map<String, Value>, Vec<BuiltLayer>), ImageError> {
        let (bytes, layers) = self.read(image)?;
        let config = serde_json::from_slice(&bytes).map_err(|error| ImageError::bad(&image.id, error.to_string()))?;
        Ok((config, layers))
    }

    /// Returns an image's configuration as the stored bytes, and its layers.
    pub(super) fn read(&self, image: &Image) -> Result<(Vec<u8>, Vec<BuiltLayer>), ImageError> {
        let id: Digest = image.id.parse().map_err(|_| ImageError::bad(&image.id, "its id is not a digest"))?;
        let path = self.store.blob_path(id);
        let bytes = fs::read(&path).map_err(|error| ImageError::io("read", &path, error))?;
        let diffs = ParsedConfig::parse(&bytes, &image.id, &self.store.limits)?.diff_ids;
        let index = self.store.index();
        let gone =
            || ImageError::NotFound { reference: image.id.clone(), place: "it was removed meanwhile".to_owned() };
        let record = index.images.get(&id).ok_or_else(gone)?;
        let layers: Vec<BuiltLayer> = record
            .layers
            .iter()
            .zip(diffs)
            .map(|(layer, diff)| BuiltLayer { chain: layer.chain, diff, size: layer.size })
            .collect();
        layers.iter().for_each(|layer| self.pin(layer.chain));
        // The image may have been removed between the index lookup and the pin.
        if layers.iter().any(|layer| !self.store.layer_path(layer.chain).is_dir()) {
            return Err(gone());
        }
        Ok((bytes, layers))
    }

    /// The path of the layer's tar-split file, which reproduces its original archive, if there is one.
    pub(super) fn recipe(&self, layer: &BuiltLayer) -> Option<PathBuf> {
        Some(self.store.recipe_path(layer.chain)).filter(|recipe| recipe.is_file())
    }

    /// Returns all fully qualified names of the image, including those by digest.
    pub(super) fn names(&self, image: &Image) -> Vec<String> {
        let index = self.store.index();
        index.names.iter().filter(|(_, id)| id.to_string() == image.id).map(|(name, _)| name.clone()).collect()
    }

    pub fn path(&self, layer: &BuiltLayer) -> PathBuf {
        self.store.layer_path(layer.chain)
    }

    /// Moves the directory into the store as the layer above `below`. Blocks.
    pub fn adopt(&self, below: &[BuiltLayer], dir: &Path) -> Result<BuiltLayer, ImageError> {
        let limit = self.store.limits.layers;
        if below.len() >= limit {
            return Err(ImageError::TooLarge { what: "the number of the image's layers".into(), limit: limit as u64 });
        }
        let Measured { diff, size, .. } = Measured::of(dir)?;
        let chain = Digest::chain(below.last().map(|layer| layer.chain), diff);
        self.pin(chain);
        let target = self.store.layer_path(chain);
        match fs::rename(dir, &target) {
            Ok(()) => {}
            // Another build produced the same layer.
            Err(error) if is_taken(&error) => {}
            Err(error) => return Err(ImageError::io("create", &target, error)),
        }
        Ok(BuiltLayer { chain, diff, size })
    }

    /// Validates image names before the build starts.
    pub fn check_names(names: &[String]) -> Result<(), ImageError> {
        names.iter().try_for_each(|name| Name::parse(name).map(drop))
    }

    /// Looks up a step's layer in the build cache and pins it.
    pub fn known_layer(&self, key: Digest) -> Option<BuiltLayer> {
        let layer = self.store.built.lock().layer(key)?;
        self.pin(layer.chain);
        self.store.layer_path(layer.chain).is_dir().then_some(layer)
    }

    pub fn remember_layer(&self, key: Digest, layer: BuiltLayer) {
        self.store.built.lock().keep_layer(key, layer);
    }

    pub fn known_content(&self, key: Digest) -> Option<Digest> {
        self.store.built.lock().content(key)
    }

    pub fn remember_content(&self, key: Digest, content: Digest) {
        self.store.built.lock().keep_content(key, content);
    }

    /// Persists the build cache. Also called after a failed build, so that the next one resumes from there.
    pub async fn save_cache(self: &Arc<Self>) -> Result<(), ImageError> {
        let this = self.clone();
        blocking(move || {
            let dir = this.store.layer_dir();
            fs::File::open(&dir)
                .and_then(|dir| Ok(nix::unistd::syncfs(&dir)?))
                .map_err(|error| ImageError::io("flush", &dir, error))?;
            let writing = this.store.write_lock();
            let cache = {
                let has_room =
                    roster_util::disk_space::has_room(&dir).map_err(|error| ImageError::io("measure", &dir, error))?;
                let index = this.store.index();
                let mut cache = this.store.built.lock();
                cache.trim(&index);
                if !has_room {
                    cache.clear();
                }
                cache.clone()
            };
            cache.write(&this.store.builds_path())?;
            this.store.sweep(&writing)
        })
        .await
    }

    /// Adds the image to the store under `names`, in addition to any names it already has.
    pub async fn finish(
        self: &Arc<Self>,
        config: Vec<u8>,
        layers: Vec<BuiltLayer>,
        names: Vec<String>,
    ) -> Result<String, ImageError> {
        let this = self.clone();
        blocking(move || {
            // Other nodes and registries would refuse the image.
            let limit = this.store.limits.document_bytes;
            if config.len() as u64 > limit {
                let what = "the size of the image's configuration (variables, labels, ports and history)".to_owned();
                return Err(ImageError::TooLarge { what, limit });
            }
            ParsedConfig::parse(&config, "the image that was built", &this.store.limits)?;
            let id = Digest::of(&config);
            let names = with_digest_names(&names, id)?;
            let writing = this.store.write_lock();
            let mut index = (*this.store.index()).clone();
            let is_known = index.images.contains_key(&id)
                && names.iter().all(|name| index.names.get(&name.to_string()) == Some(&id));
            if !is_known {
                sync_dir(&this.store.layer_dir())?;
                write_durably(&this.store.blob_path(id), &config)?;
                let layers = layers.iter().map(|layer| LayerRecord { chain: layer.chain, size: layer.size }).collect();
                index.images.insert(id, ImageRecord { layers, config_size: config.len() as u64 });
                for name in &names {
                    index.name(name, id, Some(Origin::Given));
                }
                this.store.replace_index(&writing, index)?;
            }
            Ok(id.to_string())
        })
        .await
    }

    /// Adds `names` to an existing image. Returns false if the image is not in the store.
    pub async fn name_again(self: &Arc<Self>, id: Digest, names: Vec<String>) -> Result<bool, ImageError> {
        let this = self.clone();
        blocking(move || {
            let writing = this.store.write_lock();
            let mut index = (*this.store.index()).clone();
            if !index.images.contains_key(&id) {
                return Ok(false);
            }
            let mut changed = false;
            for name in with_digest_names(&names, id)? {
                changed |= index.name(&name, id, Some(Origin::Given));
            }
            if changed {
                this.store.replace_index(&writing, index)?;
            }
            Ok(true)
        })
        .await
    }

    fn pin(&self, chain: Digest) {
        self.store.pin(chain);
        self.pinned.lock().push(chain);
    }
}

impl Drop for Building {
    fn drop(&mut self) {
        for chain in self.pinned.lock().drain(..) {
            self.store.unpin(chain);
        }
    }
}

/// Returns each name and its `name@id` form, which still refers to this image after the tag has moved.
fn with_digest_names(names: &[String], id: Digest) -> Result<Vec<Name>, ImageError> {
    let mut all = Vec::new();
    for name in names {
        let name = Name::parse(name)?;
        all.extend([name.with_digest(id), name]);
    }
    Ok(all)
}

/// Digest and sizes of a layer's tar archive, computed without storing it.
pub(super) struct Measured {
    pub(super) diff: Digest,
    /// Size of the archive in bytes.
    pub(super) archive: u64,
    /// Total size of the files in it.
    pub(super) size: u64,
}

impl Measured {
    pub(super) fn of(dir: &Path) -> Result<Self, ImageError> {
        let mut hashing = Hashing::new(io::sink());
        let written = Layers::open(&[dir.to_owned()]).and_then(|layers| layers.upper(&mut hashing));
        let size = written.map_err(|error| ImageError::io("read", dir, error))?;
        let (diff, archive) = hashing.finish();
        Ok(Self { diff, archive, size })
    }
}
