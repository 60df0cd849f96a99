//! One layer's tar stream becomes a directory that overlayfs can take as a lower directory.
//!
//! Guarantees: nothing is made outside the directory ([`super::beneath`]); owners, modes with setuid, times, hard
//! links, `security.capability` and `user.*` attributes are as the archive says; whiteouts take overlayfs' form. Where
//! a layer leaves out a directory it puts something into, that directory looks as it does in the layers below. What lies
//! behind a symbolic link to a directory goes where the link leads in the container ([`route`]).
//!
//! Deliberately absent: device nodes. A container gets its `/dev` from the runtime, an image's own would open the
//! host's disks; they are left out with a debug line. The one exception is the character device 0/0, a whiteout.

mod layer;
mod route;

use std::{
    cell::RefCell,
    io::{self, Read},
    path::{Path, PathBuf},
};

use roster_archive::read::{TarReader, Trailer};

use self::layer::Layer;
use super::{
    compression::Packing,
    digest::{Digest, HashingReader},
    error::ImageError,
    limits::Limits,
    recipe::{Recorded, Recorder},
};

/// What a layer turned out to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Unpacked {
    /// Of the stream as it came, compressed or not, and its length.
    pub(super) blob: Digest,
    pub(super) blob_size: u64,
    /// Of the tar stream within: the layer's DiffID.
    pub(super) diff: Digest,
    /// Bytes of its files.
    pub(super) size: u64,
}

/// Unpacks a layer (tar, plain or packed) into the empty directory `target`. `lowers` are the layers below,
/// lowest first. `budget` is what it may unpack to, and is used up by it. `recorder` writes down how to pack it again, where
/// that is possible.
pub(super) fn unpack(
    input: impl Read,
    place: &str,
    target: &Path,
    lowers: &[PathBuf],
    budget: &mut u64,
    limits: &Limits,
    recorder: Option<Recorder>,
) -> Result<Unpacked, ImageError> {
    let failed = |error| ImageError::reading(place, error);
    let extract = |plain: &mut dyn Read| {
        let plain = Budgeted { inner: plain, left: budget, limit: limits.unpacked_bytes, place };
        extract(plain, place, target, lowers, limits, recorder)
    };
    match Packing::of(input).map_err(failed)? {
        // Hashing is most of the work, and here both digests are the same.
        (packing @ Packing::Plain, input) => extract(&mut packing.undo(input, place).map_err(failed)?),
        (packing, input) => {
            let mut blob = HashingReader::new(input);
            let unpacked = extract(&mut packing.undo(&mut blob, place).map_err(failed)?)?;
            io::copy(&mut blob, &mut io::sink()).map_err(failed)?;
            let (blob, blob_size) = blob.finish();
            Ok(Unpacked { blob, blob_size, ..unpacked })
        }
    }
}

/// The same of a tar stream that is not packed.
fn extract(
    plain: impl Read,
    place: &str,
    target: &Path,
    lowers: &[PathBuf],
    limits: &Limits,
    recorder: Option<Recorder>,
) -> Result<Unpacked, ImageError> {
    let recipe = recorder.as_ref().map(|recorder| recorder.path().to_owned()).unwrap_or_default();
    let recorder = recorder.map(RefCell::new);
    let mut plain = Recorded { inner: HashingReader::new(plain), recorder: recorder.as_ref() };
    let mut layer = Layer::begin(target, lowers, place, limits, recorder.as_ref())?;
    let mut tar = TarReader::new(&mut plain, Trailer::Optional, limits.tar(limits.layer_entries));
    while let Some(entry) = tar.next_entry().map_err(|error| ImageError::tar(place, error))? {
        layer.add(&entry, &mut tar.content())?;
    }
    let size = layer.finish()?;
    io::copy(&mut plain, &mut io::sink()).map_err(|error| ImageError::reading(place, error))?;
    let (diff, length) = plain.inner.finish();
    let recorded = recorder.map_or(Ok(()), |recorder| recorder.into_inner().finish());
    recorded.map_err(|error| ImageError::io("write", &recipe, error))?;
    Ok(Unpacked { blob: diff, blob_size: length, diff, size })
}

/// Stops a stream that unpacks to more than it may.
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
