//! Creates or updates a single service, for clients that have no Compose file.

use roster_controller_core::state::{ClusterState, command::Command};
use roster_model::{
    collect::CollectBTree,
    id::{ServiceId, ServiceName},
    spec::{ServiceSpec, StackSpec},
};
use roster_proto::wire;
use tonic::{Request, Response, Status};

use super::{Api, certificates, partial_stack::whole_stack, plain, stored_form};
use crate::{
    requests::{history, validate::validated},
    rpc::{
        forward::requester,
        reply::Reply,
        status::{invalid_id, malformed},
    },
};

pub(super) async fn put(api: &Api, request: Request<wire::PutServiceRequest>) -> Reply<wire::ChangeResponse> {
    let requester = requester(&request)?;
    let by = requester.name();
    let (request, state) = (request.into_inner(), api.cluster.read());
    let version = request.version;
    let deployed_before = request.deployed_before.iter().map(|name| name.parse::<ServiceName>());
    let mut deployed_before = deployed_before.try_collect_set().map_err(invalid_id)?;
    let (id, stack) = stack(&state, request)?;
    let stored = state.services.get(&id).filter(|service| !service.removing).map(|service| service.version.0);
    // A repeated request finds the result of its first attempt, and gets that attempt's response.
    if stored != version && !requester.request_id.as_deref().is_some_and(|id| state.has_answered(id)) {
        return Err(match version {
            None => Status::already_exists(format!("the service {id} already exists")),
            Some(_) => Status::failed_precondition(format!("update out of sequence: {id} has changed; read it again")),
        });
    }
    let mut stack = stored_form::of_stack(&state, validated(stack)?);
    certificates::check_stack(&api.vault, &state, &stack).await?;
    let record = Some(history::record(&state, &stack, by, None)?);
    // Applying the others would start those that are stopped, and give them secrets that were replaced meanwhile.
    stack.services.retain(|name, _| *name == id.name);
    let mut found = Box::new(api.findings(&state, &stack, Default::default()).await);
    // For this service itself, the entry would also decide what its update rolls back to.
    deployed_before.remove(&id.name);
    found.never_up.extend(deployed_before);
    let command = Command::PutStack { stack, prune: false, base: Some(state.version), record, found };
    let changed = api.cluster.change_for(requester, command).await?;
    Ok(Response::new(wire::ChangeResponse { version: changed.version.0, notes: Vec::new() }))
}

/// The stack to plan: like the one that [`put`] applies, it has only this service.
pub(super) fn stack_to_plan(state: &ClusterState, request: wire::PutServiceRequest) -> Result<StackSpec, Status> {
    let (id, stack) = stack(state, request)?;
    let mut stack = stored_form::of_stack(state, validated(stack)?);
    stack.services.retain(|name, _| *name == id.name);
    Ok(stack)
}

fn stack(state: &ClusterState, request: wire::PutServiceRequest) -> Result<(ServiceId, StackSpec), Status> {
    let id: ServiceId = request.service.parse().map_err(invalid_id)?;
    let spec = request.spec.ok_or_else(|| Status::invalid_argument("field spec: is missing"))?;
    let mut spec = ServiceSpec::try_from(spec).map_err(malformed)?;
    spec.task.plain = None;
    let stack = whole_stack(state, &id.stack, [(id.name.clone(), spec)].into(), &plain::volumes(request.volumes)?);
    Ok((id, stack))
}
