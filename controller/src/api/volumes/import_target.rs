//! Chooses the node for an import. Pure.

use std::cmp::Reverse;

use roster_controller_core::state::ClusterState;
use roster_controller_planner::eligible_nodes;
use roster_model::{
    id::{NodeId, Slot, VolumeName},
    node::Availability,
};
use roster_proto::wire::import_order::Mode;
use tonic::Status;

pub(super) enum Target {
    /// The node that has the volume's data.
    Holder,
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
        return Ok(Target::Holder);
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
        (Some(_), _) => Ok(Target::Holder),
        (None, _) => node().map(Target::New),
    }
}

/// The node that has the other volumes of the volume's services, or else an active one that their constraints allow.
fn best_node(state: &ClusterState, name: &VolumeName) -> Result<NodeId, Status> {
    let (mut with_volumes, mut eligible) = (Vec::new(), Vec::new());
    for (service, _) in state.volume_users().get(name) {
        let spec = &service.spec.task;
        let slot = Slot::Replica(spec.volumes().find_map(|template| template.replica_of(name)).unwrap_or(1));
        with_volumes.extend(state.volumes_of(spec, &slot).flat_map(|volume| volume.nodes.keys()));
        eligible.push(eligible_nodes(state, &service.spec.placement));
    }
    let mut candidates = Vec::new();
    for (id, node) in state.nodes.iter().filter(|(id, _)| state.node_is_ready(id)) {
        let has_volumes = with_volumes.contains(&id);
        if has_volumes || node.current_availability() == Availability::Active {
            candidates.push((Reverse((has_volumes, eligible.iter().all(|nodes| nodes.contains(&id)))), id));
        }
    }
    match candidates.into_iter().min() {
        Some((_, node)) => Ok(node.clone()),
        None => Err(Status::unavailable("no node is Ready: start an agent; `rctl node ls` lists the nodes")),
    }
}
