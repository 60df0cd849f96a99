//! Finds layers that the target registry already has as part of other images: the base image or an earlier version.
//!
//! A node stores layers unpacked, and recompressing one gives a different blob than the original push did. So the blob
//! digests are read from the manifests of related local images that are named after that registry.

use std::{cmp::Reverse, sync::Arc};

use crate::{
    digest::Digest,
    error::ImageError,
    index::Index,
    manifest::digest_of,
    pull,
    reference::{Name, NameVersion},
    registry::Registries,
    store::Store,
};

/// Maximum number of manifests fetched, because registries count each one as a pull.
const MAX_MANIFEST_REQUESTS: usize = 4;

/// The blobs of the image's lowest layers, and the repository that has them.
#[derive(Debug, Default)]
pub(super) struct Related {
    repository: String,
    blobs: Vec<Digest>,
}

impl Related {
    /// Mounts the layer's blob if necessary. Returns its digest and size if the target repository now has it.
    pub(super) async fn mount(
        &self,
        registries: &Registries,
        target: &Name,
        layer: usize,
    ) -> Result<Option<(Digest, u64)>, ImageError> {
        let Some(blob) = self.blobs.get(layer).copied() else { return Ok(None) };
        let mut size = registries.has_blob(target, blob).await?;
        if size.is_none() && registries.mount_blob(target, blob, &self.repository).await? {
            size = registries.has_blob(target, blob).await?;
        }
        Ok(size.map(|size| (blob, size)))
    }
}

/// Finds the related image that shares the most layers. Errors are ignored, because they only cause more to be
/// uploaded.
pub(super) async fn find(store: &Arc<Store>, registries: &Registries, target: &Name, image: Digest) -> Related {
    let mut best = Related::default();
    for (shared, name) in candidates(&store.index(), target, image) {
        if shared <= best.blobs.len() {
            break;
        }
        match blobs_of(store, registries, &name, image).await {
            Ok(blobs) if blobs.len() > best.blobs.len() => best = Related { repository: name.repository, blobs },
            Ok(_) => {}
            Err(error) => tracing::debug!(%name, error = error.describe(), "its layers are not used for a push"),
        }
    }
    best
}

/// Returns the target and one name per other repository, each with its number of shared layers, most shared first.
fn candidates(index: &Index, target: &Name, image: Digest) -> Vec<(usize, Name)> {
    let mut all: Vec<(usize, Name)> = Vec::new();
    for (name, id) in &index.names {
        // Built images also have a `name@id` name, which no registry knows.
        let is_there = |name: &Name| name.registry == target.registry && name.version != NameVersion::Digest(*id);
        all.extend(Name::parse(name).ok().filter(is_there).map(|name| (shared(index, image, *id), name)));
    }
    all.sort_by_key(|(shared, name)| (Reverse(*shared), name != target, name.is_tag()));
    let mut seen = std::collections::BTreeSet::new();
    all.retain(|(_, name)| name == target || seen.insert(name.repository.clone()));
    all.truncate(MAX_MANIFEST_REQUESTS);
    all
}

/// Returns the shared blobs of the image that `name` resolves to at the registry, which may differ from the local one.
async fn blobs_of(
    store: &Arc<Store>,
    registries: &Registries,
    name: &Name,
    image: Digest,
) -> Result<Vec<Digest>, ImageError> {
    let (manifest, place) = (pull::manifest(store, registries, name).await?, name.familiar());
    let layers = manifest.layers().iter().take(shared(&store.index(), image, digest_of(manifest.config(), &place)?));
    let by_gzip = layers.take_while(|layer| layer.media_type().to_string().ends_with("gzip"));
    by_gzip.map(|layer| digest_of(layer, &place)).collect()
}

/// The number of bottom layers that two images share.
fn shared(index: &Index, one: Digest, other: Digest) -> usize {
    let layers = |id| index.images.get(&id).into_iter().flat_map(|image| &image.layers);
    layers(one).zip(layers(other)).take_while(|(one, other)| one.chain == other.chain).count()
}
