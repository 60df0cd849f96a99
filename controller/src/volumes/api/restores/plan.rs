//! Chooses the nodes for a restore, and finds what would make it fail, before anything is sent or stopped.
//!
//! An *item* is one volume or bind mount source in the backup. Its *obstacle* is the reason why it cannot be restored
//! now. Obstacles are returned in the plan instead of as errors, so that the client can show several at once.
//!
//! For example, two items of 6 GiB go to one file system with 10 GiB of usable space. Both are staged beside the
//! present data before either replaces it, so the second gets an obstacle.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use futures::future::join_all;
use roster_backup::{Item, Location, Nodes};
use roster_controller_core::state::{ClusterState, LocalPart, LocalTarget, Presence};
use roster_controller_planner::{VolumeGroup, eligible_nodes, unreserved};
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, StackName, VolumeName},
    node::Availability,
    spec::{Placement, Resources},
    units::Bytes,
};
use roster_proto::wire::{self, restore_order::Step, volume_answer::Answer, volume_request::Request};
use tonic::Status;

use super::has_owner;
use crate::{
    rpc::status::{invalid_id, malformed},
    volumes::{
        api::{VolumesApi, on_nodes},
        stack_data, survey,
    },
};

pub(in crate::volumes::api) async fn plan(
    api: &VolumesApi,
    mut plan: wire::RestorePlan,
) -> Result<wire::RestorePlan, Status> {
    let state = api.cluster.read();
    let stack = StackName::new(plan.stack.as_str()).map_err(invalid_id)?;
    let parse = |item: &wire::RestoreItem| Item::try_from(&item.data.clone().unwrap_or_default());
    let wanted = plan.items.iter().map(parse).collect::<Result<Vec<_>, _>>().map_err(invalid_id)?;
    let items = match nodes(api, &state, &stack, &plan, &wanted).await?.assign(&wanted) {
        Ok(items) => items,
        Err(no_node) => {
            for data in plan.items.iter_mut().filter_map(|item| item.data.as_mut()) {
                data.obstacle = (data.group == no_node.group).then(|| no_node.to_string());
            }
            return Ok(plan);
        }
    };
    let mut checker = Checker { state: &state, stack: &stack, used: BTreeMap::new(), directories: Vec::new() };
    for (item, planned) in items.iter().zip(&mut plan.items) {
        let obstacle = match inspect(api, item, planned.lists_files).await {
            Ok(target) => checker.check(item, target, planned),
            Err(status) => Some(status.message().to_owned()),
        };
        planned.data = Some(wire::DataItem { obstacle, ..item.into() });
    }
    Ok(plan)
}

/// Checks items one after another, and remembers the disk space and the host paths that the earlier ones use.
struct Checker<'a> {
    state: &'a ClusterState,
    stack: &'a StackName,
    /// The bytes that will be staged on each file system, by node and device number.
    used: BTreeMap<(NodeId, u64), u64>,
    /// The items that go to host paths.
    directories: Vec<(&'a Item, wire::RestoreTarget)>,
}

impl<'a> Checker<'a> {
    /// Returns the item's obstacle.
    fn check(
        &mut self,
        item: &'a Item,
        mut target: wire::RestoreTarget,
        planned: &mut wire::RestoreItem,
    ) -> Option<String> {
        planned.recent_files = std::mem::take(&mut target.recent_files);
        if let Some((other, earlier)) =
            self.directories.iter().find(|(other, earlier)| overlap(&item.node, &target, &other.node, earlier))
        {
            planned.is_duplicate = other.location == item.location && other.node != item.node;
            let obstacle = format!("it overlaps with {}; restore one after the other", earlier.resolved_path);
            return (!planned.is_duplicate).then_some(obstacle);
        }
        if matches!(item.location, Location::HostPath(_)) {
            self.directories.push((item, target.clone()));
        }
        let obstacle = match &item.location {
            Location::Volume(name) if has_owner(self.state, name) => None,
            _ => self.state.obstacle_to_part(&local_part(item, &target), |id| {
                id.stack == *self.stack && self.state.services.get(id).is_some_and(|service| service.is_applied())
            }),
        };
        let used = self.used.entry((item.node.clone(), target.device)).or_default();
        let left = target.usable_bytes.saturating_sub(*used);
        if item.bytes > left {
            let (node, needed) = (&item.node, Bytes(item.bytes));
            return obstacle.or(Some(format!(
                "it needs {needed} beside the present data, and {node} has only {} left for it; free some space there",
                Bytes(left)
            )));
        }
        *used += item.bytes;
        obstacle
    }
}

