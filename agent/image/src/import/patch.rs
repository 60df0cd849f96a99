//! Imports a layer from a patch: tar-split data that refers to the files of another image's layer, its base. rctl sends
//! a project's edited files in this way.
//!
//! Guarantee: the layer is verified and stored like any other, and does not depend on its base afterwards.

use std::{
    fs::File,
    io::{self, BufWriter, Read, Write},
    panic,
    path::Path,
    sync::mpsc::{self, SyncSender},
    thread,
};

use roster_archive::{Root, Xattrs};

use super::{Import, Pending};
use crate::{
    digest::Digest,
    error::ImageError,
    layer_reader::LayerFile,
    store::not_here,
    tar_split::{self, Content},
    unpack::base::{Base, BaseFile},
};

/// The capacity of a pipe on Linux.
const PIPE_BYTES: usize = 64 << 10;
/// More than the number of files that fit into the pipe and the buffers at its ends.
const MAX_REPORTED_FILES: usize = 1024;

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
        let (report, reported) = mpsc::sync_channel(MAX_REPORTED_FILES);
        let links = Base::new(base.directory(Path::new("")).map_err(|errno| failed(errno.into()))?, reported);
        let reassemble = move || {
            let mut writer = BufWriter::with_capacity(PIPE_BYTES, writer);
            tar_split::reassemble(patch, base, &mut writer, |content| report_file(content, &report))?;
            writer.flush()
        };
        thread::scope(|scope| {
            let reassembly = thread::Builder::new().spawn_scoped(scope, reassemble).map_err(failed)?;
            let added = self.add_layer_with_base(image, reader, None, place, Some(links));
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

/// Reports the file to the unpacking thread, if the archive has all of the file and the file has no extended
/// attributes. Returns the open file.
fn report_file(content: Content<'_>, report: &SyncSender<BaseFile>) -> io::Result<File> {
    let Content { path, source: LayerFile { file, stat }, offset, size } = content;
    if stat.st_size.cast_unsigned() == size && !Xattrs::Image.is_any_set(&file)? {
        // A file that cannot be reported is copied.
        _ = report.try_send(BaseFile { offset, path: path.to_owned(), stat });
    }
    Ok(file)
}
