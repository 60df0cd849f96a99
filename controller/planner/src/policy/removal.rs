//! Services that are removed together stop in reverse start order.

use std::sync::Arc;

use roster_controller_core::state::{ClusterState, Service};
use roster_model::task::Task;

use super::depends_on;

/// A dependent's task that must exit before the tasks of this service, which is being removed, are stopped.
pub(crate) fn waits_for<'a>(state: &'a ClusterState, service: &Service) -> Option<&'a Arc<Task>> {
    if !service.stops_last {
        return None;
    }
    let needs_it = |other: &&Arc<Service>| {
        other.removing && other.id.stack == service.id.stack && other.stops_before().any(|it| *it == service.id.name)
    };
    // Specs from before and after a change may form a dependency cycle, which must not deadlock.
    let needed = depends_on::transitive(state, service);
    let dependents = state.services.values().filter(needs_it).filter(|other| !needed.contains(&other.id.name));
    let answers = |task: &&Arc<Task>| task.node.as_ref().is_some_and(|node| state.node_is_ready(node));
    dependents.flat_map(|other| state.tasks_of(&other.id)).filter(answers).find(|task| !task.status.state.is_terminal())
}
