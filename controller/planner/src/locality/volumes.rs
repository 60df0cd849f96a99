//! Data locality: tasks that use node-local data are placed on the nodes that have it.
//!
//! A volume's first task goes to a node that suits all of its users ([`crate::scheduler::colocation`]), and every other
//! task that uses it follows, including those of the same service. In global mode each node has its own data.
//! [`super::directories`] does the same for bind mounts.
//!
//! [`pins`] is the one definition of where a replica has data. Placement, failover, drains and rebalancing use it.

use std::{collections::BTreeSet, path::Path};

use roster_controller_core::state::{ClusterState, ReplicaVolume, Service, Volume};
use roster_model::{
    cause::RejectReason,
    id::{NodeId, Slot, VolumeName},
    node::Availability,
    spec::{Mount, TaskSpec},
};

use super::{directories, placement};

/// A volume or directory that a task uses, and the nodes that have it (at least one).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Pin<'a> {
    pub(crate) data: Data<'a>,
    pub(crate) nodes: BTreeSet<&'a NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Data<'a> {
    Volume(&'a VolumeName),
    /// The source of a bind mount.
    Directory(&'a Path),
}

impl Pin<'_> {
    /// Whether it is a bind mount's source that several nodes have.
    fn is_shared_directory(&self) -> bool {
        matches!(self.data, Data::Directory(_)) && self.nodes.len() > 1
    }

    /// Why a node that lacks the data cannot take the task.
    pub(crate) fn rejection(&self) -> RejectReason {
        let nodes = self.nodes.iter().copied().cloned().collect();
        match self.data {
            Data::Volume(volume) => RejectReason::VolumeElsewhere { volume: volume.clone(), nodes },
            Data::Directory(source) => RejectReason::DirectoryElsewhere { source: source.to_owned(), nodes },
        }
    }
}

/// Everything that restricts where a task of the slot can run.
pub(crate) fn pins<'a>(state: &'a ClusterState, service: &'a Service, spec: &'a TaskSpec, slot: &Slot) -> Vec<Pin<'a>> {
    if matches!(slot, Slot::Node(_)) {
        return Vec::new();
    }
    let mut pins: Vec<Pin<'a>> =
        state.volumes_of(spec, slot).map(|volume| volume_pin(state, service, volume)).collect();
    pins.extend(spec.sources().map(|source| bind_mount_pin(state, service, slot, source)));
    pins.retain(|pin| !pin.nodes.is_empty());
    // A replica that shares namespaces follows its partner, and not its own anonymous volumes.
    if spec.shares_with().is_none() {
        add_anonymous_volume_pins(state, service, slot, &mut pins);
    }
    pins
}

fn bind_mount_pin<'a>(state: &'a ClusterState, service: &'a Service, slot: &Slot, source: &'a Path) -> Pin<'a> {
    Pin { data: Data::Directory(source), nodes: directories::find_allowed_nodes(state, service, slot, source) }
}

/// An anonymous volume pins its replica only to a node that all earlier `pins` allow, so that it never blocks a start.
fn add_anonymous_volume_pins<'a>(state: &'a ClusterState, service: &'a Service, slot: &Slot, pins: &mut Vec<Pin<'a>>) {
    for volume in &state.anonymous_volumes(service, slot) {
        if let Some(node) = pinning_node(state, service, volume)
            && pins.iter().all(|pin| pin.nodes.contains(node))
        {
            pins.push(Pin { data: Data::Volume(volume.name), nodes: [node].into() });
        }
    }
}

/// A volume without an owner may have separate data on several nodes, left by a global service. Any of those will do.
fn volume_pin<'a>(state: &ClusterState, service: &Service, volume: &'a Volume) -> Pin<'a> {
    let nodes = match volume.nodes.is_empty() {
        true => placement::allowed(state, service, &volume.per_node),
        false => volume.nodes.keys().collect(),
    };
    Pin { data: Data::Volume(&volume.name), nodes }
}

/// The node to which an anonymous volume pins its replica.
///
/// | the volume | pins |
/// |---|---|
/// | has data of a single replica or a database, or has `x-pin: true` | like a named volume |
/// | has data of another service | while its node is Ready and meets the constraints |
/// | is unwritten, but may get data when its replica stops | a database while its node is Ready; others in a drain |
///
/// A drain moves the volumes that pin their replicas, after these have stopped.
fn pinning_node<'a>(state: &'a ClusterState, service: &Service, volume: &ReplicaVolume<'a>) -> Option<&'a NodeId> {
    let id = volume.node?;
    let is_awaited = || volume.pin() == Some(true) || state.waits_for_anonymous_data(volume.service);
    let is_pinned = match state.nodes.get(id).filter(|_| state.node_is_ready(id)) {
        None => volume.has_data_on(id) && is_awaited() && !is_covered(volume),
        Some(node) if volume.has_data_on(id) => {
            placement::allows(state, service, node) || is_awaited() && !is_covered(volume)
        }
        Some(node) => {
            let is_drained = node.current_availability() == Availability::Drain;
            (is_drained || state.is_database(volume.service)) && state.may_have_data(volume)
        }
    };
    is_pinned.then_some(id)
}

/// Whether the service now has another kind of mount at the volume's path, so that its replica would not use the data.
fn is_covered(volume: &ReplicaVolume<'_>) -> bool {
    let (service, slot) = (volume.service, Slot::Replica(volume.replica));
    let mut others = service.spec.task.mounts.iter().filter(|mount| !matches!(mount, Mount::Volume { name: None, .. }));
    others.any(|mount| VolumeName::of_replica(&service.id, &slot, mount.target()) == *volume.name)
}

/// Whether the service's replicas may be pinned to different nodes.
pub(crate) fn differ_by_slot(state: &ClusterState, service: &Service) -> bool {
    !service.spec.pins.is_empty()
        || !service.volume_templates.is_empty()
        || state.with_followers(service).any(Service::has_anonymous_volumes)
}

/// The data that keeps a task of the slot on the node.
pub(crate) fn pinning_data<'a>(
    state: &'a ClusterState,
    service: &'a Service,
    slot: &Slot,
    node: &NodeId,
) -> Option<Data<'a>> {
    let pins = pins(state, service, service.task_spec(), slot);
    let on_node = pins.iter().filter(|pin| pin.nodes.contains(node) && !pin.is_shared_directory());
    // Users need to know about real data, rather than about a project directory that could be created again.
    on_node.map(|pin| pin.data).min_by_key(|data| is_unmodified_project_directory(state, *data))
}

fn is_unmodified_project_directory(state: &ClusterState, data: Data<'_>) -> bool {
    let Data::Volume(name) = data else { return false };
    state.volumes.get(name).is_some_and(|volume| volume.is_as_sent)
}

/// Whether the replica or one of its followers has data on the node, or might have without a record of it.
pub(crate) fn may_have_data_on(state: &ClusterState, service: &Service, slot: &Slot, node: &NodeId) -> bool {
    state.with_followers(service).any(|service| replica_may_have_data_on(state, service, slot, node))
}

fn replica_may_have_data_on(state: &ClusterState, service: &Service, slot: &Slot, node: &NodeId) -> bool {
    let has_unreported_volumes = service.has_anonymous_volumes()
        && state.last_node(service, slot) == Some(node)
        && state.anonymous_volumes(service, slot).iter().all(|volume| volume.node.is_none());
    let writes_to_bind_mount = service.spec.task.writable_sources().next().is_some();
    has_unreported_volumes || writes_to_bind_mount || pinning_data(state, service, slot, node).is_some()
}
