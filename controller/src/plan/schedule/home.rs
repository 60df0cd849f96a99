//! Where is a replica at home?

use roster_model::{
    id::{NodeId, ServiceId, Slot},
    task::{Desired, StopReason, Task, TaskState},
};

use crate::state::ClusterState;

/// The node that the slot's last task had, also while it is being replaced; `None` where the slot is leaving it, or
/// could not be made there.
pub(super) fn home<'a>(state: &'a ClusterState, service: &ServiceId, slot: &Slot) -> Option<&'a NodeId> {
    state.tasks_in(service, slot).rfind(|task| task.node.is_some()).and_then(|task| stays(task))
}

/// What was the slot's home when the task came.
pub(super) fn home_before<'a>(state: &'a ClusterState, task: &Task) -> Option<&'a NodeId> {
    let older = state.tasks_in(&task.service, &task.slot).take_while(|other| other.id != task.id);
    older.filter(|older| older.node.is_some()).last().and_then(|task| stays(task))
}

fn stays(task: &Task) -> Option<&NodeId> {
    let leaves =
        matches!(task.desired, Desired::Stop(StopReason::ScaledDown | StopReason::Removed | StopReason::Moved));
    let stays = !leaves && !matches!(task.status.state, TaskState::Rejected | TaskState::Orphaned);
    task.node.as_ref().filter(|_| stays)
}
