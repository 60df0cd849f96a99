//! Applies only some services of a stack. The revision still records the whole stack, so that a rollback restores it.

use std::collections::BTreeMap;

use roster_controller_core::state::ClusterState;
use roster_model::{
    collect::CollectBTree,
    id::{NetworkName, ServiceName, StackName, VolumeName},
    spec::{DEFAULT_NETWORK, FileSource, NetworkSpec, ServiceSpec, StackSpec, VolumeSpec},
};
use tonic::Status;

use crate::requests::history;

/// Reduces the stack to the named services and what they use. No name means all.
pub(super) fn select(mut stack: StackSpec, names: &[String], prune: bool) -> Result<StackSpec, Status> {
    if names.is_empty() {
        return Ok(stack);
    }
    if prune {
        return Err(Status::invalid_argument("field prune: cannot be used with `services`"));
    }
    if let Some(unknown) = names.iter().find(|name| stack.services.keys().all(|known| known.as_str() != *name)) {
        return Err(Status::invalid_argument(format!("field services: the stack has no service {unknown:?}")));
    }
    // The other services are still in the file, so they must not count as having left it.
    let unselected = stack.services.extract_if(.., |service, _| names.iter().all(|name| name != service.as_str()));
    stack.disabled_services.extend(unselected.map(|(service, _)| service));
    let tasks = || stack.services.values().map(|service| &service.task);
    let used = stack.services.values().flat_map(ServiceSpec::used_files).collect_set();
    stack.files.retain(|file, _| used.contains(file));
    stack.volumes.retain(|volume, _| tasks().flat_map(|task| task.volumes()).any(|mounted| mounted == volume));
    Ok(stack)
}

/// The whole stack after this part of it has been applied.
pub(super) fn completed(state: &ClusterState, part: StackSpec) -> StackSpec {
    let mut stack = whole_stack(state, &part.name, part.services, &part.volumes);
    let dropped_steps = stack.services.iter().filter(|(name, job)| stack.has_dropped_step(name, job));
    let dropped_steps = dropped_steps.map(|(name, _)| name.clone()).collect_set();
    stack.services.retain(|name, _| !dropped_steps.contains(name));
    (stack.snapshots, stack.no_default_copies) = (part.snapshots, part.no_default_copies);
    stack.networks.extend(part.networks);
    stack.volumes.extend(part.volumes);
    stack.files.extend(part.files);
    stack
}

/// The stack as it is stored, with these specs for some of its services.
pub(super) fn whole_stack(
    state: &ClusterState,
    stack_name: &StackName,
    specs: BTreeMap<ServiceName, ServiceSpec>,
    new_volumes: &BTreeMap<VolumeName, VolumeSpec>,
) -> StackSpec {
    let others = state.services.values().filter(|it| it.id.stack == *stack_name && it.is_applied() && !it.removing);
    let services =
        others.map(|other| (other.id.name.clone(), history::without_revisions(other.spec.clone()))).chain(specs);
    let mut stack = StackSpec::of_services(stack_name.clone(), services.collect_map());
    stack.snapshots = state.stack_snapshot_policy(stack_name);
    stack.no_default_copies = state.is_stack_exempt_from_default_copies(stack_name);
    let owner = Some(stack_name);
    let networks = state.networks.values().filter(|network| network.stack.as_ref() == owner);
    stack.networks = networks.map(|network| (network.name.clone(), network.spec.clone())).collect_map();
    for task in stack.services.values().map(|service| &service.task) {
        let used = task.networks.iter().map(|connection| &connection.network);
        let is_missing =
            |name: &&NetworkName| name.is_of_stack(stack_name, DEFAULT_NETWORK) && !state.networks.contains_key(*name);
        stack.networks.extend(used.filter(is_missing).map(|name| (name.clone(), NetworkSpec::default())));
        stack.volumes.extend(task.volumes().map(|name| {
            let spec = match state.volumes.get(name) {
                Some(volume) if volume.stack.as_ref() == owner => volume.spec.clone(),
                Some(volume) => {
                    let no_snapshots = volume.stack.is_none() && volume.no_default_copy;
                    VolumeSpec { external: true, no_snapshots, ..VolumeSpec::default() }
                }
                None => {
                    let mut services = state.services.values().filter(|it| it.id.stack == *stack_name);
                    let template = services.find_map(|service| service.volume_templates.get(name));
                    new_volumes.get(name).or(template).cloned().unwrap_or_default()
                }
            };
            (name.clone(), spec)
        }));
    }
    for id in stack.services.values().flat_map(ServiceSpec::used_files) {
        let own = state.files.get(&id).filter(|file| file.stack.as_ref() == owner);
        stack
            .files
            .insert(id, own.map_or(FileSource::External, |it| FileSource::Kept { revision: it.revision.clone() }));
    }
    stack
}
