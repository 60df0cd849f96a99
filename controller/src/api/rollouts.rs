//! Pauses, resumes and rolls back rollouts, and lists those that wait for the user.

use std::collections::BTreeSet;

use roster_controller_core::state::{
    ClusterState,
    command::{Command, RolloutAction},
};
use roster_model::{collect::CollectBTree, id::ServiceId};
use roster_proto::wire::{self, change_rollout_request::Action};
use tonic::{Request, Response, Status};

use super::Api;
use crate::{
    images::resolve::refuse_missing,
    requests::filter::Selection,
    rpc::{forward::requester, reply::Reply},
};

pub(super) async fn change_rollout(
    api: &Api,
    request: Request<wire::ChangeRolloutRequest>,
) -> Reply<wire::ChangeRolloutResponse> {
    let requester = requester(&request)?;
    let by = requester.name();
    let state = api.cluster.read();
    let (command, services) = command(&state, request.get_ref(), by)?;
    if request.get_ref().action() == Action::Undo {
        let specs = state.last_updated(&services).map(|(id, earlier)| (id.clone(), &earlier.spec.task)).collect();
        refuse_missing(&state, &api.broker, specs).await?;
    }
    let changed = api.cluster.change_for(requester, command).await?;
    let services = services.iter().map(ToString::to_string).collect();
    Ok(Response::new(wire::ChangeRolloutResponse { version: changed.version.0, services }))
}

/// The command for a request, and the services that it affects.
pub(super) fn command(
    state: &ClusterState,
    request: &wire::ChangeRolloutRequest,
    by: String,
) -> Result<(Command, BTreeSet<ServiceId>), Status> {
    let action = match request.action() {
        Action::Pause => RolloutAction::Pause,
        Action::Resume => RolloutAction::Resume,
        Action::Undo => RolloutAction::Undo,
        Action::Unspecified => return Err(Status::invalid_argument("field action: is missing")),
    };
    let services = services(state, &request.target)?;
    if action == RolloutAction::Undo {
        refuse_second_writer(state, &services)?;
    }
    Ok((Command::ChangeRollout { services: services.clone(), action, by }, services))
}

fn refuse_second_writer(state: &ClusterState, services: &BTreeSet<ServiceId>) -> Result<(), Status> {
    let undone = state.last_updated(services).map(|(id, _)| id.clone()).collect_set();
    match undone.iter().find_map(|id| Some((id, state.second_writer_after_rollback(id, &undone)?))) {
        Some((id, (volume, writer))) => Err(Status::failed_precondition(format!(
            "cannot undo the update of {id}: it would write to volume {volume} again, which {writer} has now; \
             `rctl rollback --prune {}` restores the whole stack",
            id.stack
        ))),
        None => Ok(()),
    }
}

/// The named service, or for a stack, its services that can be updated.
fn services(state: &ClusterState, target: &str) -> Result<BTreeSet<ServiceId>, Status> {
    let selection = Selection::named(state, target)?;
    if selection.narrows_tasks() {
        let message = format!("{target} is a single replica: name its service, or its stack");
        return Err(Status::invalid_argument(message));
    }
    let mut services: BTreeSet<ServiceId> =
        state.services.keys().filter(|id| selection.has_service(id)).cloned().collect_set();
    if services.len() > 1 {
        let updates = |id: &ServiceId| {
            let service = state.services.get(id);
            service.is_some_and(|service| service.is_applied() && !service.removing)
        };
        services.retain(updates);
    }
    match services.is_empty() {
        true => Err(Status::failed_precondition(format!("{target} has no service that could be updated"))),
        false => Ok(services),
    }
}

/// The held rollouts of the selected services, which wait for the user.
pub(super) fn held(state: &ClusterState, selection: &Selection) -> Vec<wire::HeldRollout> {
    let held = state.services.values().filter(|service| selection.has_service(&service.id));
    held.filter_map(|service| {
        Some(wire::HeldRollout { service: service.id.to_string(), hold: Some(service.hold()?.into()) })
    })
    .collect()
}
