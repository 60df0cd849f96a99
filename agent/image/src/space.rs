//! Keeps downloads out of the disk's reserve, so that they never make a container's write fail.

use std::{
    collections::HashMap,
    io::{self, Read},
    path::Path,
};

use parking_lot::Mutex;
use roster_util::disk_space;

use crate::error::ImageError;

/// Bytes unpacked between checks. Small files take up to eight times their size in the archive.
const CHECK_BYTES: usize = 256 << 10;
/// The least growth of the free space after which an image that did not fit is tried again.
const MIN_GROWTH: u64 = 4 << 20;

/// The free bytes beyond the reserve.
pub(super) fn spare(directory: &Path) -> Result<u64, ImageError> {
    let room = disk_space::room(directory).map_err(|error| ImageError::io("measure", directory, error))?;
    Ok(room.free.saturating_sub(room.reserve))
}

/// A reader that fails once the disk that its data is written to has only its reserve left.
pub(super) struct Guarded<'a, R> {
    inner: R,
    directory: Option<&'a Path>,
    unchecked: usize,
}

impl<'a, R> Guarded<'a, R> {
    /// Without a directory, nothing is checked.
    pub(super) fn new(inner: R, directory: Option<&'a Path>) -> Self {
        Self { inner, directory, unchecked: 0 }
    }
}

impl<R: Read> Read for Guarded<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(directory) = self.directory
            && self.unchecked >= CHECK_BYTES
        {
            self.unchecked = 0;
            if spare(directory)? == 0 {
                return Err(ImageError::NoSpace { needed: None, spare: 0 }.into());
            }
        }
        let read = self.inner.read(buffer)?;
        self.unchecked += read;
        Ok(read)
    }
}

/// The images that did not fit, by reference.
#[derive(Debug, Default)]
pub(super) struct Shortages(Mutex<HashMap<String, Shortage>>);

#[derive(Clone, Copy, Debug)]
struct Shortage {
    needed: Option<u64>,
    spare: u64,
}

impl Shortages {
    /// Runs `fetch`, unless the image did not fit before and the disk of `directory` has hardly more space now.
    pub(super) async fn fetch_if_it_may_fit<T>(
        &self,
        directory: &Path,
        reference: &str,
        fetch: impl Future<Output = Result<T, ImageError>>,
    ) -> Result<T, ImageError> {
        let spare = spare(directory)?;
        {
            let mut shortages = self.0.lock();
            shortages.retain(|_, earlier| spare < earlier.spare + MIN_GROWTH.max(earlier.spare / 10));
            if let Some(earlier) = shortages.get(reference) {
                return Err(ImageError::NoSpace { needed: earlier.needed, spare });
            }
        }
        let result = fetch.await;
        let Err(ImageError::NoSpace { needed, .. }) = result else { return result };
        self.0.lock().insert(reference.to_owned(), Shortage { needed, spare });
        Err(ImageError::NoSpace { needed, spare })
    }
}
