//! Adapts a stack to the services that are stored, so that applying an unchanged file changes nothing.

use std::sync::Arc;

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    id::{NetworkName, ServiceId, ServiceName},
    spec::{DEFAULT_NETWORK, EndpointMode, FileSource, NetworkSpec, ServiceSpec, StackSpec},
};
use tonic::Status;

use crate::requests::history::without_revisions;

/// The stack as it is to be stored.
pub(super) fn of_stack(state: &ClusterState, mut stack: StackSpec) -> StackSpec {
    if is_unchanged_since_first_release(state, &stack) {
        convert_to_first_release(&mut stack);
    }
    // Only deployed services matter, and others would give an unchanged file a new revision.
    stack.disabled_services.retain(|name| {
        let is_deployed = state.services.contains_key(&ServiceId::new(stack.name.clone(), name.clone()));
        !stack.services.contains_key(name) && is_deployed
    });
    let is_upgrading = state.oldest_outdated_controller().is_some();
    for (name, spec) in &mut stack.services {
        // A controller of the previous release would drop this field.
        spec.restart.is_omitted &= !is_upgrading;
        // Earlier releases did not store that a service is a job. That alone does not count as a change.
        let stored = state.services.get(&ServiceId::new(stack.name.clone(), name.clone()));
        let is_same =
            |stored: &Arc<Service>| !stored.spec.job && ServiceSpec { job: true, ..stored.spec.clone() } == *spec;
        spec.job = spec.job && !stored.is_some_and(is_same);
    }
    // A client without the content of one of the stack's own secrets sends it as external. It stays the stack's.
    for (id, source) in stack.files.iter_mut().filter(|(_, source)| **source == FileSource::External) {
        if let Some(own) = state.files.get(id).filter(|file| file.stack.as_ref() == Some(&stack.name)) {
            *source = FileSource::Kept { revision: own.revision.clone() };
        }
    }
    stack
}

/// Earlier releases stored a count of GPUs as the first numbers. Their services keep those until their containers are
/// replaced for another reason. The stack's images must be pinned already.
pub(super) fn keep_numbered_gpus(state: &ClusterState, stack: &mut StackSpec) {
    for (name, spec) in stack.services.iter_mut().filter(|(_, spec)| !spec.task.rights.gpu_counts.is_empty()) {
        let stored = state.services.get(&ServiceId::new(stack.name.clone(), name.clone()));
        let Some(stored) = stored.filter(|stored| !stored.needs_current_agent(stored.spec_version)) else { continue };
        let mut numbered = spec.task.clone();
        numbered.rights.cdi = spec.task.rights.required_devices().collect();
        numbered.rights.gpu_counts.clear();
        if numbered == without_revisions(stored.spec.clone()).task {
            spec.task = numbered;
        }
    }
}

/// An rctl passes on the keys that it does not know, or cannot read, as those of other tools. That must not remove a
/// route.
pub(super) fn refuse_unread_routes(state: &ClusterState, stack: &StackSpec) -> Result<(), Status> {
    for (name, spec) in stack.services.iter().filter(|(_, spec)| spec.extensions.contains_key("x-route")) {
        let id = ServiceId::new(stack.name.clone(), name.clone());
        if spec.routes.is_empty() && state.services.get(&id).is_some_and(|stored| !stored.spec.routes.is_empty()) {
            return Err(Status::failed_precondition(format!(
                "nothing was applied, because rctl has not understood the `x-route` of {id}, which would remove its \
                 routes: write URLs such as https://shop.example, and upgrade rctl if it is older than the cluster"
            )));
        }
    }
    Ok(())
}

/// Whether all these services were created by the first release, which had neither history nor networks, and still
/// match the file. Moving them to their stack's network would restart them, so that waits until the file next changes.
fn is_unchanged_since_first_release(state: &ClusterState, stack: &StackSpec) -> bool {
    let first_revision = state.history.get(&stack.name).and_then(|history| history.revisions.first());
    let stored = |name| {
        let service = state.services.get(&ServiceId { stack: stack.name.clone(), name })?;
        first_revision.is_none_or(|first| first.number == 1 && service.created < first.at).then_some(service)
    };
    let could_be = |(name, wanted): (&ServiceName, &ServiceSpec)| {
        wanted.endpoint_mode == EndpointMode::default() && stored(name.clone()).is_some()
    };
    if !stack.services.iter().all(could_be) {
        return false;
    }
    let mut as_then = stack.clone();
    convert_to_first_release(&mut as_then);
    as_then.services.into_iter().all(|(name, wanted)| {
        let needs_network = wanted.affinity || wanted.uses_proxy() || !wanted.depends_on.is_empty();
        !needs_network
            && wanted.task.networks.is_empty()
            && stored(name).is_some_and(|service| service.spec.task == wanted.task)
    })
}

/// Moves services that use only their stack's default network to the shared bridge, and ignores unset variables.
fn convert_to_first_release(stack: &mut StackSpec) {
    let is_default = |name: &NetworkName| name.is_of_stack(&stack.name, DEFAULT_NETWORK);
    let is_plain = stack.networks.iter().any(|(name, network)| is_default(name) && *network == NetworkSpec::default());
    for service in stack.services.values_mut() {
        service.task.environment_unset.clear();
        if is_plain && service.task.is_on_default_alone(&stack.name) {
            service.task.networks.clear();
        }
        if service.task.networks.is_empty() {
            service.endpoint_mode = EndpointMode::default();
        }
    }
}

#[cfg(test)]
mod tests;
