//! Reports who has applied the stacks that a command would change. Clients ask their users; nothing is enforced here.

use std::collections::BTreeSet;

use roster_controller_core::{protocol::STACK_PROJECTS, state::ClusterState};
use roster_model::{
    collect::CollectBTree,
    id::{StackName, VolumeName},
};
use roster_proto::wire;
use tonic::Status;

use super::filter::Selection;

/// The longest path on Linux.
const MAX_PROJECT: usize = 4096;
const MAX_NAMES: usize = 10_000;

/// The project to store with an apply. `None` while a controller would drop it.
pub(super) fn checked_project(state: &ClusterState, project: Option<String>) -> Result<Option<String>, Status> {
    if project.as_ref().is_some_and(|project| project.len() > MAX_PROJECT) {
        return Err(Status::invalid_argument(format!("field project: is longer than {MAX_PROJECT} bytes")));
    }
    Ok(project.filter(|_| state.controllers_support(STACK_PROJECTS)))
}

pub(super) fn list(
    state: &ClusterState,
    request: &wire::StackOwnersRequest,
    caller: &str,
) -> Result<wire::StackOwnersResponse, Status> {
    let selected = match request.targets.len() + request.services.len() + request.volumes.len() {
        0 => state.history.keys().cloned().collect_set(),
        1..=MAX_NAMES => named_stacks(state, request),
        _ => return Err(Status::invalid_argument(format!("up to {MAX_NAMES} names can be given at once"))),
    };
    let mut stacks = Vec::new();
    for history in selected.iter().filter_map(|stack| state.history.get(stack)) {
        let Some(latest) = history.revisions.last() else { continue };
        stacks.push(wire::StackOwner {
            stack: history.stack.to_string(),
            user: latest.record.user().to_owned(),
            is_foreign: !history.was_applied_by(caller),
            project: history.project_of(caller).map(str::to_owned),
        });
    }
    Ok(wire::StackOwnersResponse { stacks })
}

/// Skips unknown and ambiguous names, which the command itself reports.
fn named_stacks(state: &ClusterState, request: &wire::StackOwnersRequest) -> BTreeSet<StackName> {
    let by_service = |name: &String| wire::Filter { service: Some(name.clone()), ..Default::default() };
    let services = request.services.iter().map(|name| Selection::resolve(state, &by_service(name)));
    let targets = request.targets.iter().map(|name| Selection::named(state, name));
    let mut stacks = BTreeSet::new();
    for selection in targets.chain(services).flatten() {
        stacks.extend(selection.single_stack().cloned());
        stacks.extend(selection.single_service().map(|service| service.stack.clone()));
    }
    for name in request.volumes.iter().filter_map(|name| name.parse::<VolumeName>().ok()) {
        let name = state.volume_copies.get(&name).map_or(&name, |copy| &copy.of);
        stacks.extend(state.volumes.get(name).and_then(|volume| volume.stack.clone()));
        stacks.extend(name.possible_owners().filter(|id| state.services.contains_key(id)).map(|id| id.stack));
    }
    stacks
}
