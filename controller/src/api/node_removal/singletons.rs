//! Stops the singletons of a node that still responds, before its forced removal lets their replacements start.
//!
//! Waiting for their lease would not do: `x-singleton: available` has none, and a removed agent takes no more orders.

use std::time::Duration;

use roster_controller_core::state::{
    ClusterState,
    command::{Change, Command, CommandError},
};
use roster_controller_planner::runs_once;
use roster_model::{
    cause::StopReason,
    id::NodeId,
    node::Availability,
    spec::TaskSpec,
    task::{Desired, Task},
};
use tokio::time::timeout;
use tonic::Status;

use crate::{
    api::Api,
    cluster::{ChangeError, Requester},
    rpc::status::retry_safe,
};

/// For requests in flight to finish, in addition to the grace periods of `pre_stop` and of the main process.
const STOP_MARGIN: Duration = Duration::from_secs(300);

pub(super) async fn stop(api: &Api, requester: &Requester, node: &NodeId) -> Result<(), Status> {
    let state = api.cluster.read();
    let longest_grace = running(&state, node).iter().filter_map(|(task, _)| state.longest_grace_period(task)).max();
    let Some(longest_grace) = longest_grace.filter(|_| state.node_is_ready(node)) else { return Ok(()) };
    // The drain keeps the replacements off this node, but alone it would wait until they can start elsewhere.
    let drain = Command::SetAvailability { node: node.clone(), availability: Availability::Drain };
    api.change(requester.without_id(), drain).await?;
    let limit = longest_grace.saturating_mul(2).saturating_add(STOP_MARGIN);
    timeout(limit, stop_all(api, requester, node)).await.map_err(|_| {
        Status::failed_precondition(format!(
            "node {node} has not stopped its singletons, which `rctl ps` shows: turn its host off, and try again"
        ))
    })?
}

async fn stop_all(api: &Api, requester: &Requester, node: &NodeId) -> Result<(), Status> {
    let mut states = api.cluster.watch();
    loop {
        let state = states.borrow_and_update().clone();
        let singletons = running(&state, node);
        if singletons.is_empty() {
            return Ok(());
        }
        // Only a lease can still end a singleton on a node that has stopped responding.
        if let Some((task, _)) = singletons.iter().find(|(_, spec)| !spec.is_leased() && !state.node_is_ready(node)) {
            return Err(Status::failed_precondition(format!(
                "node {node} has stopped responding, and the singleton {} may still run there: make sure that its host \
                 is off, and try again",
                task.name()
            )));
        }
        let mut changes = Vec::new();
        for (task, _) in singletons.iter().filter(|(task, _)| task.desired == Desired::Run) {
            changes.push(Change::StopTask { task: task.id.clone(), reason: StopReason::Moved });
        }
        if !changes.is_empty() {
            let plan = Command::ApplyPlan { base: state.plan_base, changes };
            match api.cluster.change_for(requester.without_id(), plan).await {
                Ok(_) | Err(ChangeError::Refused(CommandError::Stale { .. })) => {}
                Err(error) => return Err(error.into()),
            }
        }
        states.changed().await.map_err(|_| retry_safe("the controller is stopping: try again"))?;
    }
}

/// The singletons that may still run on the node, and that will be replaced. A single replica that writes to shared
/// storage counts as one.
fn running<'a>(state: &'a ClusterState, node: &'a NodeId) -> Vec<(&'a Task, &'a TaskSpec)> {
    let mut singletons = Vec::new();
    for task in state.tasks_on(node).filter(|task| !task.status.state.is_terminal()) {
        if let Some(spec) = state.task_spec(task)
            && state.services.get(&task.service).is_some_and(|service| !runs_once(service, task))
            && state.may_still_run(task)
        {
            singletons.push((task.as_ref(), spec.as_ref()));
        }
    }
    singletons
}
