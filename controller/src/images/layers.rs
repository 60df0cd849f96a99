//! Finds the nodes onto which an archive can be loaded without the layers that they already have.

use std::{collections::BTreeSet, sync::Arc};

use futures::future::join_all;
use roster_controller_core::state::ClusterState;
use roster_model::{collect::CollectBTree, id::NodeId};
use roster_proto::wire::{self, request::Request};
use tonic::Status;

use super::{architectures, resolve, share::COPIES};
use crate::nodes::broker::Broker;

pub(crate) async fn find(
    state: &ClusterState,
    broker: &Arc<Broker>,
    request: wire::FindLayersRequest,
) -> Result<wire::FindLayersResponse, Status> {
    let is_named = !request.nodes.is_empty();
    // An archive may have a variant for each architecture, so each needs its own nodes.
    if !is_named && architectures::of_nodes(state).len() > 1 {
        return Ok(wire::FindLayersResponse::default());
    }
    let nodes = super::nodes(state, &request.nodes)?;
    let query = wire::LayerQuery { layers: request.layers };
    let found = join_all(nodes.iter().map(|node| find_on_node(broker, node, query.clone()))).await;
    let mut holders: Vec<(NodeId, BTreeSet<String>)> = nodes.into_iter().zip(found).collect();
    if !is_named {
        // The nodes with the most layers are enough, because they pass the image on to others.
        let most = holders.iter().map(|(_, layers)| layers.len()).max().unwrap_or_default();
        holders.retain(|(_, layers)| layers.len() == most);
        holders.truncate(COPIES);
    }
    let nodes = holders.iter().map(|(node, _)| node.to_string()).collect();
    let common = holders.into_iter().map(|(_, layers)| layers).reduce(|common, layers| &common & &layers);
    Ok(wire::FindLayersResponse { nodes, layers: common.into_iter().flatten().collect() })
}

/// Empty if the node does not answer. If it is needed, the load that follows reports the cause.
async fn find_on_node(broker: &Arc<Broker>, node: &NodeId, query: wire::LayerQuery) -> BTreeSet<String> {
    let response = resolve::seen_by(broker, node, Request::LayerQuery(query));
    match tokio::time::timeout(resolve::NODE_QUERY_TIMEOUT, response).await {
        Ok(Ok(seen)) => seen.into_iter().map(|layer| layer.reference).collect_set(),
        failure => {
            tracing::debug!(%node, ?failure, "a node has not listed its layers");
            BTreeSet::new()
        }
    }
}
