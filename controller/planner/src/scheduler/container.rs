//! Chooses the node of a new plain container.

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    architecture::Architectures,
    cause::Cause,
    id::{NodeId, ServiceId, Slot},
    spec::ServiceSpec,
};

use super::{Hosts, Requirements};

/// The node on which the scheduler would start a replica with this spec now, or why there is none. `architectures`
/// are those of its image, if they are known.
pub fn node_for(
    state: &ClusterState,
    id: &ServiceId,
    spec: &ServiceSpec,
    architectures: Option<Architectures>,
) -> Result<NodeId, Cause> {
    let mut service = Service::new(id.clone(), spec.clone(), state.version, Default::default());
    service.spec_protocols.insert(state.version, roster_controller_core::protocol::PROTOCOL);
    service.image_architectures.extend(architectures.map(|architectures| (spec.task.image.clone(), architectures)));
    let (slot, mut hosts) = (Slot::Replica(1), Hosts::from_state(state));
    let Some(requirements) = Requirements::new(state, &service, &slot, state.version) else {
        return Err(Cause::NoNode { rejections: Vec::new() });
    };
    hosts.reserve(state, &requirements).ok_or_else(|| Cause::NoNode { rejections: hosts.explain(&requirements) })
}
