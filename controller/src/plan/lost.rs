//! What may be done about a task whose node no longer answers.

use roster_model::{
    cause::Cause,
    id::NodeId,
    node::NodeState,
    task::{Desired, Task},
};

use super::clock::Clock;
use crate::state::ClusterState;

/// Where a task stands, as its node is concerned.
pub(super) enum Whereabouts {
    /// Its node answers, or it has none yet.
    Known,
    /// It will not be heard of again: another may take its place. When its node comes back, the task is not in the
    /// node's set, and goes.
    Lost(NodeId),
    /// Nothing may be done for now, because of this.
    Held(Cause),
}

pub(super) fn whereabouts(state: &ClusterState, clock: &Clock, task: &Task) -> Whereabouts {
    let Some(id) = &task.node else { return Whereabouts::Known };
    let Some(node) = state.nodes.get(id) else { return Whereabouts::Lost(id.clone()) };
    if node.state == NodeState::Ready {
        return Whereabouts::Known;
    }
    // What people want stopped is given up under the brake as well: nothing new starts for it.
    if let Some(brake) = clock.brake_of(state, id).filter(|_| task.desired == Desired::Run) {
        return Whereabouts::Held(Cause::Braked { node: id.clone(), since: brake.since, until: brake.until });
    }
    let spec = state.task_spec(task);
    let leased = spec.is_some_and(|spec| spec.is_leased());
    // What ended with its lease is nothing to keep.
    if let Some(maintenance) = node.maintenance.filter(|_| !leased && task.desired == Desired::Run) {
        return Whereabouts::Held(Cause::InMaintenance { node: id.clone(), until: maintenance.until });
    }
    if spec.is_some_and(|spec| node.may_still_run(spec)) {
        let (node, since) = (id.clone(), node.since);
        let cause = if leased { Cause::WaitsForLease { node, since } } else { Cause::MayStillRun { node, since } };
        return Whereabouts::Held(cause);
    }
    Whereabouts::Lost(id.clone())
}
