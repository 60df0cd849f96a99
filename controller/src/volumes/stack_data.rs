//! Finds all data that a stack writes: its named and anonymous volumes, and the sources of its writable bind mounts.
//!
//! The result has one *item* for each volume or host path on each node. Items on one node that the same replica mounts
//! are in one *group*, which a restore must keep together. An item's *obstacle* says why it cannot be copied now, for
//! example because its node is unreachable.
//!
//! For example, `db` mounts the volume `data` and the host path `/srv/wal`, and `web` mounts `uploads`. That gives
//! three items: the two of `db` in one group, and `uploads` in another.

pub(crate) mod shared;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use futures::future::try_join_all;
use roster_controller_core::state::{ClusterState, Service, Volume};
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, ServiceName, Slot, StackName, VolumeName},
    spec::{Mode, Mount, sent_files::STORED_ENTRY},
};
use roster_proto::wire::{self, host_path_content::Kind as PathKind, volume_answer::Answer, volume_request::Request};

use crate::{
    nodes::broker::{Broker, NodeRequestError},
    volumes::survey,
};

/// An item, with the replicas that mount it. A replica that shares another's namespaces is entered as that other
/// replica, because both must run on one node, and so their items belong to one group.
struct MountedItem<'a> {
    item: wire::DataItem,
    replicas: BTreeSet<(&'a ServiceName, Slot)>,
}

/// A replica, with the node that has its data.
struct PlacedReplica<'a> {
    service: &'a Service,
    slot: Slot,
    node: NodeId,
}

struct Stack<'a> {
    state: &'a ClusterState,
    broker: &'a Arc<Broker>,
    name: &'a StackName,
    services: Vec<&'a Service>,
}

/// Empty if the stack has neither services nor volumes. A host path that several nodes share is one item.
pub(crate) async fn list(
    broker: &Arc<Broker>,
    state: &ClusterState,
    name: &StackName,
) -> Result<Vec<wire::DataItem>, NodeRequestError> {
    let mut items = list_by_node(broker, state, name).await?;
    let duplicates = shared::find(broker, &items).await?;
    shared::merge(&mut items, &duplicates);
    Ok(items)
}

/// Like [`list`], but a shared host path has an item for each node.
pub(crate) async fn list_by_node(
    broker: &Arc<Broker>,
    state: &ClusterState,
    name: &StackName,
) -> Result<Vec<wire::DataItem>, NodeRequestError> {
    let services = state.services.values().map(Arc::as_ref);
    let services = services.filter(|it| it.id.stack == *name && it.is_applied() && !it.removing).collect();
    let stack = Stack { state, broker, name, services };
    let mut items = Vec::new();
    for volume in state.volumes.values() {
        items.extend(stack.list_named_volume(volume));
    }
    items.extend(stack.list_anonymous_volumes().await?);
    items.extend(stack.list_host_paths().await?);
    Ok(assign_groups(items))
}

/// The item of a volume on a node, without its mounts.
pub(crate) fn volume_item(state: &ClusterState, name: &VolumeName, node: &NodeId) -> wire::DataItem {
    let location = wire::DataLocation { volume: name.to_string(), node: node.to_string(), ..Default::default() };
    let moving = state.move_of(name).map(|moved| format!("it is being moved to {}; try again afterwards", moved.to));
    wire::DataItem { obstacle: moving.or_else(|| node_obstacle(state, node)), ..item_at(state, location, node) }
}

fn item_at(state: &ClusterState, location: wire::DataLocation, node: &NodeId) -> wire::DataItem {
    let is_lost = !state.node_is_ready(node) && state.is_accounted_for(node);
    wire::DataItem { location: Some(location), obstacle: node_obstacle(state, node), is_lost, ..Default::default() }
}

fn node_obstacle(state: &ClusterState, node: &NodeId) -> Option<String> {
    (!state.node_is_ready(node)).then(|| format!("its node {node} is unreachable"))
}

impl<'a> MountedItem<'a> {
    fn new(item: wire::DataItem) -> Self {
        Self { item, replicas: BTreeSet::new() }
    }

