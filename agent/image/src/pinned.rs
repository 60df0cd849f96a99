//! Finds images by `NAME@ID`, with which a service is pinned to a loaded image.

use crate::{digest::Digest, error::ImageError, index::Index, store::Store};

impl Store {
    /// Like [`Self::find`], but `NAME@ID` needs only the ID to match, because the name may have moved.
    pub(super) fn find_pinned(&self, index: &Index, reference: &str) -> Result<Option<Digest>, ImageError> {
        match (self.find(index, reference)?, reference.split_once('@')) {
            (None, Some((_, id))) => self.find(index, id),
            (found, _) => Ok(found),
        }
    }
}
