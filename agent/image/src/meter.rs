//! Counts the bytes of an image's download, for users who wait for it.

use std::time::Instant;

use parking_lot::Mutex;
use roster_proto::wire;

use crate::{ImageStore, reference::Name};

#[derive(Debug, Default)]
pub(super) struct Meter(Mutex<Reading>);

#[derive(Clone, Copy, Debug, Default)]
struct Reading {
    /// `None` while the node only looks for a source.
    began: Option<Instant>,
    /// The bytes that an earlier attempt has left.
    resumed: u64,
    received: u64,
    /// 0 if unknown.
    total: u64,
}

impl Meter {
    pub(super) fn begin(&self, resumed: u64, total: u64) {
        *self.0.lock() = Reading { began: Some(Instant::now()), resumed, received: 0, total };
    }

    pub(super) fn count(&self, bytes: usize) {
        let mut reading = self.0.lock();
        reading.began.get_or_insert_with(Instant::now);
        reading.received += bytes as u64;
    }

    /// The share of the image that has arrived, if some has and its size is known.
    pub(super) fn share(&self) -> Option<f64> {
        let Reading { resumed, received, total, .. } = *self.0.lock();
        (total > 0 && received > 0).then(|| ((resumed + received) as f64 / total as f64).min(1.0))
    }
}

impl ImageStore {
    /// The images that are arriving from registries or from other nodes.
    pub fn downloads(&self) -> Vec<wire::Download> {
        let expected = self.store.expected.lock();
        let downloads = expected.iter().filter_map(|(reference, image)| {
            let Reading { began, resumed, received, total } = *image.upgrade()?.meter.0.lock();
            Some(wire::Download {
                node: String::new(),
                image: Name::parse(reference).map_or_else(|_| reference.clone(), |name| name.familiar()),
                bytes: resumed + received,
                total_bytes: total,
                bytes_per_second: (received as f64 / began?.elapsed().as_secs_f64().max(1.0)) as u64,
            })
        });
        let mut downloads: Vec<_> = downloads.collect();
        downloads.sort_by(|one, other| one.image.cmp(&other.image));
        downloads
    }
}
