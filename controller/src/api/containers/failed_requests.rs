//! The failed requests that the nodes' HTTP proxies have logged. Any node may take a service's requests.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use roster_controller_core::state::ClusterState;
use roster_model::id::NodeId;
use roster_proto::wire::{self, FailedRequestsResponse, container_answer::Answer, container_request::Request};
use tonic::Status;

use super::targets;
use crate::{
    api::Api,
    nodes::{
        broker::Broker,
        node_history::{CONCURRENCY, reason, selected_nodes},
    },
    requests::filter::Selection,
    rpc::reply::{self, Reply, ReplyStream},
};

/// The log is in memory, and a node that hangs must not delay `why` or a follower for long.
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn stream(api: &Api, request: wire::FailedRequestsRequest) -> Reply<ReplyStream<FailedRequestsResponse>> {
    let wire::FailedRequestsRequest { filter, since, since_by_node } = request;
    let (state, broker) = (api.cluster.read(), Arc::clone(&api.broker));
    let selection = Selection::resolve(&state, &filter.unwrap_or_default())?;
    let proxied = state.services.values().filter(|service| service.spec.uses_proxy());
    let services = proxied.map(|service| &service.id).filter(|id| selection.has_service(id));
    let services = Vec::from_iter(services.map(ToString::to_string));
    if services.is_empty() {
        let subject = selection.single_service().map_or("the selected services".to_owned(), ToString::to_string);
        return Err(Status::failed_precondition(format!(
            "the requests to {subject} pass through no proxy: only those to a service with x-route or x-balance are \
             logged"
        )));
    }
    let replica = selection.single_service().zip(selection.single_slot(&state));
    let replica = replica.map(|(service, slot)| format!("{}.{slot}", service.name));
    Ok(reply::stream(&api.shutdown, async move |replies| {
        let reads = stream::iter(selected_nodes(&state, &selection)).map(|node| {
            let since = since_by_node.get(node.as_str()).copied().unwrap_or(since);
            read(&state, &broker, node, wire::ReadFailedRequests { services: services.clone(), since })
        });
        let mut responses = reads.buffer_unordered(CONCURRENCY).flat_map(stream::iter);
        while let Some(mut response) = responses.next().await {
            response.requests.retain(|request| replica.is_none() || request.replica == replica);
            if replies.send(Ok(response)).await.is_err() {
                break;
            }
        }
        Ok(())
    }))
}

/// One node's responses, with its name added, or else a gap that says why it has none.
async fn read(
    state: &ClusterState,
    broker: &Arc<Broker>,
    node: NodeId,
    request: wire::ReadFailedRequests,
) -> Vec<FailedRequestsResponse> {
    let missing = |reason: String| {
        let gaps = vec![format!("a proxy's failed requests are missing: {reason}")];
        vec![FailedRequestsResponse { gaps, ..Default::default() }]
    };
    let max_answers = 1 + request.services.len();
    let request = Request::FailedRequests(request);
    let answers = async { targets::whole(targets::ask(broker, &node, request).await?, max_answers).await };
    let answers = match tokio::time::timeout(TIMEOUT, answers).await {
        Ok(Ok(answers)) => answers,
        Ok(Err(error)) => return missing(reason(state, &error)),
        Err(_) => return missing(format!("node {node} did not respond within {} seconds", TIMEOUT.as_secs())),
    };
    let mut responses = Vec::new();
    for answer in answers {
        let Some(Answer::FailedRequests(mut response)) = answer.answer else { continue };
        for request in &mut response.requests {
            request.node = node.to_string();
        }
        for text in response.gaps.iter_mut().chain(&mut response.warnings) {
            *text = format!("node {node}: {text}");
        }
        responses.push(response);
    }
    responses
}
