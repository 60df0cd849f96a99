//! Image garbage collection: removes long-unused images when the disk fills up, and reports which images cannot be
//! pulled again.
//!
//! The leader triggers it periodically and after builds and loads, because it knows which images services may roll back
//! to and what other nodes have.
//!
//! Guarantee: an image is removed only if nothing uses it, and it has no tag or its registry or two other nodes
//! have it.

use std::{
    collections::HashSet,
    fs::File,
    io,
    time::{Duration, SystemTime},
};

use roster_model::spec::sent_files;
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

/// An image used within this period is not removed, because an apply may be about to use it. One that was deployed
/// and has no tag any more is exempt.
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
            store.interrupted.remove_expired();
            for id in &in_use {
                // Ignore errors: the image may just have been removed.
                _ = File::open(store.blob_path(*id)).and_then(|blob| blob.set_modified(SystemTime::now()));
            }
            let deployed = store.deployed.lock().clone();
            remove_old(&store, |index, id, age| {
                if in_use.contains(&id) {
                    return false;
                }
                let tags = tags(index, id);
                if age < UNUSED_FOR {
                    return tags.is_empty() && deployed.contains(&id);
                }
                tags.iter().all(|tag| tag.starts_with(sent_files::NAME_PREFIX))
                    || surplus.contains(&id)
                    || is_pulled(index, id)
            })?;
            let index = store.index();
            {
                let mut deployed = store.deployed.lock();
                deployed.extend(in_use);
                deployed.retain(|id| index.images.contains_key(id));
            }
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
fn remove_old(store: &Store, may_go: impl Fn(&Index, Digest, Duration) -> bool) -> Result<(), ImageError> {
    let dir = store.layer_dir();
    let failed = |error: io::Error| ImageError::io("measure", &dir, error);
    if !is_filling(&dir, false).map_err(failed)? {
        return Ok(());
    }
    let index = store.index();
    let mut old: Vec<(Duration, Digest)> = index
        .images
        .keys()
        .filter_map(|id| {
            let used = store.blob_path(*id).metadata().and_then(|blob| blob.modified()).ok()?;
            Some((used.elapsed().unwrap_or_default(), *id))
        })
        .filter(|(age, id)| may_go(&index, *id, *age))
        .collect();
    old.sort_unstable();
    while let Some((age, id)) = old.pop()
        && is_filling(&dir, true).map_err(failed)?
    {
        let writing = store.write_lock();
        let mut index = (*store.index()).clone();
        // A build may have tagged the image again meanwhile.
        if !may_go(&index, id, age) {
            continue;
        }
        let Some(image) = index.images.remove(&id) else { continue };
        let names = index.names_of(id).join(", ");
        tracing::info!(image = %id, names, hours = age.as_secs() / 3600, "removing an unused image: the disk is filling up");
        index.names.retain(|_, of| *of != id);
        // The cache's file needs no update, because records without a layer are dropped when it is read.
        store.built.lock().evict_image(&image, &index);
        store.freeing(|| store.replace_index(&writing, index).and_then(|()| store.sweep(&writing)))?;
    }
    Ok(())
}

/// The image's tags in their short form.
fn tags(index: &Index, id: Digest) -> Vec<String> {
    let tags = index.names_of(id).into_iter().filter(|name| !name.contains('@'));
    tags.map(|tag| Name::parse(tag).map_or_else(|_| tag.to_owned(), |name| name.familiar())).collect()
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