    /// Records that the service's replicas in `slots` mount the item. `target` is the path in the container, or `None`
    /// if they mount only a part of the item, or if the image declares the volume.
    fn add_mount(&mut self, service: &'a Service, slots: impl IntoIterator<Item = Slot>, target: Option<&Path>) {
        let name = &service.id.name;
        let mount = wire::DataMount { service: name.to_string(), target: target.map(|it| it.display().to_string()) };
        if !self.item.mounts.contains(&mount) {
            self.item.mounts.push(mount);
        }
        let partner = service.spec.task.shares_with().unwrap_or(name);
        self.replicas.extend(slots.into_iter().map(|slot| (partner, slot)));
    }

    fn has_common_replica_and_node(&self, other: &Self) -> bool {
        let node = |mounted: &Self| mounted.item.location.as_ref().map(|location| location.node.clone());
        !self.replicas.is_disjoint(&other.replicas) && node(self) == node(other)
    }
}

impl PlacedReplica<'_> {
    /// Whether each volume was written to, from the state and the node's `report` (`None` if the node is unreachable).
    fn collect_anonymous_volumes(&self, report: Option<&BTreeMap<VolumeName, bool>>) -> BTreeMap<VolumeName, bool> {
        let prefix = VolumeName::prefix_of_replica(&self.service.id, &self.slot);
        let mut volumes = report.cloned().unwrap_or_default();
        for (name, record) in &self.service.anonymous_volumes {
            if let Some(is_written) = record.nodes.get(&self.node) {
                *volumes.entry(name.clone()).or_default() |= is_written;
            }
        }
        volumes.retain(|name, _| name.as_str().starts_with(&prefix));
        if volumes.is_empty() && self.service.has_anonymous_volumes() && report.is_none() {
            // The node is unreachable, and the state has no records of the replica's volumes. One item, named after
            // their common prefix, stands for them, so that their obstacle is reported.
            volumes.extend(VolumeName::new(prefix).ok().map(|name| (name, true)));
        }
        volumes
    }
}

impl<'a> Stack<'a> {
    /// The service's replicas, also those that were scaled away with their anonymous volumes.
    fn slots(&self, service: &Service) -> BTreeSet<Slot> {
        let exists = |slot: &&Slot| !matches!(slot, Slot::Node(node) if !self.state.nodes.contains_key(node));
        let mut slots = self.state.slots_of(&service.id).filter(exists).cloned().collect_set();
        slots.extend(service.last_nodes.keys().map(|number| Slot::Replica(*number)));
        if slots.is_empty() && service.spec.mode != Mode::Global {
            slots.insert(Slot::Replica(1));
        }
        slots
    }

    fn slots_on(&self, service: &Service, node: &NodeId) -> Vec<Slot> {
        let is_here = |slot: &Slot| !matches!(slot, Slot::Node(other) if other != node);
        self.slots(service).into_iter().filter(is_here).collect()
    }

    fn is_stack_data(&self, volume: &Volume) -> bool {
        let file_system = volume.spec.file_system.as_ref();
        let is_tmpfs = file_system.is_some_and(|mounted| mounted.kind == "tmpfs");
        let is_own_local_volume = volume.stack.as_ref() == Some(self.name) && file_system.is_none();
        let writes = |service: &&Service| service.spec.task.writable_volumes().any(|it| it.matches(&volume.name));
        let is_written = self.services.iter().any(writes);
        !volume.removing && !is_tmpfs && (is_written || is_own_local_volume)
    }

