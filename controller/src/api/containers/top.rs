//! Lists the processes of several containers, streaming each node's results as they arrive.

use std::{collections::BTreeMap, sync::Arc};

use futures::StreamExt;
use roster_model::{collect::CollectBTree, id::NodeId, task::Task};
use roster_proto::wire::{self, container_answer::Answer, container_request::Request};
use tokio::sync::mpsc;
use tonic::Status;

use super::targets::{ask, by_node, name_of};
use crate::{
    nodes::broker::{Broker, NodeRequestError},
    requests::redaction::Redaction,
};

/// Nodes queried concurrently. Limited because a response can be a megabyte.
const MAX_CONCURRENT_NODES: usize = 8;

type Replies = mpsc::Sender<Result<wire::TopResponse, Status>>;

/// If a node cannot be queried, the failure is reported for each of its tasks.
pub(super) async fn send(
    broker: Arc<Broker>,
    tasks: Vec<Arc<Task>>,
    redaction: Redaction,
    replies: Replies,
) -> Result<(), Status> {
    let nodes = by_node(&tasks).into_iter();
    let asking: Vec<_> = nodes.map(|(node, ids)| of_node(&broker, node, ids, &tasks, redaction, &replies)).collect();
    let mut asked = futures::stream::iter(asking).buffer_unordered(MAX_CONCURRENT_NODES);
    while asked.next().await.is_some() {}
    Ok(())
}

async fn of_node(
    broker: &Arc<Broker>,
    node: &NodeId,
    ids: Vec<String>,
    tasks: &[Arc<Task>],
    redaction: Redaction,
    replies: &Replies,
) {
    let named = |task: &&Arc<Task>| ids.iter().any(|id| *id == task.id.as_str());
    let mut open: BTreeMap<String, wire::TaskName> =
        tasks.iter().filter(named).map(|task| (task.id.to_string(), name_of(task))).collect_map();
    let failed = match forward_processes(broker, node, ids, &mut open, redaction, replies).await {
        Ok(()) => "the agent reported nothing for this task".to_owned(),
        Err(error) => error.to_string(),
    };
    for task in open.into_values() {
        let missing = wire::TopResponse { task: Some(task), processes: None, failure: Some(failed.clone()) };
        if replies.send(Ok(missing)).await.is_err() {
            return;
        }
    }
}

/// Forwards the node's responses and removes the answered tasks from `open`.
async fn forward_processes(
    broker: &Arc<Broker>,
    node: &NodeId,
    tasks: Vec<String>,
    open: &mut BTreeMap<String, wire::TaskName>,
    redaction: Redaction,
    replies: &Replies,
) -> Result<(), NodeRequestError> {
    let mut answer = ask(broker, node, Request::Processes(wire::ListProcesses { tasks })).await?;
    while !open.is_empty()
        && let Some(part) = answer.next_container().await
    {
        let part = part?;
        let Some(task) = open.remove(&part.task) else { continue };
        let (processes, failure) = match part.answer {
            Some(Answer::Processes(mut processes)) => {
                redaction.redact_processes(&mut processes);
                (Some(processes), None)
            }
            Some(Answer::Refused(reason)) => (None, Some(reason)),
            _ => (None, Some("the agent's response is not a process list".to_owned())),
        };
        if replies.send(Ok(wire::TopResponse { task: Some(task), processes, failure })).await.is_err() {
            break;
        }
    }
    Ok(())
}
