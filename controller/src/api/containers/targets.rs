//! Resolves names to containers and sends requests to their nodes.

use std::{collections::BTreeMap, sync::Arc};

use roster_controller_core::state::ClusterState;
use roster_model::{
    id::{NodeId, TaskId},
    task::{Task, TaskState},
};
use roster_proto::wire::{self, container_request};
use tonic::Status;

use crate::{
    api::kept,
    nodes::broker::{Answer, Broker, NodeRequestError},
    requests::filter::Selection,
};

/// Maximum names per request.
const MAX_TARGETS: usize = 1_000;
/// Maximum containers per request.
const MAX_TASKS: usize = 2_000;
/// Maximum names listed in an error.
const LISTED: usize = 4;

/// Resolves the names. Each must match something.
pub(in crate::api) fn selections(state: &ClusterState, names: &[String]) -> Result<Vec<Selection>, Status> {
    if names.is_empty() {
        return Err(Status::invalid_argument("name at least one service, replica or task"));
    }
    if names.len() > MAX_TARGETS {
        return Err(Status::invalid_argument(format!("up to {MAX_TARGETS} names can be given at once")));
    }
    names.iter().map(|name| Ok(Selection::named(state, name)?)).collect()
}

/// The running tasks that match the names. Each name must match at least one.
pub(super) fn running(state: &ClusterState, names: &[String]) -> Result<Vec<Arc<Task>>, Status> {
    let mut found: BTreeMap<TaskId, Arc<Task>> = BTreeMap::new();
    for (selection, name) in selections(state, names)?.iter().zip(names) {
        let mut none = true;
        for task in tasks(state, selection).filter(|task| runs(task)) {
            none = false;
            found.insert(task.id.clone(), Arc::clone(task));
            if found.len() > MAX_TASKS {
                return Err(too_many());
            }
        }
        if none {
            return Err(Status::failed_precondition(why_not(state, selection, name)));
        }
    }
    Ok(found.into_values().collect())
}

/// The single running task that the name refers to.
pub(in crate::api) fn one(state: &ClusterState, name: &str) -> Result<Arc<Task>, Status> {
    let mut found = running(state, std::slice::from_ref(&name.to_owned()))?;
    match (found.pop(), found.len()) {
        (Some(task), 0) => Ok(task),
        (last, _) => {
            let mut names: Vec<String> = found.iter().chain(&last).map(|task| task.name()).collect();
            names.sort();
            names.truncate(LISTED);
            let names = names.join(", ");
            Err(Status::invalid_argument(format!("{name} has several containers: name one of them, such as {names}")))
        }
    }
}

/// Like `one`, but returns the kept failed task if `failed` is set or no task is running.
pub(super) fn one_or_kept(state: &ClusterState, name: &str, failed: bool) -> Result<Arc<Task>, Status> {
    kept::running_or_kept(state, name, failed, || one(state, name))
}

pub(super) fn tasks<'a>(
    state: &'a ClusterState,
    selection: &'a Selection,
) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
    let services = state.services.keys().filter(|id| selection.has_service(id));
    services.flat_map(|id| state.tasks_of(id)).filter(|task| selection.has_task(task))
}

pub(super) fn runs(task: &Task) -> bool {
    task.status.state == TaskState::Running && task.node.is_some()
}

pub(super) fn too_many() -> Status {
    Status::resource_exhausted(format!("more than {MAX_TASKS} containers match: name fewer"))
}

fn why_not(state: &ClusterState, selection: &Selection, name: &str) -> String {
    let last = tasks(state, selection).max_by_key(|task| task.created);
    match last {
        None => format!("{name} has no container"),
        Some(task) => {
            let cause = task.status.cause.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default();
            format!("{name} has no running container; {} ({}) is {}{cause}", task.name(), task.id, task.status.state)
        }
    }
}

pub(in crate::api) fn by_node(tasks: &[Arc<Task>]) -> BTreeMap<&NodeId, Vec<String>> {
    let mut nodes: BTreeMap<&NodeId, Vec<String>> = BTreeMap::new();
    for task in tasks {
        if let Some(node) = &task.node {
            nodes.entry(node).or_default().push(task.id.to_string());
        }
    }
    nodes
}

pub(super) fn name_of(task: &Task) -> wire::TaskName {
    wire::TaskName { task: task.id.to_string(), name: task.name() }
}

/// Sends one request per node, covering all of its tasks. The nodes are queried concurrently.
pub(super) async fn ask_all(
    broker: &Arc<Broker>,
    tasks: &[Arc<Task>],
    request: impl Fn(Vec<String>) -> container_request::Request,
) -> Vec<(NodeId, Result<Vec<wire::ContainerAnswer>, NodeRequestError>)> {
    let request = &request;
    let answers = by_node(tasks).into_iter().map(async |(node, tasks)| {
        let most = tasks.len();
        let answers = async { whole(ask(broker, node, request(tasks)).await?, most).await };
        (node.clone(), answers.await)
    });
    futures::future::join_all(answers).await
}

pub(in crate::api) async fn ask(
    broker: &Arc<Broker>,
    node: &NodeId,
    request: container_request::Request,
) -> Result<Answer, NodeRequestError> {
    let request = wire::ContainerRequest { request: Some(request) };
    broker.request(node, wire::request::Request::Container(request)).await
}

/// Collects at most one response per task and ignores anything further from the agent.
pub(in crate::api) async fn whole(
    mut answer: Answer,
    most: usize,
) -> Result<Vec<wire::ContainerAnswer>, NodeRequestError> {
    let mut answers = Vec::new();
    while answers.len() < most
        && let Some(part) = answer.next_container().await
    {
        answers.push(part?);
    }
    Ok(answers)
}
