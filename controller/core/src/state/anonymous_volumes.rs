//! Decides where a replica's anonymous volumes are, and which of them have data, from its tasks and the nodes' reports.
//!
//! A replica's current volumes are on the node where it last ran, or to which they were moved. Other nodes may have
//! earlier ones under the same names. Agents before 0.4.0 report none, so a missing record does not mean that there is
//! no data.
//!
//! An *anonymous volume* belongs to one replica, and comes from a mount without a name or from an image's `VOLUME`.
//! Many hold nothing of value, so the rules distinguish:
//!
//! | term | meaning |
//! |---|---|
//! | *written* | the node has reported that the replica has written to the volume |
//! | *scratch* | its content can be lost: it has `x-pin: false`, or no `x-pin` and a path such as `/tmp` |
//! | *has data* | it is not scratch, and is written or has `x-pin: true` |
//! | *may have data* | it has data, or its program may write some at any moment, as when it stops |
//!
//! For example, `cache.1` writes to `/data` on node `a`, and later starts on node `b`. The volume's record then lists
//! both nodes. The current volume is the one on `b`, and the one on `a` is reported as data that was left behind.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use roster_model::{
    id::{NodeId, Slot, TaskId, Version, VolumeName},
    spec::{Mode, Mount, RestartCondition, UpdateOrder},
    task::{DataLeftBehind, Task},
};
use serde::{Deserialize, Serialize};

use super::{ClusterState, MissedSnapshots, Service};
use crate::protocol::ANONYMOUS_VOLUMES;

/// The node on which a replica last started, and which therefore has its anonymous volumes. It is stored when the task
/// that shows this is removed from the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastNode {
    pub node: NodeId,
    /// Older tasks of the slot that had started and were still stored, such as a failed one that is kept for
    /// inspection. They must not be mistaken for the task that started last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub supersedes: Vec<TaskId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnonymousVolume {
    /// The epoch that names the volume's copy in its next move.
    pub epoch: Version,
    /// The nodes that have the volume, and whether the replica has written to it there.
    pub nodes: BTreeMap<NodeId, bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missed_snapshots: Option<MissedSnapshots>,
}

/// The record of an anonymous volume, with its replica.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaVolume<'a> {
    pub name: &'a VolumeName,
    pub record: &'a AnonymousVolume,
    pub service: &'a Service,
    pub replica: u32,
    /// The node with the current data.
    pub node: Option<&'a NodeId>,
}

impl ReplicaVolume<'_> {
    /// The `x-pin` of its mount.
    pub fn pin(&self) -> Option<bool> {
        let (service, slot) = (self.service, Slot::Replica(self.replica));
        let mut pins = service.spec.volume_pins.iter();
        pins.find(|(target, _)| VolumeName::of_replica(&service.id, &slot, target) == *self.name).map(|(_, pin)| *pin)
    }

    /// Whether its `x-pin` or its path says that what is written there is no data.
    pub fn is_scratch(&self) -> bool {
        self.service.is_scratch_volume(self.name, &Slot::Replica(self.replica))
    }

    /// Whether the node has data in it that the replica should not lose.
    pub fn has_data_on(&self, node: &NodeId) -> bool {
        self.is_written_or_pinned_on(node) && !self.is_scratch()
    }

    /// Like [`Self::has_data_on`], but a path such as `/tmp` does not make the volume scratch. Releases before 0.8.0
    /// had no such rule, and their log entries must still have the same result.
    pub(super) fn is_written_or_pinned_on(&self, node: &NodeId) -> bool {
        self.record.nodes.get(node).is_some_and(|is_written| self.pin().unwrap_or(*is_written))
    }
}

impl Service {
    /// The paths at which its replicas have anonymous volumes, as far as its image is known.
    pub fn anonymous_targets(&self) -> impl Iterator<Item = &Path> {
        let mounts = &self.spec.task.mounts;
        let in_spec = mounts.iter().filter(|mount| matches!(mount, Mount::Volume { name: None, .. }));
        let in_images = self.image_volume_paths();
        in_spec.map(Mount::target).chain(in_images.filter(|path| mounts.iter().all(|mount| mount.target() != *path)))
    }

    fn image_volume_paths(&self) -> impl Iterator<Item = &Path> {
        self.image_declarations().into_iter().flat_map(|declarations| &declarations.volumes).map(PathBuf::as_path)
    }

    /// See [`ReplicaVolume::is_scratch`]. False while the volume's path is unknown.
    pub fn is_scratch_volume(&self, name: &VolumeName, slot: &Slot) -> bool {
        let in_spec = self.spec.task.mounts.iter().map(Mount::target);
        let mut targets = in_spec.chain(self.image_volume_paths());
        targets
            .any(|target| !self.spec.keeps_data_at(target) && VolumeName::of_replica(&self.id, slot, target) == *name)
    }