    /// One item for each node that has the volume, if the stack declares it or writes to it.
    fn list_named_volume(&self, volume: &Volume) -> Vec<MountedItem<'a>> {
        if !self.is_stack_data(volume) {
            return Vec::new();
        }
        if volume.spec.file_system.is_some() {
            let location = Some(wire::DataLocation { volume: volume.name.to_string(), ..Default::default() });
            let obstacle = "it has `driver_opts`, so Roster does not store its files; `rctl volume export` reads them";
            let item = wire::DataItem { location, obstacle: Some(obstacle.to_owned()), ..Default::default() };
            return vec![MountedItem::new(item)];
        }
        volume.all_nodes().into_iter().map(|node| self.describe_named_volume(volume, node)).collect()
    }

    fn describe_named_volume(&self, volume: &Volume, node: &NodeId) -> MountedItem<'a> {
        let project_source = volume.spec.project_source();
        let root = project_source.map(|_| Path::new(STORED_ENTRY));
        let mut mounted = MountedItem::new(wire::DataItem {
            is_per_node: volume.per_node.contains(node) || volume.nodes.len() > 1,
            project_source: project_source.map(str::to_owned),
            ..volume_item(self.state, &volume.name, node)
        });
        for &service in &self.services {
            for mount in &service.spec.task.mounts {
                if let Mount::Volume { name: Some(name), target, subpath, .. } = mount
                    && name.matches(&volume.name)
                {
                    let slots = match name.replica_of(&volume.name) {
                        Some(number) => vec![Slot::Replica(number)],
                        None => self.slots_on(service, node),
                    };
                    let is_whole_volume = subpath.as_deref() == root;
                    mounted.add_mount(service, slots, is_whole_volume.then_some(target.as_path()));
                }
            }
        }
        mounted
    }

    /// The replicas that have a last node.
    fn locate_replicas(&self) -> Vec<PlacedReplica<'a>> {
        let mut replicas = Vec::new();
        for &service in &self.services {
            for slot in self.slots(service) {
                let node = match &slot {
                    Slot::Node(node) => Some(node.clone()),
                    Slot::Replica(_) => self.state.last_node(service, &slot).cloned(),
                };
                replicas.extend(node.map(|node| PlacedReplica { service, slot, node }));
            }
        }
        replicas
    }

    /// One item for each anonymous volume on its replica's last node. The nodes are asked for their volumes, because
    /// the state learns of a first write only later, and has no records for global services.
    async fn list_anonymous_volumes(&self) -> Result<Vec<MountedItem<'a>>, NodeRequestError> {
        let replicas = self.locate_replicas();
        let nodes = replicas.iter().map(|replica| &replica.node).collect_set();
        let reachable = Vec::from_iter(nodes.into_iter().filter(|node| node_obstacle(self.state, node).is_none()));
        let prefixes = Vec::from_iter(self.services.iter().map(|service| VolumeName::prefix_of_service(&service.id)));
        let requests = reachable.iter().map(|node| survey::written_volumes(self.broker, node, prefixes.clone()));
        let reports = try_join_all(Vec::from_iter(requests)).await?;
        let reports: BTreeMap<_, _> = reachable.into_iter().zip(reports).collect_map();
        let mut items = Vec::new();
        for replica in &replicas {
            let PlacedReplica { service, slot, node } = replica;
            let report = reports.get(node);
            for (name, is_written) in replica.collect_anonymous_volumes(report) {
                let is_per_node = matches!(slot, Slot::Node(_));
                // A backup skips a volume that was never written only if it is scratch or its node is unreachable. Any
                // other empty volume is included, so that a restore undoes the writes that come later.
                let is_unwritten = !is_written && (service.is_scratch_volume(&name, slot) || report.is_none());
                let item = wire::DataItem { is_per_node, is_unwritten, ..volume_item(self.state, &name, node) };
                let mut targets = service.spec.task.mounts.iter().map(Mount::target);
                let target = targets.find(|target| VolumeName::of_replica(&service.id, slot, target) == name);
                let mut mounted = MountedItem::new(item);
                mounted.add_mount(service, [slot.clone()], target);
                items.push(mounted);
            }
        }
        Ok(items)
    }

    /// The nodes on which the service's replicas have used the source last.
    fn find_holders(&self, service: &'a Service, source: &Path) -> Vec<PlacedReplica<'a>> {
        let locate = |slot: Slot| {
            let node = match &slot {
                Slot::Node(node) => node.clone(),
                Slot::Replica(_) => self.state.holder_of(service, Some(&slot), source)?.clone(),
            };
            Some(PlacedReplica { service, slot, node })
        };
        self.slots(service).into_iter().filter_map(locate).collect()
    }

    /// One item for each source of a writable bind mount, on each node where a replica has last used it.
    async fn list_host_paths(&self) -> Result<Vec<MountedItem<'a>>, NodeRequestError> {
        let mut nodes_by_path: BTreeMap<&Path, BTreeSet<NodeId>> = BTreeMap::new();
        for &service in &self.services {
            for source in service.spec.task.writable_sources() {
                let nodes = self.find_holders(service, source).into_iter().map(|holder| holder.node);
                nodes_by_path.entry(source).or_default().extend(nodes);
            }
        }
        let mut items = Vec::new();
        for (path, nodes) in &nodes_by_path {
            for node in nodes {
                let Some(item) = self.describe_host_path(path, node).await? else { continue };
                let mut mounted = MountedItem::new(wire::DataItem { is_per_node: nodes.len() > 1, ..item });
                self.add_bind_mounts(&mut mounted, path, node);
                items.push(mounted);
            }
        }
        Ok(items)
    }

    /// Records the replicas on `node` that mount `path` or a path below it.
    fn add_bind_mounts(&self, mounted: &mut MountedItem<'a>, path: &Path, node: &NodeId) {
        for &service in &self.services {
            for mount in &service.spec.task.mounts {
                if let Mount::Bind { source, target, .. } = mount
                    && source.starts_with(path)
                {
                    let on_node = self.find_holders(service, source).into_iter().filter(|holder| holder.node == *node);
                    let slots = Vec::from_iter(on_node.map(|holder| holder.slot));
                    if !slots.is_empty() {
                        mounted.add_mount(service, slots, (source == path).then_some(target.as_path()));
                    }
                }
            }
        }
    }

    /// `None` for a socket or a device.
    async fn describe_host_path(&self, path: &Path, node: &NodeId) -> Result<Option<wire::DataItem>, NodeRequestError> {
        let host_path = path.display().to_string();
        let location =
            wire::DataLocation { host_path: host_path.clone(), node: node.to_string(), ..Default::default() };
        let mut item = item_at(self.state, location, node);
        if item.obstacle.is_some() {
            return Ok(Some(item));
        }
        let content = inspect_path(self.broker, node, host_path, false).await;
        if let Ok(content) = &content {
            item.resolved_path.clone_from(&content.resolved_path);
        }
        match content.map(|content| content.kind()) {
            Ok(PathKind::Special) => return Ok(None),
            Ok(PathKind::Missing) => {
                let mut records = self.services.iter().filter_map(|service| service.directories.get(path));
                item.is_lost = records.any(|record| record.is_expected_on(node));
                item.is_unwritten = !item.is_lost;
                item.obstacle = item.is_lost.then(|| format!("it is missing on {node}"));
            }
            Ok(kind) => item.is_file = kind == PathKind::File,
            Err(error @ NodeRequestError::Failed { .. }) => item.obstacle = Some(error.to_string()),
            Err(error) => return Err(error),
        }
        Ok(Some(item))
    }
}

pub(crate) async fn inspect_path(
    broker: &Arc<Broker>,
    node: &NodeId,
    path: String,
    measure: bool,
) -> Result<wire::HostPathContent, NodeRequestError> {
    match survey::send_query(broker, node, Request::InspectPath(wire::InspectHostPath { path, measure })).await?.pop() {
        Some(Answer::PathContent(content)) => Ok(content),
        _ => Err(NodeRequestError::Lost(node.clone())),
    }
}

/// Numbers the groups: two items get the same number if a replica mounts both on one node, or if other items connect
/// them in this way.
fn assign_groups(items: Vec<MountedItem<'_>>) -> Vec<wire::DataItem> {
    let mut groups: Vec<u32> = (0..).take(items.len()).collect();
    for (index, item) in items.iter().enumerate() {
        for (earlier_index, earlier) in items[..index].iter().enumerate() {
            let (kept, merged) = (groups[earlier_index], groups[index]);
            if kept != merged && item.has_common_replica_and_node(earlier) {
                groups.iter_mut().filter(|group| **group == merged).for_each(|group| *group = kept);
            }
        }
    }
    items.into_iter().zip(groups).map(|(mounted, group)| wire::DataItem { group, ..mounted.item }).collect()
}
