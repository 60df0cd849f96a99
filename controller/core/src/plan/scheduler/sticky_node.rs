//! A slot's sticky node (its home): the node that its next task prefers.

use roster_model::{
    cause::StopReason,
    id::{NodeId, ServiceId, Slot},
    task::{Desired, Task, TaskState},
};

use crate::state::ClusterState;

/// The node of the slot's last assigned task, even while that is being replaced. `None` if the slot is leaving the
/// node, or the task was rejected or orphaned there.
pub(super) fn home<'a>(state: &'a ClusterState, service: &ServiceId, slot: &Slot) -> Option<&'a NodeId> {
    state.tasks_in(service, slot).rfind(|task| task.node.is_some()).and_then(|task| stays(task))
}

/// The slot's sticky node at the time the task was created.
pub(super) fn sticky_node_before<'a>(state: &'a ClusterState, task: &Task) -> Option<&'a NodeId> {
    let older = state.tasks_in(&task.service, &task.slot).take_while(|other| other.id != task.id);
    older.filter(|older| older.node.is_some()).last().and_then(|task| stays(task))
}

fn stays(task: &Task) -> Option<&NodeId> {
    let leaves =
        matches!(task.desired, Desired::Stop(StopReason::ScaledDown | StopReason::Removed | StopReason::Moved));
    let stays = !leaves && !matches!(task.status.state, TaskState::Rejected | TaskState::Orphaned);
    task.node.as_ref().filter(|_| stays)
}