/// Whether two items go to the same host path, or one goes inside the other, so that their switches would interfere.
/// Paths on different nodes overlap only if the nodes share the files, as through a file server.
fn overlap(
    node: &NodeId,
    target: &wire::RestoreTarget,
    other_node: &NodeId,
    other_target: &wire::RestoreTarget,
) -> bool {
    let (path, other_path) = (Path::new(&target.resolved_path), Path::new(&other_target.resolved_path));
    if target.resolved_path.is_empty() || !path.starts_with(other_path) && !other_path.starts_with(path) {
        return false;
    }
    match (&target.identity, &other_target.identity) {
        _ if node == other_node => true,
        (Some(found), Some(other_found)) if path == other_path => survey::is_same_file(found, other_found),
        (Some(found), Some(other_found)) => found.is_on_file_server && other_found.is_on_file_server,
        _ => false,
    }
}

/// Fails if the item's node could not replace its location.
pub(super) async fn inspect(api: &VolumesApi, item: &Item, lists_files: bool) -> Result<wire::RestoreTarget, Status> {
    let order = wire::RestoreOrder { lists_files, is_file: item.is_file, ..inspection(&item.location) };
    match survey::send_query(&api.broker, &item.node, Request::Restore(order)).await?.pop() {
        Some(Answer::RestoreTarget(target)) => Ok(target),
        _ => Err(Status::internal(format!("node {} sent an unexpected response", item.node))),
    }
}

fn inspection(location: &Location) -> wire::RestoreOrder {
    let order = wire::RestoreOrder { step: Step::Inspect.into(), ..Default::default() };
    match location {
        Location::Volume(name) => wire::RestoreOrder { volume: name.to_string(), ..order },
        Location::HostPath(path) => wire::RestoreOrder { host_path: path.display().to_string(), ..order },
    }
}

pub(super) fn local_part(item: &Item, found: &wire::RestoreTarget) -> LocalPart {
    let target = match item.location.clone() {
        Location::Volume(name) => LocalTarget::Volume { name, project_source: item.project_source.clone() },
        Location::HostPath(path) => LocalTarget::HostPath {
            path,
            resolved: found.resolved_path.as_str().into(),
            is_file: item.is_file,
            is_on_file_server: found.identity.as_ref().is_some_and(|identity| identity.is_on_file_server),
        },
    };
    LocalPart::new(item.node.clone(), target, item.is_per_node)
}

/// Collects what `Nodes::assign` needs to choose a node for each item. Constraints, reservations and free space matter
/// only for items that have no present data on a node, so they are left out if there are none.
async fn nodes(
    api: &VolumesApi,
    state: &ClusterState,
    stack: &StackName,
    plan: &wire::RestorePlan,
    items: &[Item],
) -> Result<Nodes, Status> {
    let ready = survey::ready(state).into_iter().collect_set();
    let is_active = |id: &&NodeId| state.nodes[*id].current_availability() == Availability::Active;
    let mut nodes = Nodes {
        active: ready.iter().filter(is_active).cloned().collect_set(),
        holders: holders(api, state, stack, items).await?,
        ready,
        ..Nodes::default()
    };
    let unplaced = Vec::from_iter(items.iter().zip(&plan.items).filter(|(item, _)| nodes.holder(item).is_none()));
    if unplaced.is_empty() {
        return Ok(nodes);
    }
    for (service, placement) in &plan.placements {
        let placement = Placement::try_from(placement.clone()).map_err(malformed)?;
        let eligible = eligible_nodes(state, &placement).into_iter().cloned().collect_set();
        nodes.eligible.insert(service.parse().map_err(invalid_id)?, eligible);
    }
    for (service, resources) in &plan.reservations {
        let reserved = Resources::try_from(resources.clone()).map_err(malformed)?.reservations;
        nodes.reservations.insert(service.parse().map_err(invalid_id)?, reserved);
    }
    nodes.unreserved = unreserved(state);
    let mut groups: BTreeMap<u32, BTreeSet<VolumeName>> = BTreeMap::new();
    for (item, planned) in unplaced {
        match &item.location {
            Location::Volume(name) => _ = groups.entry(item.group).or_default().insert(name.clone()),
            Location::HostPath(path) => {
                let mut preferred = planned.checkout_nodes.iter().filter_map(|node| node.parse().ok()).collect_set();
                if preferred.is_empty() {
                    let found = survey::inspect_paths(&api.broker, state, vec![path.display().to_string()]).await;
                    let has_files = |listed: &BTreeMap<_, _>| listed.get(path).is_none_or(|at| *at >= Presence::Files);
                    preferred.extend(found.into_iter().filter(|(listed, _)| has_files(listed)).map(|(_, node)| node));
                }
                nodes.preferred.insert(item.location.clone(), preferred);
            }
        }
    }
    nodes.unsuitable = groups.into_iter().map(|(group, volumes)| (group, unsuitable(state, volumes))).collect_map();
    nodes.space = free_space(api, &nodes.ready).await;
    Ok(nodes)
}

