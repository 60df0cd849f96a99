//! Imports images into the store: layers are unpacked in a staging directory, then published atomically.
//!
//! Guarantees: until [`Import::commit`] has written the index, no part of the import is in the store; leftovers of a
//! crash are removed at the next open. Every layer is verified against the DiffID in its image's configuration, and
//! against the digest and size of its blob if those are known.

mod patch;

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    config::ParsedConfig,
    digest::Digest,
    error::ImageError,
    index::{ImageRecord, LayerRecord, Origin, sync_dir, write_durably},
    inflight::{InflightImage, Layer, PendingImage},
    layer::Content,
    limits::Limits,
    partial_layer::PartialLayer,
    progress::UnpackProgress,
    reference::Name,
    store::{Staging, Store, interrupted::UnpackedLayers, is_taken},
    tar_split::Recorder,
    unpack::{self, Destination, base::Base},
};

#[derive(Debug)]
pub(super) struct Import {
    store: Arc<Store>,
    staging: Staging,
    pinned: Vec<Digest>,
    /// Layers unpacked in staging, by their ChainID.
    unpacked: BTreeMap<Digest, (LayerRecord, PathBuf)>,
    images: Vec<Pending>,
    /// The origin to record for the images' tags.
    origin: Option<Origin>,
    /// Bytes that may still be unpacked.
    budget: u64,
}

/// An image whose layers are being added in order.
#[derive(Debug)]
pub(super) struct Pending {
    id: Digest,
    config: Vec<u8>,
    diff_ids: Vec<Digest>,
    /// The layers added so far.
    layers: Vec<LayerRecord>,
    pub(super) names: Vec<Name>,
    /// Progress, shared with nodes that stream the image from this one.
    inflight: Option<Arc<InflightImage>>,
}

/// The expected digest and size of a layer's blob.
#[derive(Clone, Copy, Debug)]
pub(super) struct Blob {
    pub(super) digest: Digest,
    pub(super) size: u64,
}

impl Import {
    pub(super) fn begin(store: Arc<Store>, origin: Option<Origin>) -> Result<Self, ImageError> {
        let staging = store.staging()?;
        let budget = store.limits.unpacked_bytes;
        let (pinned, unpacked, images) = (Vec::new(), BTreeMap::new(), Vec::new());
        Ok(Self { store, staging, pinned, unpacked, images, origin, budget })
    }

    /// Keeps the unpacked layers for the next import of the image.
    pub(super) fn suspend(mut self, image: Digest) -> Result<(), ImageError> {
        let staging = std::mem::replace(&mut self.staging, self.store.staging()?);
        self.store.interrupted.keep(image, UnpackedLayers { staging, layers: std::mem::take(&mut self.unpacked) });
        Ok(())
    }

    /// Takes over the layers of a suspended import. Call this before adding any.
    pub(super) fn resume(&mut self, image: Digest) {
        if let Some(UnpackedLayers { staging, layers }) = self.store.interrupted.take(image) {
            self.budget = self.budget.saturating_sub(layers.values().map(|(record, _)| record.size).sum());
            (self.staging, self.unpacked) = (staging, layers);
        }
    }

    pub(super) fn store(&self) -> &Arc<Store> {
        &self.store
    }

    pub(super) fn staging(&self) -> &std::path::Path {
        &self.staging.path
    }

    /// Begins an image that has `layers` layers.
    pub(super) fn image(&self, config: Vec<u8>, layers: usize, place: &str) -> Result<Pending, ImageError> {
        let diff_ids = ParsedConfig::parse(&config, place, &self.store.limits)?.diff_ids;
        if diff_ids.len() != layers {
            let what = format!("it lists {layers} layers, its configuration {}", diff_ids.len());
            return Err(ImageError::bad(place, what));
        }
        Ok(Pending { id: Digest::of(&config), config, diff_ids, layers: Vec::new(), names: Vec::new(), inflight: None })
    }

    /// Adds the image's next layer if the store already has it. Returns false if it must be fetched.
    pub(super) fn reuse_layer(&mut self, image: &mut Pending) -> bool {
        let chain = image.next_chain();
        let known = self.unpacked.get(&chain).map(|(record, _)| *record).or_else(|| {
            self.pinned.push(chain);
            self.store.pin(chain)
        });
        if let (Some(_), Some(inflight)) = (known, &image.inflight) {
            let layer = Content::of(self.path_of(chain), self.recipe_at(chain), image.next_diff());
            inflight.reach(image.layers.len(), Layer::Here(layer));
        }
        image.layers.extend(known);
        known.is_some()
    }

