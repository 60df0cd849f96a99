//! Creates or updates a single service, for clients that have no Compose file.

use std::collections::BTreeMap;

use roster_controller_core::state::{ClusterState, command::Command};
use roster_model::{
    collect::CollectBTree,
    id::{NetworkName, ServiceId, VolumeName},
    spec::{DEFAULT_NETWORK, FileSource, NetworkSpec, ServiceSpec, StackSpec, VolumeSpec},
};
use roster_proto::wire;
use tonic::{Request, Response, Status};

use super::{Api, Reply, history, plain, validate::validated, version_gate};
use crate::{
    forward::requester,
    status::{invalid_id, malformed},
};

pub(super) async fn put(api: &Api, request: Request<wire::PutServiceRequest>) -> Reply<wire::ChangeResponse> {
    let requester = requester(&request)?;
    let by = requester.name();
    let (request, state) = (request.into_inner(), api.cluster.read());
    let version = request.version;
    let (id, stack) = stack(&state, request)?;
    let stored = state.services.get(&id).filter(|service| !service.removing).map(|service| service.version.0);
    // A repeated request finds the result of its first attempt, and gets that attempt's response.
    if stored != version && !requester.request_id.as_deref().is_some_and(|id| state.has_answered(id)) {
        return Err(match version {
            None => Status::already_exists(format!("the service {id} already exists")),
            Some(_) => Status::failed_precondition(format!("update out of sequence: {id} has changed; read it again")),
        });
    }
    let mut stack = version_gate::known_to_all(&state, validated(stack)?)?;
    let record = history::record(&state, &stack, by, None)?;
    // Applying the others would start those that are stopped, and give them secrets that were replaced meanwhile.
    stack.services.retain(|name, _| *name == id.name);
    let found = Box::new(api.findings(&state, &stack, true).await);
    let command = Command::PutStack { stack, prune: false, base: Some(state.version), record, found };
    let changed = api.cluster.change_for(requester, command).await?;
    Ok(Response::new(wire::ChangeResponse { version: changed.version.0 }))
}

/// The stack to plan: like the one that [`put`] applies, it has only this service.
pub(super) fn stack_to_plan(state: &ClusterState, request: wire::PutServiceRequest) -> Result<StackSpec, Status> {
    let (id, stack) = stack(state, request)?;
    let mut stack = version_gate::known_to_all(state, validated(stack)?)?;
    stack.services.retain(|name, _| *name == id.name);
    Ok(stack)
}

fn stack(state: &ClusterState, request: wire::PutServiceRequest) -> Result<(ServiceId, StackSpec), Status> {
    let id: ServiceId = request.service.parse().map_err(invalid_id)?;
    let spec = request.spec.ok_or_else(|| Status::invalid_argument("field spec: is missing"))?;
    let mut spec = ServiceSpec::try_from(spec).map_err(malformed)?;
    spec.task.plain = None;
    let stack = whole_stack(state, &id, spec, &plain::volumes(request.volumes)?);
    Ok((id, stack))
}

/// The service's stack as it is stored, with this spec for the service.
fn whole_stack(
    state: &ClusterState,
    id: &ServiceId,
    spec: ServiceSpec,
    new_volumes: &BTreeMap<VolumeName, VolumeSpec>,
) -> StackSpec {
    let others = state.services.values().filter(|it| it.id.stack == id.stack && it.is_applied() && !it.removing);
    let services = others.map(|other| (other.id.name.clone(), other.spec.clone())).chain([(id.name.clone(), spec)]);
    let mut stack = StackSpec::of_services(id.stack.clone(), services.collect_map());
    let owner = Some(&id.stack);
    let networks = state.networks.values().filter(|network| network.stack.as_ref() == owner);
    stack.networks = networks.map(|network| (network.name.clone(), network.spec.clone())).collect_map();
    for task in stack.services.values().map(|service| &service.task) {
        let used = task.networks.iter().map(|connection| &connection.network);
        let is_missing =
            |name: &&NetworkName| name.is_of_stack(&id.stack, DEFAULT_NETWORK) && !state.networks.contains_key(*name);
        stack.networks.extend(used.filter(is_missing).map(|name| (name.clone(), NetworkSpec::default())));
        stack.volumes.extend(task.volumes().map(|name| {
            let spec = match state.volumes.get(name) {
                Some(volume) if volume.stack.as_ref() == owner => volume.spec.clone(),
                Some(_) => VolumeSpec { external: true, ..VolumeSpec::default() },
                None => {
                    let mut services = state.services.values().filter(|it| it.id.stack == id.stack);
                    let template = services.find_map(|service| service.volume_templates.get(name));
                    new_volumes.get(name).or(template).cloned().unwrap_or_default()
                }
            };
            (name.clone(), spec)
        }));
        stack.files.extend(task.files.iter().map(|mount| {
            let own = state.files.get(&mount.file).filter(|file| file.stack.as_ref() == owner);
            (
                mount.file.clone(),
                own.map_or(FileSource::External, |it| FileSource::Kept { revision: it.revision.clone() }),
            )
        }));
    }
    stack
}
