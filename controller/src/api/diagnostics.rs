//! Asks the nodes for what explains a slow or unreachable replica: downloads and listening sockets.
//!
//! Both only add detail to other output, so a node that fails or is slow is omitted.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use roster_controller_core::state::ClusterState;
use roster_model::{
    id::{NodeId, TaskId},
    task::Task,
};
use roster_proto::wire::{self, container_answer::Answer, container_request::Request};

use super::containers::targets;
use crate::nodes::broker::Broker;

const TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum responses of one node.
const MAX_ANSWERS: usize = 1_000;

pub(super) async fn listeners(state: &ClusterState, broker: &Arc<Broker>, ids: &[String]) -> wire::ListenersResponse {
    let tasks: Vec<Arc<Task>> =
        ids.iter().filter_map(|id| state.tasks.get(&TaskId::new(id.as_str()).ok()?).cloned()).collect();
    let requests = targets::by_node(&tasks)
        .into_iter()
        .map(|(node, tasks)| ask(state, broker, node, Request::Listeners(wire::ListenersRequest { tasks })));
    let mut listeners = BTreeMap::new();
    for wire::ContainerAnswer { task, answer } in join_all(requests).await.into_iter().flatten() {
        if let Some(Answer::Listeners(addresses)) = answer {
            listeners.insert(task, addresses);
        }
    }
    wire::ListenersResponse { listeners }
}

pub(super) async fn downloads(state: &ClusterState, broker: &Arc<Broker>) -> wire::DownloadsResponse {
    let requests =
        state.nodes.keys().map(|node| ask(state, broker, node, Request::Downloads(wire::DownloadsRequest {})));
    let (responses, mut downloads) = (join_all(requests).await, Vec::new());
    for (node, answers) in state.nodes.keys().zip(responses) {
        for answer in answers {
            if let Some(Answer::Download(download)) = answer.answer {
                downloads.push(wire::Download { node: node.to_string(), ..download });
            }
        }
    }
    wire::DownloadsResponse { downloads }
}

async fn ask(
    state: &ClusterState,
    broker: &Arc<Broker>,
    node: &NodeId,
    request: Request,
) -> Vec<wire::ContainerAnswer> {
    if !state.node_is_ready(node) {
        return Vec::new();
    }
    let answers = async { targets::whole(targets::ask(broker, node, request).await?, MAX_ANSWERS).await };
    tokio::time::timeout(TIMEOUT, answers).await.ok().and_then(Result::ok).unwrap_or_default()
}