    /// Unpacks the image's next layer. May be retried after a failure.
    pub(super) fn add_layer(
        &mut self,
        image: &mut Pending,
        input: impl Read,
        blob: Option<Blob>,
        place: &str,
    ) -> Result<(), ImageError> {
        self.add_layer_with_base(image, input, blob, place, None)
    }

    /// For `base`, see [`Destination::base`].
    fn add_layer_with_base(
        &mut self,
        image: &mut Pending,
        input: impl Read,
        blob: Option<Blob>,
        place: &str,
        base: Option<Base>,
    ) -> Result<(), ImageError> {
        let budget = self.budget;
        let chain = image.next_chain();
        let target = self.staging.path.join(format!("layer-{}", chain.hex()));
        fs::create_dir(&target).map_err(|error| ImageError::io("create", &target, error))?;
        let growth = Arc::new(UnpackProgress::default());
        let unpacked = self.unpack(image, input, blob, place, Destination { directory: &target, base }, &growth);
        growth.end(unpacked.is_ok());
        let size = match unpacked {
            Ok(size) => size,
            Err(error) => {
                self.budget = budget;
                fs::remove_dir_all(&target).map_err(|error| ImageError::io("remove", &target, error))?;
                absent_is_fine(fs::remove_file(recipe_of(&target)))
                    .map_err(|error| ImageError::io("remove", &target, error))?;
                return Err(error);
            }
        };
        let record = LayerRecord { chain, size };
        self.unpacked.insert(chain, (record, target));
        image.layers.push(record);
        Ok(())
    }

    /// Unpacks the only layer of an image that has no configuration yet. Returns the layer's DiffID, for that
    /// configuration, and its directory.
    pub(super) fn first_layer(&mut self, input: impl Read, place: &str) -> Result<(Digest, PathBuf), ImageError> {
        let target = self.staging.path.join("layer-first");
        fs::create_dir(&target).map_err(|error| ImageError::io("create", &target, error))?;
        let limits = &self.store.limits;
        let recipe = recipe_of(&target);
        let recorder = Recorder::create(&recipe, Arc::default());
        let recorder = recorder.map_err(|error| ImageError::io("write", &recipe, error))?;
        let found =
            unpack::unpack(input, place, Destination::new(&target), &[], &mut self.budget, limits, Some(recorder))?;
        let chain = Digest::chain(None, found.diff);
        self.unpacked.insert(chain, (LayerRecord { chain, size: found.size }, target.clone()));
        Ok((found.diff, target))
    }

    /// Unpacks and verifies a layer. Returns the total size of its files.
    fn unpack(
        &mut self,
        image: &Pending,
        input: impl Read,
        blob: Option<Blob>,
        place: &str,
        destination: Destination<'_>,
        growth: &Arc<UnpackProgress>,
    ) -> Result<u64, ImageError> {
        let lowers: Vec<PathBuf> = image.layers.iter().map(|layer| self.path_of(layer.chain)).collect();
        // Downloads start on their own, whereas a user who loads an image may need the reserve for a repair.
        let limits = &Limits { keeps_reserve: self.origin != Some(Origin::Given), ..self.store.limits.clone() };
        let target = destination.directory;
        let recipe = recipe_of(target);
        let recorder = Recorder::create(&recipe, growth.clone());
        let recorder = recorder.map_err(|error| ImageError::io("write", &recipe, error))?;
        if let Some(inflight) = &image.inflight {
            let chain = image.next_chain();
            let place = (self.store.recipe_path(chain), self.store.layer_path(chain));
            let growing = PartialLayer { growth: growth.clone(), aside: (recipe, target.to_owned()), place };
            inflight.reach(image.layers.len(), Layer::Growing(Arc::new(growing)));
        }
        let found = unpack::unpack(input, place, destination, &lowers, &mut self.budget, limits, Some(recorder))?;
        let mismatch = |what: &str, expected: Digest, found: Digest| ImageError::DigestMismatch {
            what: format!("{what} {place}"),
            expected: expected.to_string(),
            found: found.to_string(),
        };
        if let Some(blob) = blob {
            if found.blob != blob.digest {
                return Err(mismatch("the blob of", blob.digest, found.blob));
            }
            if found.blob_size != blob.size {
                let what = format!("it should have {} bytes and has {}", blob.size, found.blob_size);
                return Err(ImageError::bad(place, what));
            }
        }
        let expected = image.next_diff();
        if found.diff != expected {
            return Err(mismatch("the content of", expected, found.diff));
        }
        Ok(found.size)
    }

