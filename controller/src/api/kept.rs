//! Finds failed containers that are kept for inspection. Pure, except for querying the container's node.

use std::sync::Arc;

use roster_controller_core::state::ClusterState;
use roster_model::task::Task;
use roster_proto::wire::{self, container_answer::Answer, container_request::Request};
use tonic::Status;

use crate::{nodes::broker::Broker, requests::filter::Selection};

/// Maximum names listed in an error.
const LISTED: usize = 4;

/// The single failed container that the name refers to: a replica, a service with one replica, or a task id.
pub(super) fn find(state: &ClusterState, name: &str) -> Result<Arc<Task>, Status> {
    let selection = Selection::named(state, name)?;
    let services = state.services.keys().filter(|id| selection.has_service(id));
    let slots = services.flat_map(|id| state.slots_of(id).map(move |slot| (id, slot)));
    let kept = slots.filter_map(|(id, slot)| state.kept_task(id, slot)).filter(|task| selection.has_task(task));
    let found: Vec<&Arc<Task>> = kept.take(LISTED + 1).collect();
    match found.as_slice() {
        [task] => Ok(Arc::clone(task)),
        [] => Err(Status::failed_precondition(format!(
            "{name} has no failed container: each replica's last failed container is kept, until the replica or its \
             service is removed"
        ))),
        several => {
            let names: Vec<String> = several.iter().take(LISTED).map(|task| task.name()).collect();
            let names = names.join(", ");
            Err(Status::invalid_argument(format!(
                "{name} has several failed containers: name one of them, such as {names}"
            )))
        }
    }
}

/// The running task, or the kept failed task if `failed` is set or no task is running.
pub(super) fn running_or_kept(
    state: &ClusterState,
    name: &str,
    failed: bool,
    running: impl FnOnce() -> Result<Arc<Task>, Status>,
) -> Result<Arc<Task>, Status> {
    if failed {
        return find(state, name);
    }
    match running() {
        Err(none) if none.code() == tonic::Code::FailedPrecondition => find(state, name).map_err(|_| none),
        found => found,
    }
}

/// A description of why the task failed.
pub(super) fn failure(task: &Task) -> String {
    task.status.cause.as_ref().map_or_else(|| task.status.state.to_string(), ToString::to_string)
}

pub(super) async fn tell(broker: &Arc<Broker>, task: &Task) -> Result<wire::KeptResponse, Status> {
    let node = task.node.as_ref().ok_or_else(|| Status::internal("a failed task without a node"))?;
    let request = wire::ContainerRequest { request: Some(Request::Kept(task.id.to_string())) };
    let mut answer = broker.request(node, wire::request::Request::Container(request)).await?;
    let figures = match answer.next_container().await {
        Some(Ok(wire::ContainerAnswer { answer: Some(Answer::Kept(figures)), .. })) => figures,
        Some(Err(error)) => return Err(error.into()),
        _ => return Err(Status::internal(format!("node {node} sent an unexpected response"))),
    };
    Ok(wire::KeptResponse {
        task: Some(wire::TaskName { task: task.id.to_string(), name: task.name() }),
        node: node.to_string(),
        failure: failure(task),
        figures: Some(figures),
    })
}
