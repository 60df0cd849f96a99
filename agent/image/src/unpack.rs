//! Unpacks a layer's tar stream into a directory that overlayfs can use as a lower directory.
//!
//! Guarantees: nothing is created outside the directory ([`roster_archive::Root`]); owners, modes including setuid,
//! times, hard links, holes, and the `security.capability` and `user.*` xattrs are preserved; whiteouts are converted
//! to overlayfs format. A parent directory that the layer omits gets its attributes from the layers below. An entry
//! whose path contains a symlink is created where that symlink resolves in the container ([`route`]).
//!
//! Deliberately absent: device nodes. A container gets its `/dev` from the runtime, and an image's own nodes could
//! expose the host's disks, so they are skipped with a debug log. The one exception is the character device 0/0, a
//! whiteout.

pub(super) mod base;
mod layer;
mod read_ahead;
mod route;

use std::{
    cell::RefCell,
    io::{self, Read},
    path::{Path, PathBuf},
};

use roster_archive::read::{TarReader, Trailer};

use self::{base::Base, layer::Layer, read_ahead::read_ahead};
use crate::{
    compression::CompressionFormat,
    digest::{Digest, Hashing},
    error::ImageError,
    limits::Limits,
    space::Guarded,
    tar_split::{Recorded, Recorder},
};

/// Digests and sizes of an unpacked layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Unpacked {
    /// Digest and size of the input stream, compressed or not.
    pub(super) blob: Digest,
    pub(super) blob_size: u64,
    /// Digest of the uncompressed tar stream: the layer's DiffID.
    pub(super) diff: Digest,
    /// Total size of its files in bytes.
    pub(super) size: u64,
}

/// Where a layer's files are stored.
#[derive(Debug)]
pub(super) struct Destination<'d> {
    /// An empty directory.
    pub(super) directory: &'d Path,
    /// Another layer of the store. A file that is the same in it becomes a hard link to that one.
    pub(super) base: Option<Base>,
}

impl<'d> Destination<'d> {
    pub(super) fn new(directory: &'d Path) -> Self {
        Self { directory, base: None }
    }
}

/// Unpacks a layer (tar, plain or compressed). `lowers` are the layers below, lowest first. `budget` is the number of
/// uncompressed bytes allowed, and is decremented. `recorder` records the tar-split data, if possible.
pub(super) fn unpack(
    input: impl Read,
    place: &str,
    destination: Destination<'_>,
    lowers: &[PathBuf],
    budget: &mut u64,
    limits: &Limits,
    recorder: Option<Recorder>,
) -> Result<Unpacked, ImageError> {
    let target = destination.directory;
    let failed = |error| ImageError::reading(place, error);
    let (packing, input) = CompressionFormat::of(input).map_err(failed)?;
    // The offsets of a base's files are those in the input, and would be wrong after decompression.
    let base = if packing == CompressionFormat::Plain { destination.base } else { None };
    let destination = Destination { directory: target, base };
    let extract = |plain: &mut dyn Read| {
        let plain = Guarded::new(plain, limits.keeps_reserve.then_some(target));
        let plain = Budgeted { inner: plain, left: budget, limit: limits.unpacked_bytes, place };
        extract(plain, place, destination, lowers, limits, recorder)
    };
    match packing {
        // Hash only once: hashing is most of the work, and without compression both digests are the same.
        CompressionFormat::Plain => extract(&mut packing.decoder_for(input, place).map_err(failed)?),
        _ => {
            let mut blob = Hashing::new(input);
            let decoder = packing.decoder_for(&mut blob, place).map_err(failed)?;
            let unpacked =
                read_ahead(decoder, extract).map_err(|error| ImageError::io("start a thread for", target, error))??;
            io::copy(&mut blob, &mut io::sink()).map_err(failed)?;
            let (blob, blob_size) = blob.finish();
            Ok(Unpacked { blob, blob_size, ..unpacked })
        }
    }
}

/// Unpacks an uncompressed tar stream.
fn extract(
    plain: impl Read,
    place: &str,
    destination: Destination<'_>,
    lowers: &[PathBuf],
    limits: &Limits,
    recorder: Option<Recorder>,
) -> Result<Unpacked, ImageError> {
    let recipe = recorder.as_ref().map(|recorder| recorder.path().to_owned()).unwrap_or_default();
    let recorder = recorder.map(RefCell::new);
    let mut plain = Recorded { inner: Hashing::new(plain), recorder: recorder.as_ref() };
    let mut layer = Layer::begin(destination, lowers, place, limits, recorder.as_ref())?;
    let mut tar = TarReader::new(&mut plain, Trailer::Optional, limits.tar(limits.layer_entries));
    while let Some(entry) = tar.next_entry().map_err(|error| ImageError::tar(place, error))? {
        layer.add(&entry, tar.content())?;
    }
    let size = layer.finish()?;
    io::copy(&mut plain, &mut io::sink()).map_err(|error| ImageError::reading(place, error))?;
    let (diff, length) = plain.inner.finish();
    let recorded = recorder.map_or(Ok(()), |recorder| recorder.into_inner().finish());
    recorded.map_err(|error| ImageError::io("write", &recipe, error))?;
    Ok(Unpacked { blob: diff, blob_size: length, diff, size })
}

/// A reader that fails once a stream exceeds its size budget.
#[derive(Debug)]
pub(super) struct Budgeted<'b, R> {
    pub(super) inner: R,
    pub(super) left: &'b mut u64,
    pub(super) limit: u64,
    pub(super) place: &'b str,
}

impl<R: Read> Read for Budgeted<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(buffer)?;
        match self.left.checked_sub(n as u64) {
            Some(left) => *self.left = left,
            None => {
                let what = format!("the unpacked size of {}", self.place);
                return Err(ImageError::TooLarge { what, limit: self.limit }.into());
            }
        }
        Ok(n)
    }
}
