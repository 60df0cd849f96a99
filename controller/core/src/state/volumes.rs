//! Volumes: their specs, the services that use them, and the nodes that have their data.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use roster_model::{
    assignment::VolumeIdentity,
    collect::CollectBTree,
    id::{NodeId, ServiceId, Slot, StackName, Version, VolumeName},
    spec::{TaskSpec, VolumeSpec},
    task::Task,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

use super::{ClusterState, MissedSnapshots, Service};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    pub name: VolumeName,
    pub spec: VolumeSpec,
    /// The stack that declares it; `None` if it was created manually.
    pub stack: Option<StackName>,
    /// The nodes that have its data. Empty for a volume that every node can reach.
    pub nodes: BTreeMap<NodeId, Hold>,
    pub created: Timestamp,
    /// Its data is being removed, so no service may start using it.
    pub removing: bool,
    /// Its identity, which nodes store as a mark next to its data. `None` until all controllers support
    /// [`crate::protocol::DATA`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<Version>,
    /// Nodes with separate data under this name, as global services create it. No replica waits for these nodes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub per_node: BTreeSet<NodeId>,
    /// Stacks that prevent its removal with its own stack: they declare it external, or no longer declare it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub kept_for: BTreeSet<StackName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missed_snapshots: Option<MissedSnapshots>,
    /// It is a project directory, and its node has reported that it has only the sent files. Any node can recreate it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_as_sent: bool,
    /// It did not start empty, or has since been reverted: its data was found on a node, or comes from a copy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restored: bool,
    /// While its data is unavailable: the other nodes that have a directory of its name.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unknown_on: BTreeSet<NodeId>,
    /// The name of the user who created it or applied its stack, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub creator: Option<String>,
}

/// Data that was abandoned while its node could not remove it, with the first epoch that is not affected. An entry
/// stays until the node has renamed the directory.
pub type Abandoned = imbl::OrdMap<(NodeId, VolumeName), Version>;

/// How certain it is that a node has a volume's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hold {
    /// A task that uses the volume is about to start there, and its other users follow.
    Promised,
    /// A task has run there with the volume.
    Filled,
}

impl Volume {
    /// Whether its data is on that node, or reachable from there.
    pub fn is_on(&self, node: &NodeId) -> bool {
        self.nodes.is_empty() || self.nodes.contains_key(node)
    }

    /// Every node that has data under its name.
    pub fn all_nodes(&self) -> BTreeSet<&NodeId> {
        self.nodes.keys().chain(&self.per_node).collect_set()
    }

    pub fn has_data(&self) -> bool {
        self.nodes.values().any(|hold| *hold == Hold::Filled)
    }
}

impl ClusterState {
    /// The identity that the node must find on disk for the volume. A volume that mounts another file system has none.
    pub fn identity(&self, volume: &Volume, node: &NodeId) -> Option<VolumeIdentity> {
        Some(VolumeIdentity {
            epoch: volume.epoch.filter(|_| volume.spec.file_system.is_none())?,
            filled: volume.nodes.get(node) == Some(&Hold::Filled),
            abandoned_before: self.abandoned_before(&volume.name, node),
        })
    }

    /// The node must rename its data of this name instead of mounting it, if that is older than the result.
    pub(super) fn abandoned_before(&self, name: &VolumeName, node: &NodeId) -> Option<Version> {
        let abandoned = self.abandoned.get(&(node.clone(), name.clone())).copied();
        let moved = self.copies_of(name).filter(|copy| copy.node == *node && !copy.is_renamed);
        moved.map(|copy| Version(copy.epoch.0.saturating_add(1))).chain(abandoned).max()
    }

    /// Whether the cluster knows of no data under this name, so that a revert can create the volume on any node.
    pub fn is_unplaced(&self, name: &VolumeName) -> bool {
        if !name.is_of_replica() {
            return self.volumes.get(name).is_none_or(|volume| {
                !volume.removing && volume.spec.file_system.is_none() && volume.all_nodes().is_empty()
            });
        }
        let has_had_node = |service: &Service, slot: &Slot| {
            self.last_node(service, slot).is_some() || self.tasks_in(&service.id, slot).any(|task| task.node.is_some())
        };
        let mut services = name.possible_owners().filter_map(|id| self.services.get(&id));
        !services.any(|service| name.possible_slots().any(|slot| has_had_node(service, &slot)))
    }

    /// The volumes that a task of the slot mounts.
    pub fn volumes_of<'a>(
        &'a self,
        spec: &'a TaskSpec,
        slot: &Slot,
    ) -> impl Iterator<Item = &'a Arc<Volume>> + use<'a> {
        let slot = slot.clone();
        spec.volumes().filter_map(move |name| self.volumes.get(&name.for_slot(&slot)))
    }

    /// The services that mount the named volume, by their latest spec or in a task that has not terminated. Logged
    /// commands depend on this, so it cannot change; [`Self::volume_users`] says whether a volume may be deleted.
    pub fn services_mounting<'a>(&'a self, volume: &'a VolumeName) -> impl Iterator<Item = &'a ServiceId> {
        let wants = move |service: &Service| {
            let is_wanted = |number| Some(number) <= service.replicas();
            let names = |name: &VolumeName| name == volume || name.replica_of(volume).is_some_and(is_wanted);
            !service.removing && service.one_off.is_none() && service.spec.task.volumes().any(names)
        };
        let runs = move |service: &Service| {
            let mut live = self.tasks_of(&service.id).filter(|task| !task.status.state.is_terminal());
            live.any(|task| self.mounts(task, volume))
        };
        self.services.values().filter(move |service| wants(service) || runs(service)).map(|service| &service.id)
    }

    /// An anonymous volume also counts for the task whose namespaces its replica shares.
    pub fn mounts(&self, task: &Task, volume: &VolumeName) -> bool {
        let is_own =
            |service: &Arc<Service>| self.anonymous_volumes(service, &task.slot).iter().any(|own| own.name == volume);
        self.task_spec(task).is_some_and(|spec| spec.volumes_in(&task.slot).any(|name| name == *volume))
            || volume.is_of_replica() && self.services.get(&task.service).is_some_and(is_own)
    }
}
