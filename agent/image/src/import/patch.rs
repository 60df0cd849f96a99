//! Imports a layer from a patch: tar-split data that refers to the files of another image's layer, its base. rctl sends
//! a project's edited files in this way.
//!
//! Guarantee: the layer is verified and stored like any other, and does not depend on its base afterwards.

use std::{
    io::{self, BufWriter, Read, Write},
    panic, thread,
};

use roster_archive::Root;

use super::{Import, Pending};
use crate::{digest::Digest, error::ImageError, store::not_here, tar_split};

/// The capacity of a pipe on Linux.
const PIPE_BYTES: usize = 64 << 10;

impl Import {
    /// Unpacks the image's next layer. `base_id` has the digits of the base's image ID.
    pub(crate) fn add_patched_layer(
        &mut self,
        image: &mut Pending,
        patch: impl Read + Send,
        base_id: &str,
        place: &str,
    ) -> Result<(), ImageError> {
        let base = &self.open_base(base_id, place)?;
        let failed = |error| ImageError::reading(place, error);
        let (reader, writer) = io::pipe().map_err(failed)?;
        let reassemble = move || {
            let mut writer = BufWriter::with_capacity(PIPE_BYTES, writer);
            tar_split::reassemble(patch, base, &mut writer, |file| file)?;
            writer.flush()
        };
        thread::scope(|scope| {
            let reassembly = thread::Builder::new().spawn_scoped(scope, reassemble).map_err(failed)?;
            let added = self.add_layer_with_base(image, reader, None, place, Some(base));
            match reassembly.join().unwrap_or_else(|payload| panic::resume_unwind(payload)) {
                // A broken pipe only means that unpacking has failed. Any other error has truncated its input.
                Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(failed(error)),
                _ => added,
            }
        })
    }

    /// Opens the base's layer, and keeps it from being removed during the import.
    fn open_base(&mut self, id: &str, place: &str) -> Result<Root, ImageError> {
        let id = Digest::from_hex(id).ok_or_else(|| ImageError::bad(place, "its name has no image ID"))?;
        let missing = || not_here(&id.to_string());
        let index = self.store.index();
        let [layer] = index.images.get(&id).ok_or_else(missing)?.layers[..] else {
            return Err(ImageError::bad(place, "its base must have exactly one layer"));
        };
        self.pinned.push(layer.chain);
        self.store.pin(layer.chain).ok_or_else(missing)?;
        let path = self.store.layer_path(layer.chain);
        Root::layer(&path).map_err(|error| ImageError::io("open", &path, error))
    }
}
