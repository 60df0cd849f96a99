//! The unpacked layers of failed pulls whose downloads were too large to store, kept for the next attempt.
//!
//! The layers stay in their staging directory, so a restart of the agent removes them.

use std::{
    collections::{BTreeMap, HashMap},
    path::PathBuf,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::Staging;
use crate::{digest::Digest, index::LayerRecord};

const MAX_AGE: Duration = Duration::from_secs(3600);

/// Dropping this deletes the layers, which blocks.
#[derive(Debug)]
pub(crate) struct UnpackedLayers {
    pub(crate) staging: Staging,
    /// By ChainID.
    pub(crate) layers: BTreeMap<Digest, (LayerRecord, PathBuf)>,
}

/// By image ID.
#[derive(Debug, Default)]
pub(crate) struct InterruptedPulls(Mutex<HashMap<Digest, (Instant, UnpackedLayers)>>);

impl InterruptedPulls {
    pub(crate) fn keep(&self, image: Digest, layers: UnpackedLayers) {
        self.0.lock().insert(image, (Instant::now(), layers));
    }

    pub(crate) fn take(&self, image: Digest) -> Option<UnpackedLayers> {
        self.0.lock().remove(&image).map(|(_, layers)| layers)
    }

    pub(crate) fn remove_expired(&self) {
        self.remove_older_than(MAX_AGE);
    }

    pub(crate) fn clear(&self) {
        self.remove_older_than(Duration::ZERO);
    }

    fn remove_older_than(&self, age: Duration) {
        // Collected first, so that the files are deleted without the lock.
        let removed: Vec<_> = self.0.lock().extract_if(|_, (since, _)| since.elapsed() >= age).collect();
        drop(removed);
    }
}