    /// Whether its anonymous volumes get records. Those of global replicas and plain containers never change nodes.
    pub fn tracks_anonymous_volumes(&self) -> bool {
        self.has_anonymous_volumes() && self.is_applied() && !self.removing && self.spec.mode != Mode::Global
    }

    /// Whether its spec or its image gives each replica an anonymous volume.
    pub fn has_anonymous_volumes(&self) -> bool {
        self.has_image_volumes || self.spec.task.has_anonymous_volumes()
    }
}

impl ClusterState {
    /// The service and the number of the replica that an anonymous volume of this name belongs to.
    pub(super) fn replica_with_volume(&self, name: &VolumeName) -> Option<(&Service, u32)> {
        let Slot::Replica(number) = name.possible_slots().next()? else { return None };
        let mut owners = name.possible_owners().filter_map(|id| self.services.get(&id));
        Some((owners.find(|service| service.tracks_anonymous_volumes())?, number))
    }

    pub fn anonymous_volume(&self, name: &VolumeName) -> Option<ReplicaVolume<'_>> {
        let (service, replica) = self.replica_with_volume(name)?;
        let (name, record) = service.anonymous_volumes.get_key_value(name)?;
        let node = self.last_node(service, &Slot::Replica(replica)).filter(|node| record.nodes.contains_key(node));
        Some(ReplicaVolume { name, record, service, replica, node })
    }

    /// The anonymous volumes of the replica itself, without those of the services that share its namespaces.
    pub(super) fn replica_anonymous_volumes<'a>(&'a self, service: &Service, slot: &Slot) -> Vec<ReplicaVolume<'a>> {
        if service.anonymous_volumes.is_empty() {
            return Vec::new();
        }
        let Ok(prefix) = VolumeName::new(VolumeName::prefix_of_replica(&service.id, slot)) else { return Vec::new() };
        let names = service.anonymous_volumes.range(prefix.clone()..).map(|(name, _)| name);
        names
            .take_while(|name| name.as_str().starts_with(prefix.as_str()))
            .filter_map(|name| self.anonymous_volume(name))
            .collect()
    }

    /// The service's anonymous volumes that have data, without those of replicas that were scaled away.
    pub fn live_anonymous_data<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = ReplicaVolume<'a>> {
        let volumes = service.anonymous_volumes.keys().filter_map(|name| self.anonymous_volume(name));
        let with_data = volumes.filter(|volume| volume.node.is_some_and(|node| volume.has_data_on(node)));
        with_data.filter(|volume| self.newest_task(&service.id, &Slot::Replica(volume.replica)).is_some())
    }

    /// Like [`Self::live_anonymous_data`], for the volumes that [may have data](Self::may_have_data).
    pub fn live_anonymous_volumes<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = ReplicaVolume<'a>> {
        let volumes = service.anonymous_volumes.keys().filter_map(|name| self.anonymous_volume(name));
        let with_data = volumes.filter(|volume| self.may_have_data(volume));
        with_data.filter(|volume| self.newest_task(&service.id, &Slot::Replica(volume.replica)).is_some())
    }

    /// Whether a replica of the service waits for a Down node that has data in its anonymous volumes. Other services
    /// have interchangeable replicas, for which availability matters more.
    pub fn waits_for_anonymous_data(&self, service: &Service) -> bool {
        service.spec.is_single() || self.is_database(service)
    }

    /// Whether the volume has data, or may get it at any moment. Redis, for example, writes its file only when it stops.
    ///
    /// That is not expected of a task that runs to completion, or of one whose successor starts before it has stopped.
    pub fn may_have_data(&self, volume: &ReplicaVolume<'_>) -> bool {
        let (Some(node), spec) = (volume.node, &volume.service.spec) else { return false };
        let keeps_running = !spec.is_job() && spec.restart.condition != RestartCondition::Never;
        let may_save_at_stop = spec.is_single() && keeps_running && spec.update.order == UpdateOrder::StopFirst;
        volume.has_data_on(node) || !volume.is_scratch() && (may_save_at_stop || self.is_database(volume.service))
    }

    /// The service, and those that share its namespaces and so run wherever it does.
    pub fn with_followers<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = &'a Service> {
        let others =
            service.is_applied().then(|| self.stack_services(&service.id)).into_iter().flatten().map(Arc::as_ref);
        others.filter(|other| other.spec.task.shares_with() == Some(&service.id.name)).chain([service])
    }

    /// The anonymous volumes of the replica, and of the replicas that share its namespaces.
    pub fn anonymous_volumes<'a>(&'a self, service: &Service, slot: &Slot) -> Vec<ReplicaVolume<'a>> {
        self.with_followers(service).flat_map(|service| self.replica_anonymous_volumes(service, slot)).collect()
    }

    /// An anonymous volume that the task uses on `task_node`, although another node has earlier data in it.
    pub(super) fn data_left_behind(&self, task: &Task, task_node: &NodeId) -> Option<DataLeftBehind> {
        let volumes = self.replica_anonymous_volumes(self.services.get(&task.service)?, &task.slot);
        for volume in volumes.iter().filter(|volume| volume.node == Some(task_node)) {
            let mut others =
                volume.record.nodes.keys().filter(|node| *node != task_node && self.nodes.contains_key(*node));
            if let Some(node) = others.find(|node| volume.has_data_on(node)) {
                return Some(DataLeftBehind { volume: volume.name.clone(), node: node.clone() });
            }
        }
        None
    }

    /// How the records differ from the node's list of its anonymous volumes, in the form of `DataInventory::written`.
    pub fn written_changes(
        &self,
        node: &NodeId,
        listed: &BTreeMap<VolumeName, bool>,
    ) -> Vec<(NodeId, VolumeName, Option<bool>)> {
        let mut changes = Vec::new();
        for (name, &is_written) in listed {
            let is_new = match self.anonymous_volume(name).and_then(|volume| volume.record.nodes.get(node)) {
                Some(was_written) => is_written && !was_written,
                None => true,
            };
            if is_new {
                changes.push((node.clone(), name.clone(), Some(is_written)));
            }
        }
        for (name, record) in self.services.values().flat_map(|service| &service.anonymous_volumes) {
            let is_missing = record.nodes.contains_key(node) && !listed.contains_key(name);
            // If the node has lost a volume that its replica needs, the record stays, so that the replica waits instead
            // of starting with an empty one.
            if is_missing && !self.requires_anonymous_data(name, node) {
                changes.push((node.clone(), name.clone(), None));
            }
        }
        changes.retain(|(_, name, _)| self.replica_with_volume(name).is_some());
        changes
    }

    /// Whether the replica waits if the node lacks this anonymous volume, as it does for a named one.
    pub fn requires_anonymous_data(&self, name: &VolumeName, node: &NodeId) -> bool {
        let Some(volume) = self.anonymous_volume(name) else { return false };
        let is_written = volume.record.nodes.get(node) == Some(&true);
        let has_current_data = volume.node == Some(node) && is_written && volume.has_data_on(node);
        has_current_data && self.agent_supports(node, "snapshots")
    }

    /// Whether a write to this anonymous volume on the node is not recorded yet. False for any other name.
    pub fn is_new_write(&self, node: &NodeId, name: &VolumeName) -> bool {
        self.replica_with_volume(name).is_some()
            && self.anonymous_volume(name).is_none_or(|volume| volume.record.nodes.get(node) != Some(&true))
    }

    /// The node on which a container of the replica last started. If the service has anonymous volumes, this is known
    /// even after the replica was scaled away.
    pub fn last_node<'a>(&'a self, service: &'a Service, slot: &Slot) -> Option<&'a NodeId> {
        let Slot::Replica(number) = slot else { return None };
        match self.last_started(service, *number) {
            Some(task) => task.node.as_ref(),
            None => service.last_nodes.get(number).map(|last| &last.node),
        }
    }

    /// The replica's task that started last, if it is still stored.
    fn last_started(&self, service: &Service, number: u32) -> Option<&Task> {
        let task = self.tasks_in(&service.id, &Slot::Replica(number)).rfind(|task| task.status.started.is_some())?;
        service.last_nodes.get(&number).is_none_or(|last| !last.supersedes.contains(&task.id)).then_some(task)
    }

    /// The task's service with a record of its node, if removing the task would lose where the replica's volumes are.
    pub(super) fn with_last_node(&self, task: &Task) -> Option<Service> {
        let (service, Slot::Replica(number)) = (self.services.get(&task.service)?, &task.slot) else { return None };
        let is_needed = service.has_anonymous_volumes() && service.is_applied() && self.records_last_nodes();
        if !is_needed || self.last_started(service, *number)?.id != task.id {
            return None;
        }
        let earlier = self
            .tasks_in(&service.id, &task.slot)
            .filter(|other| other.id != task.id && other.status.started.is_some());
        let last = LastNode { node: task.node.clone()?, supersedes: earlier.map(|other| other.id.clone()).collect() };
        Some(Service { last_nodes: service.last_nodes.update(*number, last), ..Service::clone(service) })
    }

    /// Whether all controllers store [`Service::last_nodes`].
    pub(super) fn records_last_nodes(&self) -> bool {
        self.controllers_support(ANONYMOUS_VOLUMES)
    }
}