    /// Adds an image whose layers are all present.
    pub(super) fn add_image(&mut self, image: Pending) {
        debug_assert_eq!(image.layers.len(), image.diff_ids.len(), "an image is added when it is whole");
        self.images.push(image);
    }

    fn path_of(&self, chain: Digest) -> PathBuf {
        match self.unpacked.get(&chain) {
            Some((_, path)) => path.clone(),
            None => self.store.layer_path(chain),
        }
    }

    /// The path of a present layer's tar-split file, which may not exist.
    fn recipe_at(&self, chain: Digest) -> PathBuf {
        match self.unpacked.get(&chain) {
            Some((_, path)) => recipe_of(path),
            None => self.store.recipe_path(chain),
        }
    }

    /// Publishes all layers and images. Returns the images without duplicates, in the order they were added.
    pub(super) fn commit(self) -> Result<Vec<Imported>, ImageError> {
        let store = self.store.clone();
        if !self.unpacked.is_empty() {
            // One `syncfs` makes thousands of small files durable. The index must not refer to data that a crash could
            // lose.
            fs::File::open(&self.staging.path)
                .and_then(|dir| Ok(nix::unistd::syncfs(&dir)?))
                .map_err(|error| ImageError::io("flush", &self.staging.path, error))?;
        }
        let writing = store.write_lock();
        let result = self.install(&writing);
        // Unpin first, so that the sweep can remove the installed layers if the index could not be written.
        drop(self);
        if result.is_err() {
            store.sweep(&writing)?;
        }
        result
    }

    fn install(&self, writing: &super::store::Writing<'_>) -> Result<Vec<Imported>, ImageError> {
        for (chain, (_, path)) in &self.unpacked {
            let target = self.store.layer_path(*chain);
            // Move the tar-split file first: without it, a layer's original archive cannot be reproduced.
            absent_is_fine(fs::rename(recipe_of(path), self.store.recipe_path(*chain)))
                .map_err(|error| ImageError::io("create", &target, error))?;
            match fs::rename(path, &target) {
                Ok(()) => {}
                // A concurrent import installed the same layer.
                Err(error) if is_taken(&error) => {}
                Err(error) => return Err(ImageError::io("create", &target, error)),
            }
        }
        sync_dir(&self.store.layer_dir())?;
        let mut index = (*self.store.index()).clone();
        let mut imported: Vec<Imported> = Vec::new();
        for image in &self.images {
            write_durably(&self.store.blob_path(image.id), &image.config)?;
            let record = ImageRecord { layers: image.layers.clone(), config_size: image.config.len() as u64 };
            index.images.insert(image.id, record);
            for name in &image.names {
                index.name(name, image.id, self.origin);
            }
            let names = image.names.iter().map(Name::familiar);
            match imported.iter_mut().find(|known| known.id == image.id) {
                Some(known) => known.names.extend(names),
                None => imported.push(Imported { id: image.id, names: names.collect() }),
            }
        }
        self.store.replace_index(writing, index)?;
        Ok(imported)
    }
}

/// An image of a committed import.
#[derive(Debug)]
pub(super) struct Imported {
    pub(super) id: Digest,
    /// The names that the import gave it, in their short form. It may have others from before.
    pub(super) names: Vec<String>,
}

impl Drop for Import {
    fn drop(&mut self) {
        for chain in self.pinned.drain(..) {
            self.store.unpin(chain);
        }
    }
}

impl Pending {
    pub(super) fn id(&self) -> Digest {
        self.id
    }

    /// Lets other nodes stream the image from now on. Its names must already be set.
    pub(super) fn show(&mut self, expected: &PendingImage) {
        self.inflight = Some(expected.begin(&self.config, &self.names, self.diff_ids.len()));
    }

    /// Returns the number of layers added so far, and the total.
    pub(super) fn progress(&self) -> (usize, usize) {
        (self.layers.len(), self.diff_ids.len())
    }

    fn next_diff(&self) -> Digest {
        self.diff_ids[self.layers.len()]
    }

    fn next_chain(&self) -> Digest {
        Digest::chain(self.layers.last().map(|layer| layer.chain), self.next_diff())
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if let Some(inflight) = &self.inflight {
            inflight.lose();
        }
    }
}

/// The path of the tar-split file next to a layer directory in staging.
fn recipe_of(layer: &Path) -> PathBuf {
    layer.with_extension("recipe")
}

fn absent_is_fine(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
