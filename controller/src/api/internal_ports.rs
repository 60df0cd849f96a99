//! Refuses a change after which a published port would no longer be reachable, although the file still lists it.

use roster_controller_core::state::ClusterState;
use roster_model::{
    id::{NetworkName, ServiceId},
    spec::{Port, StackSpec},
};
use tonic::Status;

/// A new service may have unused `ports` on internal networks, as in Docker.
pub(super) fn refuse_closing(state: &ClusterState, stack: &StackSpec) -> Result<(), Status> {
    let was_internal = |name: &NetworkName| state.is_internal_network(name);
    let is_internal = |name: &NetworkName| stack.networks.get(name).map_or(was_internal(name), |spec| spec.internal);
    for (name, spec) in stack.services.iter().filter(|(_, spec)| spec.task.has_only_networks(is_internal)) {
        let id = ServiceId::new(stack.name.clone(), name.clone());
        let Some(deployed) = state.services.get(&id).filter(|service| !service.removing) else { continue };
        let before = &deployed.spec.task;
        if before.has_only_networks(was_internal) {
            continue;
        }
        let is_served = |port: &&Port| before.ports.iter().any(|served| served.target == port.target);
        if let Some(port) = spec.task.ports.iter().find(is_served) {
            return Err(Status::failed_precondition(format!(
                "port {} of {id} would become unreachable, because the service would be only on internal networks: add \
                 another network, such as `default`, or remove `ports`",
                port.published.unwrap_or(port.target)
            )));
        }
    }
    Ok(())
}
