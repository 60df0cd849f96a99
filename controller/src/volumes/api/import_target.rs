//! Chooses the node for an import. Pure.

use std::cmp::Reverse;

use roster_controller_core::state::{ClusterState, Service};
use roster_controller_planner::eligible_nodes;
use roster_model::{
    id::{NodeId, Slot, VolumeName},
    node::Availability,
};
use roster_proto::wire::import_order::Mode;
use tonic::Status;

pub(super) enum Target {
    /// The node that has the volume's data.
    CertificateHolder,
    /// The volume has no data yet.
    New(NodeId),
    /// The volume's node is lost, so its data is abandoned.
    ReplacesLostNode(NodeId),
}

pub(super) fn choose(
    state: &ClusterState,
    name: &VolumeName,
    wanted: Option<NodeId>,
    mode: Mode,
) -> Result<Target, Status> {
    if name.is_of_replica() {
        return Ok(Target::CertificateHolder);
    }
    let node = || wanted.clone().map_or_else(|| best_node(state, name), Ok);
    if let Ok((owner, _)) = state.owner_of(name)
        && !state.node_is_ready(owner)
    {
        if mode != Mode::Replace || !state.is_accounted_for(owner) {
            return Err(Status::failed_precondition(format!(
                "volume {name} is on node {owner}, which is unreachable: start that host. If it is lost, confirm that \
                 with `rctl node fence {owner}`, and import with --replace"
            )));
        }
        return match node()? {
            node if state.node_is_ready(&node) => Ok(Target::ReplacesLostNode(node)),
            node => Err(Status::failed_precondition(format!("node {node} is unreachable: choose another one"))),
        };
    }
    let holders = state.volumes.get(name).map(|volume| volume.all_nodes()).unwrap_or_default();
    match (holders.first(), &wanted) {
        (Some(holder), Some(wanted)) if !holders.contains(wanted) => Err(Status::failed_precondition(format!(
            "volume {name} is on node {holder}: `rctl volume move {name} --to {wanted}` moves it"
        ))),
        (Some(_), _) => Ok(Target::CertificateHolder),
        (None, _) => node().map(Target::New),
    }
}

/// The node that has the other data of the volume's services. Otherwise an active one that their constraints allow,
/// preferably with other data of the stack.
fn best_node(state: &ClusterState, name: &VolumeName) -> Result<NodeId, Status> {
    let (mut with_own_data, mut with_stack_data, mut eligible) = (Vec::new(), Vec::new(), Vec::new());
    let users = state.volume_users().get(name);
    let mut is_per_replica = false;
    for (service, _) in &users {
        let replica = service.spec.task.volumes().find_map(|template| template.replica_of(name));
        is_per_replica |= replica.is_some();
        with_own_data.extend(data_nodes(state, service, &Slot::Replica(replica.unwrap_or(1))));
        eligible.push(eligible_nodes(state, &service.spec.placement));
    }
    // The apply that mounts the volume may be still to come. The members of a database belong on different nodes.
    for service in state.services.values().filter(|service| service.is_applied() && !is_per_replica) {
        let stack = &service.id.stack;
        if users.iter().any(|(user, _)| user.id.stack == *stack) || name.as_str().starts_with(&format!("{stack}_")) {
            with_stack_data.extend(data_nodes(state, service, &Slot::Replica(1)));
        }
    }
    let mut candidates = Vec::new();
    for (id, node) in state.nodes.iter().filter(|(id, _)| state.node_is_ready(id)) {
        let has_own_data = with_own_data.contains(&id);
        if has_own_data || node.current_availability() == Availability::Active {
            let is_eligible = eligible.iter().all(|nodes| nodes.contains(&id));
            let stack_data = with_stack_data.iter().filter(|other| **other == id).count();
            candidates.push((Reverse((has_own_data, is_eligible, stack_data)), id));
        }
    }
    match candidates.into_iter().min() {
        Some((_, node)) => Ok(node.clone()),
        None => Err(Status::unavailable("no node is Ready: start an agent; `rctl node ls` lists the nodes")),
    }
}

/// The nodes of the replica's named volumes, and of its anonymous volumes and bind mounts with data.
fn data_nodes<'a>(state: &'a ClusterState, service: &'a Service, slot: &Slot) -> Vec<&'a NodeId> {
    let mut nodes = Vec::from_iter(state.volumes_of(&service.spec.task, slot).flat_map(|volume| volume.nodes.keys()));
    for volume in state.anonymous_volumes(service, slot) {
        nodes.extend(volume.node.filter(|node| volume.has_data_on(node)));
    }
    nodes.extend(service.spec.owned_sources().filter_map(|source| state.last_user_of(service, source)));
    nodes
}
