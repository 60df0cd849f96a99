//! Images that are being fetched, which other nodes may stream from this one at the same time.
//!
//! A fetch registers its image first (`Store::expect`), so that nodes directed here wait instead of being refused.
//! Each attempt is a separate [`InflightImage`], because another attempt may resolve the name to a different image.

use std::sync::Arc;

use tokio::sync::watch;

use crate::{layer::Content, meter::Meter, partial_layer::PartialLayer, reference::Name};

/// An image being fetched. Dropped with its last waiter.
#[derive(Debug, Default)]
pub(super) struct PendingImage {
    attempt: watch::Sender<Option<Arc<InflightImage>>>,
    pub(super) meter: Meter,
}

/// The image metadata that is known before its layers arrive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) config: Vec<u8>,
    /// Fully qualified names.
    pub(super) names: Vec<String>,
    /// Number of layers.
    pub(super) layers: usize,
}

#[derive(Debug)]
pub(super) struct InflightImage {
    pub(super) head: Head,
    layers: watch::Sender<Layers>,
}

#[derive(Debug, Default)]
struct Layers {
    /// Lowest first.
    begun: Vec<Layer>,
    /// No more layers will arrive.
    lost: bool,
}

#[derive(Clone, Debug)]
pub(super) enum Layer {
    Here(Content),
    Growing(Arc<PartialLayer>),
}

impl PendingImage {
    pub(super) fn begin(&self, config: &[u8], names: &[Name], layers: usize) -> Arc<InflightImage> {
        let head = Head { config: config.to_vec(), names: names.iter().map(ToString::to_string).collect(), layers };
        let inflight = Arc::new(InflightImage { head, layers: watch::Sender::default() });
        self.attempt.send_replace(Some(inflight.clone()));
        inflight
    }

    pub(super) fn watch(&self) -> watch::Receiver<Option<Arc<InflightImage>>> {
        self.attempt.subscribe()
    }
}

impl InflightImage {
    /// Publishes layer `number`, which is present or has started to arrive.
    pub(super) fn reach(&self, number: usize, layer: Layer) {
        self.layers.send_modify(|layers| {
            layers.begun.truncate(number);
            layers.begun.push(layer);
        });
    }

    pub(super) fn lose(&self) {
        self.layers.send_modify(|layers| layers.lost = true);
    }

    /// Waits for layer `number`. Returns `None` if it will never arrive.
    pub(super) async fn layer(&self, number: usize) -> Option<Layer> {
        let mut layers = self.layers.subscribe();
        let layers = layers.wait_for(|layers| layers.lost || layers.begun.len() > number).await.ok()?;
        layers.begun.get(number).cloned()
    }
}