/// The Ready nodes that have data at the items' locations.
async fn holders(
    api: &VolumesApi,
    state: &ClusterState,
    stack: &StackName,
    items: &[Item],
) -> Result<BTreeMap<Location, BTreeSet<NodeId>>, Status> {
    let mut holders: BTreeMap<Location, BTreeSet<NodeId>> = BTreeMap::new();
    for present in stack_data::list_by_node(&api.broker, state, stack).await? {
        let present = Item::try_from(&present).map_err(invalid_id)?;
        holders.entry(present.location).or_default().insert(present.node);
    }
    let mut unrecorded = Vec::new();
    for item in items {
        let Location::Volume(name) = &item.location else { continue };
        let recorded = state.volumes.get(name).map(|volume| volume.all_nodes()).unwrap_or_default();
        let nodes = holders.entry(item.location.clone()).or_default();
        nodes.extend(recorded.into_iter().cloned());
        // The disks are searched only for volumes without a known node. Otherwise, an earlier anonymous volume of the
        // same name on another node would count as the replica's data.
        if nodes.is_empty() {
            unrecorded.push(name.clone());
        }
    }
    if !unrecorded.is_empty() {
        for found in on_nodes(&api.broker, state, &unrecorded, false).await {
            holders.entry(Location::Volume(found.name)).or_default().insert(found.node);
        }
    }
    holders.values_mut().for_each(|nodes| nodes.retain(|node| state.node_is_ready(node)));
    Ok(holders)
}

/// The nodes on which the planner would not run the deployed replicas that mount these volumes.
fn unsuitable(state: &ClusterState, volumes: BTreeSet<VolumeName>) -> BTreeSet<NodeId> {
    let (Some(first), Some(any_node)) = (volumes.first().cloned(), state.nodes.keys().next()) else {
        return BTreeSet::new();
    };
    let group = VolumeGroup::unplaced(state, &first, volumes, any_node);
    state.nodes.keys().filter(|node| group.check_adoption(node).is_err()).cloned().collect_set()
}

/// The space for volumes on the nodes that respond.
async fn free_space(api: &VolumesApi, nodes: &BTreeSet<NodeId>) -> BTreeMap<NodeId, u64> {
    let request = Request::Restore(inspection(&Location::Volume(VolumeName::of_backup("space"))));
    let requests = nodes.iter().map(|node| survey::query_briefly(&api.broker, node, request.clone()));
    let mut space = BTreeMap::new();
    for (answers, node) in join_all(Vec::from_iter(requests)).await.into_iter().zip(nodes) {
        if let Some(Answer::RestoreTarget(target)) = answers.and_then(|mut answers| answers.pop()) {
            space.insert(node.clone(), target.usable_bytes);
        }
    }
    space
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_server_and_its_client_have_the_same_directory_in_either_order() {
        let on = |node: &str, is_on_file_server| {
            let identity = wire::FileIdentity { boot_id: node.to_owned(), device: 1, inode: 7, is_on_file_server };
            let resolved_path = "/srv/data".to_owned();
            (
                node.parse().unwrap(),
                wire::RestoreTarget { resolved_path, identity: Some(identity), ..Default::default() },
            )
        };
        let (server, client, other) = (on("server", false), on("client", true), on("other", false));
        assert!(overlap(&server.0, &server.1, &client.0, &client.1));
        assert!(overlap(&client.0, &client.1, &server.0, &server.1));
        assert!(!overlap(&server.0, &server.1, &other.0, &other.1));
    }
}
