//! Asks the nodes for what only they know: past logs and resource usage.

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use roster_controller_core::state::{CertificateHolder, ClusterState};
use roster_model::{
    id::NodeId,
    node::NodeState,
    report::{Event, Subject},
    time::Timestamp,
};
use roster_proto::wire::{self, container_answer::Answer, container_request::Request};
use roster_util::task::blocking;
use tonic::Status;

use crate::{
    nodes::broker::{Broker, NodeRequestError},
    requests::filter::Selection,
};

/// Nodes that are asked at the same time.
pub(crate) const CONCURRENCY: usize = 64;
/// A node whose disk hangs must not keep the caller from the other nodes' data.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Responses that are read from one node; more are ignored.
const MAX_ANSWERS: usize = 10_000;

/// With `removed`, a name that no longer exists refers to the last object that had it.
pub(crate) fn selection(
    state: &ClusterState,
    filter: Option<wire::Filter>,
    removed: bool,
) -> Result<Selection, Status> {
    let resolve = if removed { Selection::resolve_past } else { Selection::resolve };
    Ok(resolve(state, &filter.unwrap_or_default())?)
}

/// The stack and the service by which nodes narrow their responses. Empty: all.
pub(crate) fn scope(selection: &Selection) -> (String, String) {
    let stack = selection.single_stack().map(ToString::to_string).unwrap_or_default();
    (stack, selection.single_service().map(ToString::to_string).unwrap_or_default())
}

/// Why a node's data is missing.
pub(crate) fn reason(state: &ClusterState, error: &NodeRequestError) -> String {
    match error {
        NodeRequestError::NoSession(node) => match state.nodes.get(node) {
            None => format!("node {node} was removed"),
            Some(it) if it.state == NodeState::Down => format!("node {node} has been Down since {}", it.since),
            Some(_) => error.to_string(),
        },
        _ => error.to_string(),
    }
}

/// Each node's responses, or why it has none, in the order of `nodes`.
pub(crate) fn ask_nodes<'a>(
    state: &'a ClusterState,
    broker: &'a Arc<Broker>,
    nodes: Vec<NodeId>,
    request: Request,
) -> impl futures::Stream<Item = (NodeId, Result<Vec<Answer>, String>)> + 'a {
    let one = move |node: NodeId| {
        let request = request.clone();
        async move {
            let answers = match tokio::time::timeout(TIMEOUT, collect(broker, &node, request)).await {
                Ok(answers) => answers.map_err(|error| reason(state, &error)),
                Err(_) => Err(format!("node {node} did not respond within {} seconds", TIMEOUT.as_secs())),
            };
            (node, answers)
        }
    };
    stream::iter(nodes).map(one).buffered(CONCURRENCY)
}

async fn collect(broker: &Arc<Broker>, node: &NodeId, request: Request) -> Result<Vec<Answer>, NodeRequestError> {
    let request = wire::request::Request::Container(wire::ContainerRequest { request: Some(request) });
    let (mut response, mut answers) = (broker.request(node, request).await?, Vec::new());
    while answers.len() < MAX_ANSWERS
        && let Some(part) = response.next_container().await
    {
        answers.extend(part?.answer);
    }
    Ok(answers)
}

pub(crate) fn selected_nodes(state: &ClusterState, selection: &Selection) -> Vec<NodeId> {
    state.nodes.keys().filter(|node| selection.has_node(node)).cloned().collect()
}

/// Why data is missing, for each removed node that had a selected task at or after `since`, according to the events.
pub(crate) async fn removed_nodes(state: Arc<ClusterState>, selection: Selection, since: Timestamp) -> Vec<String> {
    blocking(move || match find_removed_nodes(&state, &selection, since) {
        Ok(nodes) => nodes.into_iter().map(|node| reason(&state, &NodeRequestError::NoSession(node))).collect(),
        Err(error) => vec![format!("a node was removed, and the events that list its tasks are damaged: {error}")],
    })
    .await
}

fn find_removed_nodes(state: &ClusterState, selection: &Selection, since: Timestamp) -> io::Result<BTreeSet<NodeId>> {
    let removed_node = |event: &Event| {
        let (Subject::Task { task, service, slot }, Some(node)) = (&event.subject, &event.node) else { return None };
        let is_selected = event.at >= since && selection.has_past_task(task, service, slot, Some(node));
        (is_selected && !state.nodes.contains_key(node)).then(|| node.clone())
    };
    let mut nodes = BTreeSet::new();
    nodes.extend(state.recent_events().filter_map(|event| removed_node(event)));
    // Compressed events are slow to read, so stop at the last removal, which revoked the node's certificate.
    let removals = state.security.revoked.iter().filter(|(holder, _)| matches!(holder, CertificateHolder::Agent(_)));
    let last_removal = removals.map(|(_, at)| *at).max();
    let mut read_until = since.max(state.forgotten_events().at);
    for pack in state.packed_events().filter(|pack| pack.until >= since) {
        if last_removal.is_none_or(|at| at < read_until) {
            break;
        }
        nodes.extend(pack.events()?.iter().filter_map(removed_node));
        read_until = pack.until;
    }
    Ok(nodes)
}
