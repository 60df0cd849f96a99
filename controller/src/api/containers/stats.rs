//! Resource usage of containers or nodes: one sample, with one request per node.

use std::{collections::BTreeMap, sync::Arc};

use futures::StreamExt;
use roster_controller_core::state::ClusterState;
use roster_model::{collect::CollectBTree, id::TaskId, task::Task};
use roster_proto::wire::{self, container_answer::Answer, container_request::Request};
use tonic::Status;

use super::targets::{ask_all, name_of, runs, selections};
use crate::{
    nodes::{broker::Broker, node_history::ask_nodes},
    requests::filter::resolve_node,
};

/// Maximum tasks per response, which is then about two megabytes.
const MAX_TASKS: usize = 10_000;

/// The running tasks that match the names, or all running tasks if there are no names. An empty result is not an error:
/// a task may be restarting.
pub(super) fn tasks(state: &ClusterState, names: &[String]) -> Result<Vec<Arc<Task>>, Status> {
    let mut found: BTreeMap<TaskId, Arc<Task>> = BTreeMap::new();
    let mut add = |task: &Arc<Task>| {
        if runs(task) {
            found.insert(task.id.clone(), Arc::clone(task));
        }
        found.len() <= MAX_TASKS
    };
    let few = match names {
        [] => state.tasks.values().all(&mut add),
        names => {
            let selections = selections(state, names)?;
            selections.iter().all(|selection| super::targets::tasks(state, selection).all(&mut add))
        }
    };
    match few {
        true => Ok(found.into_values().collect()),
        false => Err(Status::resource_exhausted(format!(
            "more than {MAX_TASKS} containers match: name a stack or a service"
        ))),
    }
}

pub(super) async fn measure(broker: &Arc<Broker>, tasks: &[Arc<Task>]) -> wire::StatsResponse {
    let by_id: BTreeMap<&str, &Arc<Task>> = tasks.iter().map(|task| (task.id.as_str(), task)).collect_map();
    let mut response = wire::StatsResponse::default();
    for (node, answers) in ask_all(broker, tasks, |tasks| Request::Measure(wire::MeasureContainers { tasks })).await {
        match answers {
            Err(error) => response.failures.push(error.to_string()),
            Ok(answers) => {
                for answer in answers {
                    // A task that has exited in the meantime has no usage to report.
                    if let Some(task) = by_id.get(answer.task.as_str())
                        && let Some(Answer::Usage(usage)) = answer.answer
                    {
                        response.tasks.push(wire::TaskUsage {
                            task: Some(name_of(task)),
                            service: task.service.to_string(),
                            node: node.to_string(),
                            usage: Some(*usage),
                        });
                    }
                }
            }
        }
    }
    response
}

/// Measures the named nodes, or all that are Ready.
pub(super) async fn measure_nodes(
    state: &ClusterState,
    broker: &Arc<Broker>,
    names: &[String],
) -> Result<wire::StatsResponse, Status> {
    let nodes = match names {
        [] => state.nodes.keys().filter(|node| state.node_is_ready(node)).cloned().collect_set(),
        names => names.iter().map(|name| resolve_node(state, name)).collect::<Result<_, _>>()?,
    };
    let mut response = wire::StatsResponse::default();
    let answers = ask_nodes(state, broker, nodes.into_iter().collect(), Request::MeasureHost(Default::default()));
    for (node, answers) in answers.collect::<Vec<_>>().await {
        match answers.map(|mut answers| answers.pop()) {
            Ok(Some(Answer::Usage(usage))) => {
                response.nodes.push(wire::NodeUsage { node: node.to_string(), usage: Some(*usage) });
            }
            Ok(_) => response.failures.push(format!("node {node} sent an unexpected response")),
            Err(reason) => response.failures.push(reason),
        }
    }
    Ok(response)
}
