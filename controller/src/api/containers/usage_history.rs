//! Past resource usage, from the samples that the nodes keep.

use std::{ops::RangeInclusive, pin::pin, sync::Arc};

use futures::StreamExt;
use roster_controller_core::state::ClusterState;
use roster_model::{
    id::{NodeId, ServiceId},
    time::Timestamp,
};
use roster_proto::wire::{self, container_answer::Answer, container_request::Request};
use tonic::Status;

use crate::{
    api::Api,
    nodes::node_history::{ask_nodes, removed_nodes, scope, selected_nodes, selection},
    requests::filter::Selection,
    rpc::{
        pages::Pages,
        reply::{self, Reply, ReplyStream},
    },
};

const POINTS: RangeInclusive<u32> = 1..=2_000;

pub(super) fn stream(api: &Api, request: wire::UsageHistoryRequest) -> Reply<ReplyStream<wire::UsageHistoryResponse>> {
    let wire::UsageHistoryRequest { filter, removed, nodes: host, since, until, points } = request;
    if !POINTS.contains(&points) {
        return Err(Status::invalid_argument(format!("field points: must be from 1 to {}", POINTS.end())));
    }
    let (state, broker) = (api.cluster.read(), Arc::clone(&api.broker));
    let selection = selection(&state, filter, removed)?;
    if let Some(task) = selection.single_task().filter(|_| selection.single_slot(&state).is_none()) {
        return Err(Status::failed_precondition(format!(
            "usage is kept by replica, and task {task} is gone: name its replica"
        )));
    }
    let (stack, service) = scope(&selection);
    let until = until.unwrap_or(u64::MAX).min(api.cluster.now().0);
    let request = Request::ReadUsage(wire::ReadUsage { stack, service, host, since, until, points });
    Ok(reply::stream(&api.shutdown, async move |replies| {
        for reason in removed_nodes(state.clone(), selection.clone(), Timestamp(since)).await {
            let response = wire::UsageHistoryResponse { series: Vec::new(), gaps: vec![missing(&reason)] };
            if replies.send(Ok(response)).await.is_err() {
                return Ok(());
            }
        }
        let mut answers = pin!(ask_nodes(&state, &broker, selected_nodes(&state, &selection), request));
        while let Some((node, answers)) = answers.next().await {
            let gap = answers.as_ref().err().map(|reason| missing(reason));
            let series = answers.into_iter().flatten().filter_map(|answer| named(&state, &selection, &node, answer));
            for series in Pages::of(series.collect::<Vec<_>>()) {
                let response = wire::UsageHistoryResponse { series, gaps: gap.iter().cloned().collect() };
                if replies.send(Ok(response)).await.is_err() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }))
}

fn missing(reason: &str) -> String {
    format!("samples are missing: {reason}")
}

/// The series with its node and name, if it is selected.
fn named(state: &ClusterState, selection: &Selection, node: &NodeId, answer: Answer) -> Option<wire::UsageSeries> {
    let Answer::Series(series) = answer else { return None };
    let name = match series.service.parse::<ServiceId>() {
        Err(_) => node.to_string(),
        Ok(_) if selection.single_slot(state).is_some_and(|slot| slot.to_string() != series.slot) => return None,
        Ok(id) => match state.services.get(&id).and_then(|service| service.container.as_ref()) {
            Some(container) => container.name.to_string(),
            None => format!("{}.{}", id.name, series.slot),
        },
    };
    Some(wire::UsageSeries { node: node.to_string(), name, ..series })
}
