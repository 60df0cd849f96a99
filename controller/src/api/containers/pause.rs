//! Waits until containers are paused or resumed.

use std::{collections::BTreeSet, time::Duration};

use roster_controller_core::state::ClusterState;
use roster_model::{
    id::{TaskId, Version},
    task::Task,
};
use roster_proto::wire;
use tonic::Status;

use super::targets::name_of;
use crate::{cluster::Cluster, rpc::status::retry_safe};

/// A responsive agent needs only moments. An unresponsive one is reported to the caller after this time.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits until every task that has not exited is in the requested state, or until the timeout. Reaching that state once
/// is enough: another caller may have changed it again since.
pub(super) async fn until(
    cluster: &Cluster,
    tasks: &BTreeSet<TaskId>,
    paused: bool,
    version: Version,
) -> Result<wire::SetPausedResponse, Status> {
    let mut states = cluster.watch();
    let done = |state: &ClusterState| {
        state.version >= version
            && tasks.iter().all(|id| state.tasks.get(id).is_none_or(|task| has_state(task, paused)))
    };
    let waited = tokio::time::timeout(PAUSE_TIMEOUT, states.wait_for(|state| done(state))).await;
    if let Ok(Err(_)) = waited {
        return Err(retry_safe("the controller's store stopped: try again"));
    }
    drop(waited);
    let state = cluster.read();
    let mut response = wire::SetPausedResponse { version: version.0, ..Default::default() };
    for task in tasks.iter().filter_map(|id| state.tasks.get(id)) {
        if task.status.state.is_terminal() {
            let words = format!("{} ({}): it has exited in the meantime", task.name(), task.id);
            response.failures.push(words);
        } else if has_state(task, paused) {
            response.tasks.push(name_of(task));
        } else {
            let (what, node) = (if paused { "paused" } else { "resumed" }, task.node.as_ref());
            let node = node.map_or("-", |node| node.as_str());
            let name = task.name();
            response.failures.push(format!("{name} ({}): node {node} has not {what} it yet; it will", task.id));
        }
    }
    Ok(response)
}

fn has_state(task: &Task, paused: bool) -> bool {
    task.status.paused == paused || task.status.state.is_terminal()
}
