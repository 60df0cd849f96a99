//! Image garbage collection: removes long-unused images when the disk fills up, and reports which images cannot be
//! pulled again.
//!
//! The leader triggers it periodically, because it knows which images services may roll back to and what other nodes
//! have. Guarantee: an image is removed only if nothing uses it, and its registry or two other nodes have it.

use std::{
    collections::HashSet,
    fs::File,
    io,
    time::{Duration, SystemTime},
};

use roster_proto::wire;
use roster_util::disk_space::is_filling;
use roster_util::task::blocking;

use super::{
    ImageStore,
    digest::Digest,
    error::ImageError,
    index::{Index, Origin},
    reference::{Name, NameVersion},
    store::Store,
};

/// An image used within this period is not removed.
const UNUSED_FOR: Duration = Duration::from_secs(3600);

impl ImageStore {
    /// `in_use` holds the ids of images in use, `surplus` those that enough other nodes have. Returns the remaining
    /// images that may not be in any registry.
    pub async fn care(
        &self,
        in_use: HashSet<String>,
        surplus: HashSet<String>,
    ) -> Result<Vec<wire::ImageKept>, ImageError> {
        let store = self.store.clone();
        blocking(move || {
            let ids = |ids: HashSet<String>| ids.iter().filter_map(|id| id.parse().ok()).collect::<HashSet<Digest>>();
            let (in_use, surplus) = (ids(in_use), ids(surplus));
            for id in &in_use {
                // Ignore errors: the image may just have been removed.
                _ = File::open(store.blob_path(*id)).and_then(|blob| blob.set_modified(SystemTime::now()));
            }
            remove_old(&store, |index, id| !in_use.contains(&id) && (surplus.contains(&id) || is_pulled(index, id)))?;
            let index = store.index();
            let kept = index.images.keys().filter(|id| !is_pulled(&index, **id)).map(|id| {
                let names = index.names_of(*id).into_iter().filter(|name| !name.contains('@'));
                wire::ImageKept { id: id.to_string(), names: names.map(str::to_owned).collect() }
            });
            Ok(kept.collect())
        })
        .await
    }
}

/// Removes images, least recently used first, until the disk has enough free space.
fn remove_old(store: &Store, may_go: impl Fn(&Index, Digest) -> bool) -> Result<(), ImageError> {
    let dir = store.layer_dir();
    let failed = |error: io::Error| ImageError::io("measure", &dir, error);
    if !is_filling(&dir, false).map_err(failed)? {
        return Ok(());
    }
    let index = store.index();
    let mut old: Vec<(Duration, Digest)> = index
        .images
        .keys()
        .filter(|id| may_go(&index, **id))
        .filter_map(|id| {
            let used = store.blob_path(*id).metadata().and_then(|blob| blob.modified()).ok()?;
            Some((used.elapsed().unwrap_or_default(), *id))
        })
        .filter(|(age, _)| *age >= UNUSED_FOR)
        .collect();
    old.sort_unstable();
    while let Some((age, id)) = old.pop()
        && is_filling(&dir, true).map_err(failed)?
    {
        let names = index.names_of(id).join(", ");
        tracing::info!(image = %id, names, hours = age.as_secs() / 3600, "removing an unused image: the disk is filling up");
        let writing = store.write_lock();
        let mut index = (*store.index()).clone();
        index.images.remove(&id);
        index.names.retain(|_, of| *of != id);
        store.freeing(|| store.replace_index(&writing, index).and_then(|()| store.sweep(&writing)))?;
    }
    Ok(())
}

/// Whether the image came from a registry, which presumably still has it.
fn is_pulled(index: &Index, id: Digest) -> bool {
    let names = || index.names.iter().filter(|(_, of)| **of == id).map(|(name, _)| name);
    let origins = || names().filter_map(|name| index.origins.get(name));
    // A name with a digest other than the image id refers to a manifest, and only registries assign those.
    let by_manifest = |name: &String| match Name::parse(name).map(|name| name.version) {
        Ok(NameVersion::Digest(digest)) => digest != id,
        _ => false,
    };
    !origins().any(|origin| *origin == Origin::Given) && (origins().next().is_some() || names().any(by_manifest))
}
