//! Inspecting images, and pruning unused ones.

use std::collections::HashSet;

use nix::sys::statvfs::statvfs;
use roster_model::spec::sent_files;
use roster_util::task::blocking;

use super::{
    Image, ImageStore,
    error::ImageError,
    store::{Store, not_here},
};

impl ImageStore {
    /// Returns an image, its stored configuration, and the digest and size of each layer, lowest first.
    pub async fn details(&self, reference: &str) -> Result<(Image, Vec<u8>, Vec<(String, u64)>), ImageError> {
        let image = self.resolve(reference).await?.ok_or_else(|| not_here(reference))?;
        let held = self.building()?;
        blocking(move || {
            let (config, layers) = held.read(&image)?;
            let layers = layers.iter().map(|layer| (layer.diff.to_string(), layer.size)).collect();
            Ok((image, config, layers))
        })
        .await
    }

    /// Removes untagged images or, with `all`, every image. An image is kept unless `may_remove` accepts its ID.
    /// `clears_cache` also removes the build cache. Returns the removed images and the number of bytes freed.
    pub async fn prune(
        &self,
        all: bool,
        clears_cache: bool,
        may_remove: impl Fn(&String) -> bool,
    ) -> Result<(Vec<Image>, u64), ImageError> {
        let unwanted = |image: &Image| {
            // Every version of sent files has a generated tag, which does not show that a user wants the image.
            let is_tagged =
                image.names.iter().any(|name| !name.contains('@') && !name.starts_with(sent_files::NAME_PREFIX));
            (all || !is_tagged) && may_remove(&image.id)
        };
        let gone: Vec<Image> = self.list().await?.into_iter().filter(unwanted).collect();
        let (store, ids) = (self.store.clone(), gone.iter().map(|image| image.id.clone()).collect::<HashSet<_>>());
        let freed = blocking(move || {
            let before = free(&store)?;
            store.interrupted.clear();
            let writing = store.write_lock();
            store.freeing(|| {
                if clears_cache {
                    let mut cache = store.built.lock();
                    cache.clear();
                    cache.write(&store.builds_path())?;
                }
                let mut index = (*store.index()).clone();
                index.images.retain(|id, _| !ids.contains(&id.to_string()));
                index.names.retain(|_, id| !ids.contains(&id.to_string()));
                store.replace_index(&writing, index)?;
                store.sweep(&writing)
            })?;
            Ok(free(&store)?.saturating_sub(before))
        });
        Ok((gone, freed.await?))
    }
}

fn free(store: &Store) -> Result<u64, ImageError> {
    let dir = store.layer_dir();
    let disk = statvfs(&dir).map_err(|errno| ImageError::io("measure", &dir, errno))?;
    Ok(disk.blocks_available() * disk.fragment_size())
}
