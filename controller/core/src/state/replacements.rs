//! The replicas that are between two containers by Roster's choice, and not because of a failure or a user's stop.

use std::sync::Arc;

use roster_model::{
    cause::Cause,
    id::ServiceId,
    task::{Desired, Task, TaskState},
};

use super::ClusterState;

impl ClusterState {
    /// The service's tasks that were stopped for a replacement, which is neither up nor known to fail yet.
    pub fn tasks_being_replaced(&self, id: &ServiceId) -> Vec<Arc<Task>> {
        if !self.services.get(id).is_some_and(|service| service.is_applied() && !service.stopped && !service.removing) {
            return Vec::new();
        }
        self.tasks_now(id).unsteady().filter_map(|(_, tasks)| replaced_task(tasks)).cloned().collect()
    }
}

fn replaced_task(slot: &[Arc<Task>]) -> Option<&Arc<Task>> {
    let task = slot.iter().rfind(|task| !is_first_start(task))?;
    (task.is_stopped_for_replacement() && task.status.started.is_some() && task.status.state != TaskState::Orphaned)
        .then_some(task)
}

fn is_first_start(task: &Task) -> bool {
    let status = &task.status;
    let is_starting = !status.state.is_terminal() && !status.has_come_up();
    is_starting
        && task.desired == Desired::Run
        && task.attempt == 0
        && !matches!(status.cause, Some(Cause::NoNode { .. }))
}
