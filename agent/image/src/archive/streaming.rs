//! Unpacks the layers of an archive as they arrive, instead of spooling them first.
//!
//! This needs an archive that begins with a `manifest.json` of one image and its configuration, like those of a commit
//! and of a copy between nodes. The import keeps the layers, and finds them when it adds the image at the end.

use std::io::Read;

use roster_archive::read::printable;
use roster_model::image::ImageConfig;

use super::{DockerImage, Spool};
use crate::{
    error::ImageError,
    import::{Import, Pending},
    platform::host_architecture,
};

#[derive(Default)]
pub(super) struct Streaming {
    /// `None` until both documents have arrived, and for other archives.
    image: Option<StreamedImage>,
    has_read_manifest: bool,
    /// The names of the files that were unpacked.
    taken: Vec<String>,
}

struct StreamedImage {
    pending: Pending,
    /// The names of the layers' files, lowest first.
    layers: Vec<String>,
}

impl Streaming {
    pub(super) fn has_taken(&self, name: &str) -> bool {
        self.taken.iter().any(|taken| taken == name)
    }

    /// Unpacks the file if it is the lowest layer that the store lacks. Otherwise returns false without reading it.
    pub(super) fn take_layer(
        &mut self,
        import: &mut Import,
        spool: &Spool,
        name: &str,
        content: impl Read,
    ) -> Result<bool, ImageError> {
        if spool.files.len() == 2 && !self.has_read_manifest {
            self.has_read_manifest = true;
            self.image = StreamedImage::begin(import, spool)?;
        }
        let Some(StreamedImage { pending, layers }) = &mut self.image else { return Ok(false) };
        while pending.progress().0 < layers.len() && import.reuse_layer(pending) {}
        let is_next = layers.get(pending.progress().0).is_some_and(|next| next == name);
        // A repeated layer is unpacked again from the same file, and an `index.json` may refer to a blob.
        if !is_next || pending.is_next_layer_repeated() || name.starts_with("blobs/") || spool.file(name).is_ok() {
            return Ok(false);
        }
        import.add_layer(pending, content, None, &printable(name.as_bytes()))?;
        self.taken.push(name.to_owned());
        Ok(true)
    }
}

impl StreamedImage {
    fn begin(import: &Import, spool: &Spool) -> Result<Option<Self>, ImageError> {
        if !spool.files.contains_key("manifest.json") {
            return Ok(None);
        }
        let listed = DockerImage::read_all(spool, &import.store().limits)?;
        let [listed] = &listed[..] else { return Ok(None) };
        if !spool.files.contains_key(&listed.config) {
            return Ok(None);
        }
        let config = spool.document(&listed.config)?;
        // The load may skip an image of another architecture.
        if ImageConfig::from_json(&config).architecture.is_some_and(|built| built != host_architecture()) {
            return Ok(None);
        }
        let pending = import.image(config, listed.layers.len(), &printable(listed.config.as_bytes()))?;
        Ok(Some(Self { pending, layers: listed.layers.clone() }))
    }
}
