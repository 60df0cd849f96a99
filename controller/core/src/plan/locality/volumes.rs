//! Data locality: tasks that use node-local data are placed on the nodes that have it.
//!
//! A volume's first task goes to a node that suits all of its users ([`crate::plan::scheduler::colocation`]), and every other task that
//! uses it follows, including those of the same service. In global mode each node has its own data.
//! [`super::directories`] does the same for bind mounts.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use roster_model::{
    cause::RejectReason,
    id::{NodeId, Slot, VolumeName},
    spec::TaskSpec,
};

use super::{directories, placement};
use crate::state::{ClusterState, Service, Volume};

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
    let of_volume = |volume: &'a Arc<Volume>| {
        let nodes = match volume.nodes.is_empty() {
            true => placement::allowed(state, service, &volume.per_node),
            false => volume.nodes.keys().collect(),
        };
        Pin { data: Data::Volume(&volume.name), nodes }
    };
    let of_source =
        |source| Pin { data: Data::Directory(source), nodes: directories::nodes(state, service, slot, source) };
    let sources = spec.sources().filter(|_| state.tracks_data()).map(of_source);
    state.volumes_of(spec, slot).map(of_volume).chain(sources).filter(|pin| !pin.nodes.is_empty()).collect()
}

/// Whether the service's replicas may be pinned to different nodes.
pub(crate) fn differ_by_slot(service: &Service) -> bool {
    !service.spec.pins.is_empty() || !service.volume_templates.is_empty()
}

/// The data that keeps a task of the slot on the node.
pub(crate) fn keeps<'a>(state: &'a ClusterState, service: &'a Service, slot: &Slot, node: &NodeId) -> Option<Data<'a>> {
    let pins = pins(state, service, service.task_spec(), slot);
    let is_sole = |pin: &&Pin<'_>| matches!(pin.data, Data::Volume(_)) || pin.nodes.len() == 1;
    pins.iter().filter(is_sole).find(|pin| pin.nodes.contains(node)).map(|pin| pin.data)
}

/// Whether the replica, or one that shares its namespaces and so follows it, may have written to the node's disk.
pub(crate) fn may_have_data_on(state: &ClusterState, service: &Service, slot: &Slot, node: &NodeId) -> bool {
    let follows =
        |it: &Service| it.id.stack == service.id.stack && it.spec.task.shares_with() == Some(&service.id.name);
    state.services.values().filter(|it| it.id == service.id || follows(it)).any(|it| {
        let has_files = it.has_anonymous_volumes() && state.last_node(it, slot) == Some(node);
        has_files || it.spec.task.writable_sources().next().is_some() || keeps(state, it, slot, node).is_some()
    })
}
