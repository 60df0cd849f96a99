//! Protects the replicas of a node whose agent is too old to get a session. Its containers keep running, so the node is
//! kept under maintenance: otherwise it would count as lost, and its replicas would also be started elsewhere.

use std::time::Duration;

use roster_controller_core::state::{ClusterState, command::Command};
use roster_model::{id::NodeId, release::Release, time::Timestamp};

/// The agent's attempts to connect renew the maintenance. If its host fails, its replicas move after this time.
const MAINTENANCE: Duration = Duration::from_hours(1);

/// Whether the agent that last registered the node is too old to get a session.
pub(crate) fn is_refused(state: &ClusterState, node: &NodeId) -> bool {
    state.nodes.get(node).is_some_and(|node| node.description.agent_release() < Release::OLDEST_COMPATIBLE)
}

/// The command that begins or extends the node's maintenance. `None` while more than half of its time is left.
pub(crate) fn extend_maintenance(state: &ClusterState, node: &NodeId, now: Timestamp) -> Option<Command> {
    let is_due = state.nodes.get(node)?.maintenance.is_none_or(|current| current.until < now.plus(MAINTENANCE / 2));
    is_due.then(|| Command::BeginMaintenance { node: node.clone(), until: now.plus(MAINTENANCE) })
}

/// The command that lets the node's maintenance expire now. `None` if it is a longer one, which a user has begun.
pub(crate) fn end_maintenance(state: &ClusterState, node: &NodeId, now: Timestamp) -> Option<Command> {
    let until = state.nodes.get(node)?.maintenance?.until;
    (until <= now.plus(MAINTENANCE)).then(|| Command::BeginMaintenance { node: node.clone(), until: now })
}
