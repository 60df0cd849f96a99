//! Creates a single-layer image from a tar of files, such as the output of `rctl export`, `docker export` or
//! debootstrap and tar.
//!
//! Guarantees: the same archive with the same options gives the same image on every node.

use std::{
    fs,
    io::{self, Read},
    path::Path,
    sync::Arc,
};

use roster_util::task::blocking;
use serde_json::{Value, json};
use tokio::io::AsyncRead;

use super::{
    Image, ImageStore,
    commit::{Wanted, configuration, optional_tag},
    digest::Digest,
    error::ImageError,
    import::Import,
    index::Origin,
    pieces, pipe,
    platform::host_architecture,
    store::Store,
};

const PLACE: &str = "the archive";

impl ImageStore {
    /// Imports the archive. The image is unnamed if `wanted.name` is empty.
    pub async fn import(&self, wanted: Wanted, archive: impl AsyncRead + Send + Unpin) -> Result<Image, ImageError> {
        let (writer, reader) = pipe::pipe();
        let store = self.store.clone();
        let name = wanted.name.clone();
        let making = blocking(move || make(store, &wanted, reader));
        let (made, ()) = futures::join!(making, writer.send(pieces(archive)));
        self.brought(&name, made?).await
    }
}

/// Unpacks the archive and adds the image to the store. Blocks.
fn make(store: Arc<Store>, wanted: &Wanted, archive: impl Read) -> Result<Digest, ImageError> {
    let name = optional_tag(&wanted.name)?;
    let mut import = Import::begin(store, Some(Origin::Given))?;
    let (diff, dir) = import.first_layer(archive, PLACE)?;
    if let Some(problem) = detect_mistaken_archive(&dir).map_err(|error| ImageError::io("read", &dir, error))? {
        return Err(ImageError::bad(PLACE, problem));
    }
    let nothing = json!({
        "architecture": host_architecture(), "os": "linux", "config": {}, "rootfs": {"type": "layers", "diff_ids": []},
    });
    let config = configuration(nothing.to_string().as_bytes(), diff, wanted, "rctl image import")
        .map_err(|what| ImageError::bad("the image's configuration", what))?;
    let mut image = import.image(config, 1, PLACE)?;
    image.names = name.into_iter().collect();
    let is_there = import.reuse_layer(&mut image);
    debug_assert!(is_there, "it was just unpacked");
    let id = image.id();
    import.add_image(image);
    import.commit()?;
    Ok(id)
}

/// Detects archives that were probably imported by mistake: empty ones and saved images.
fn detect_mistaken_archive(dir: &Path) -> io::Result<Option<&'static str>> {
    if fs::read_dir(dir)?.next().is_none() {
        return Ok(Some("there are no files in it"));
    }
    let manifest = dir.join("manifest.json");
    // A symlink could point outside the layer.
    if !manifest.symlink_metadata().is_ok_and(|metadata| metadata.is_file()) {
        return Ok(None);
    }
    let images: Value = serde_json::from_reader(fs::File::open(manifest)?).unwrap_or_default();
    let is_image = images.get(0).is_some_and(|image| image.get("Config").is_some() && image.get("Layers").is_some());
    Ok(is_image.then_some("it is an image already: use `rctl image load`"))
}
