//! Image garbage collection after builds and loads, which can fill a disk between two periodic checks.

use std::{sync::Arc, time::Duration};

use roster_controller_core::state::ClusterState;
use roster_model::id::NodeId;
use roster_proto::wire::{self, request::Request};

use crate::nodes::broker::Broker;

/// Timeout for a node to remove old images.
const COLLECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Has the nodes remove old images if they are short of space.
pub(crate) async fn collect_garbage(state: Arc<ClusterState>, broker: Arc<Broker>, nodes: Vec<NodeId>) {
    let in_use = match super::in_use(&state) {
        Ok(in_use) => Vec::from_iter(in_use),
        Err(status) => {
            tracing::warn!(reason = status.message(), "cannot determine which images are in use; none is removed");
            return;
        }
    };
    let requests = nodes.iter().map(async |node| {
        let request = Request::ImageCare(wire::ImageCare { in_use: in_use.clone(), surplus: Vec::new() });
        let response = async { broker.request(node, request).await?.next().await.transpose() };
        match tokio::time::timeout(COLLECTION_TIMEOUT, response).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => tracing::debug!(%node, %error, "cannot remove old images"),
            Err(_) => tracing::debug!(%node, "removing old images timed out"),
        }
    });
    futures::future::join_all(requests).await;
}
