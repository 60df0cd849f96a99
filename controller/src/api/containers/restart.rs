//! Translates a restart request into a command.

use std::{collections::BTreeSet, sync::Arc};

use roster_controller_core::state::{ClusterState, Service, command::Command};
use roster_controller_planner::current_tasks;
use roster_model::id::{ServiceId, TaskId};
use tonic::Status;

use super::targets;
use crate::{images::resolve::local_pins, nodes::broker::Broker};

/// Returns the command and the services whose tasks it replaces.
pub(super) async fn command(
    state: &ClusterState,
    broker: &Arc<Broker>,
    names: &[String],
) -> Result<(Command, Vec<String>), Status> {
    let mut services: BTreeSet<ServiceId> = BTreeSet::new();
    let mut tasks: BTreeSet<TaskId> = BTreeSet::new();
    let mut touched: BTreeSet<ServiceId> = BTreeSet::new();
    for selection in targets::selections(state, names)? {
        let mut meant: Vec<&ServiceId> = state.services.keys().filter(|id| selection.has_service(id)).collect();
        if meant.len() > 1 {
            // The name is a stack's: do not restart its one-off services or its scheduled jobs.
            let lasts = |service: &Arc<Service>| service.one_off.is_none() && service.runs.is_none();
            meant.retain(|id| state.services.get(*id).is_some_and(lasts));
        }
        touched.extend(meant.iter().copied().cloned());
        match (selection.single_task(), selection.narrows_tasks()) {
            (Some(task), _) => _ = tasks.insert(task.clone()),
            (None, true) => {
                let current = meant.iter().flat_map(|id| current_tasks(state, id));
                tasks.extend(current.filter(|task| selection.has_task(task)).map(|task| task.id.clone()));
            }
            (None, false) => services.extend(meant.into_iter().cloned()),
        }
    }
    // Replicas of a service that is restarted as a whole need not be listed individually.
    tasks.retain(|task| state.tasks.get(task).is_none_or(|task| !services.contains(&task.service)));
    let images = local_pins::renewed(state, broker, &services).await;
    Ok((Command::Restart { services, tasks, images }, touched.iter().map(ToString::to_string).collect()))
}
