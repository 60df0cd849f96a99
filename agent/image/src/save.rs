//! Writes images as `docker save` archives.
//!
//! A layer's archive is recreated from its directory: from the tar-split data recorded when it was unpacked or, for a
//! layer built on this node, by [`crate::layers::Layers::upper`]. Guarantees: writing fails if an archive does not match the digest in
//! the image's configuration. Not supported: layers for which neither works, such as those unpacked by agents that
//! recorded no tar-split data. They can only be omitted for a receiver that already has them.

use std::{
    io::{self, Write},
    path::PathBuf,
};

use roster_archive::image::ImageArchive;
use roster_util::task::blocking;

use super::{
    ImageStore,
    built::{Building, Measured},
    error::ImageError,
    store::not_here,
    tar_split,
};
use crate::layer::Content;

/// Placeholder directory in the manifest for omitted layers.
pub(super) const LEFT_OUT: &str = "of-the-base";

/// An image that is ready to be written as an archive.
#[derive(Debug)]
pub struct Saving {
    pub(super) names: Vec<String>,
    /// The configuration's file name in the archive, and its content.
    pub(super) config: (String, Vec<u8>),
    /// Each layer's file name in the archive, and its content unless it is omitted.
    pub(super) layers: Vec<(String, Option<Content>)>,
    _held: Building,
}

impl ImageStore {
    /// Prepares an image for saving. Omits the layers of the image `base`, unless that is empty, and those whose
    /// ChainIDs are in `present`. `all_names` includes names by digest.
    pub async fn saving(
        &self,
        reference: &str,
        base: &str,
        present: &[String],
        all_names: bool,
    ) -> Result<Saving, ImageError> {
        let image = self.resolve(reference).await?.ok_or_else(|| not_here(reference))?;
        let mut left_out: Vec<PathBuf> = match base {
            "" => Vec::new(),
            base => self.resolve(base).await?.ok_or_else(|| not_here(base))?.layers.to_vec(),
        };
        left_out.extend(present.iter().filter_map(|chain| Some(self.store.layer_path(chain.parse().ok()?))));
        let held = self.building()?;
        blocking(move || {
            let (config, layers) = held.read(&image)?;
            let mut written = Vec::new();
            for layer in &layers {
                let path = held.path(layer);
                if left_out.contains(&path) {
                    written.push((format!("{LEFT_OUT}/{}", layer.diff.hex()), None));
                    continue;
                }
                let recipe = held.recipe(layer);
                let size = match &recipe {
                    Some(recipe) => tar_split::length(recipe).map_err(|error| ImageError::io("read", recipe, error))?,
                    None => {
                        let Measured { diff, archive, .. } = Measured::of(&path)?;
                        if diff != layer.diff {
                            let what = "the original archive of one of its layers cannot be reproduced: load or pull the image again";
                            return Err(ImageError::bad(image.names.join(", "), what));
                        }
                        archive
                    }
                };
                let content = Content { dir: path, recipe, size, diff: layer.diff };
                written.push((format!("{}/layer.tar", layer.diff.hex()), Some(content)));
            }
            let mut names = held.names(&image);
            names.retain(|name| all_names || !name.contains('@'));
            let id = image.id.trim_start_matches("sha256:");
            Ok(Saving { names, config: (format!("{id}.json"), config), layers: written, _held: held })
        })
        .await
    }
}

impl Saving {
    /// Writes the archive. Blocks.
    pub fn write(&self, out: impl Write) -> io::Result<()> {
        let layers: Vec<&str> = self.layers.iter().map(|(name, _)| name.as_str()).collect();
        let mut archive = ImageArchive::begin(out, &self.names, (&self.config.0, &self.config.1), &layers)?;
        let mut done: Vec<&String> = Vec::new();
        for (name, content) in &self.layers {
            // An image may contain the same layer twice.
            let Some(content) = content.as_ref().filter(|_| !done.contains(&name)) else {
                continue;
            };
            done.push(name);
            archive.add(name, content.size, |out| content.write(out))?;
        }
        archive.finish()
    }
}
