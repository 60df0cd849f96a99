//! Lists volumes by combining the state's records with the nodes' reports. Pure.

use std::collections::{BTreeMap, BTreeSet};

use roster_controller_core::state::{
    ClusterState, CopyReason, Owner, Volume, VolumeCopy, VolumeUse, VolumeUsers, command::CommandError,
};
use roster_model::{
    collect::CollectBTree,
    id::{ServiceId, StackName, VolumeName},
    report::{CopyView, NodeVolume, VolumeView},
    spec::VolumeSpec,
    time::Timestamp,
};
use tonic::Status;

use crate::requests::refusals::refused_for;

/// The named volumes, or all if `names` is empty, sorted by name.
pub(super) fn all(state: &ClusterState, names: &[VolumeName], here: Vec<NodeVolume>) -> Vec<VolumeView> {
    let wanted = |name: &VolumeName| names.is_empty() || names.contains(name);
    let users = state.volume_users();
    let recorded = state.volumes.values().filter(|volume| wanted(&volume.name));
    let mut views: BTreeMap<VolumeName, VolumeView> =
        recorded.map(|volume| (volume.name.clone(), recorded_view(state, &users, volume))).collect_map();
    views.extend(
        state
            .volume_copies
            .values()
            .filter(|it| wanted(&it.name))
            .map(|it| (it.name.clone(), copy_view(state, &users, it))),
    );
    for found in here {
        let view = views.entry(found.name.clone()).or_insert_with(|| unrecorded_view(state, &users, &found.name));
        if found.name.is_of_replica() {
            view.nodes.push(found.node.clone());
            view.moving_to = state.move_of(&found.name).map(|moved| moved.to.clone());
            view.spec.labels.extend(found.labels.clone());
        }
        view.here.push(found);
    }
    // A node that is Down cannot report its anonymous volumes, so those with data are listed from their records.
    for volume in state.services.values().flat_map(|service| state.live_anonymous_data(service)) {
        if let Some(node) = volume.node.filter(|node| wanted(volume.name) && !state.node_is_ready(node)) {
            let view = views.entry(volume.name.clone()).or_insert_with(|| unrecorded_view(state, &users, volume.name));
            if !view.nodes.contains(node) {
                view.nodes.push(node.clone());
            }
        }
    }
    views.into_values().collect()
}

fn recorded_view(state: &ClusterState, users: &VolumeUsers<'_>, volume: &Volume) -> VolumeView {
    // The record still names stacks that were removed. Only the volume's own stack counts after its removal.
    let counts = |stack: &&StackName| {
        volume.stack.as_ref() == Some(stack) || state.services.keys().any(|id| id.stack == **stack)
    };
    VolumeView {
        name: volume.name.clone(),
        spec: volume.spec.clone(),
        stack: volume.stack.clone(),
        created: volume.created,
        nodes: volume.all_nodes().into_iter().cloned().collect(),
        services: user_ids(users, &volume.name),
        here: Vec::new(),
        kept_for: volume.kept_for.iter().filter(counts).cloned().collect(),
        moving_to: state.move_of(&volume.name).map(|moved| moved.to.clone()),
        is_as_sent: volume.is_as_sent,
        creator: volume.creator.clone(),
        remote_copy: None,
        copy_obstacle: None,
        copy: None,
    }
}

/// An anonymous volume, or one that is unknown to the cluster.
fn unrecorded_view(state: &ClusterState, users: &VolumeUsers<'_>, name: &VolumeName) -> VolumeView {
    let services = user_ids(users, name);
    VolumeView {
        name: name.clone(),
        spec: VolumeSpec::default(),
        stack: services.first().filter(|_| name.is_of_replica()).map(|service| service.stack.clone()),
        created: Timestamp(0),
        nodes: Vec::new(),
        services,
        here: Vec::new(),
        kept_for: Vec::new(),
        moving_to: None,
        is_as_sent: false,
        creator: match state.volume_owner(name) {
            Some(Owner::Creator(creator)) => Some(creator.to_owned()),
            Some(Owner::Stack(_)) | None => None,
        },
        remote_copy: None,
        copy_obstacle: None,
        copy: None,
    }
}

/// A copy has no creation time and no stack, so that clients do not remove it along with unused volumes.
fn copy_view(state: &ClusterState, users: &VolumeUsers<'_>, copy: &VolumeCopy) -> VolumeView {
    VolumeView {
        name: copy.name.clone(),
        spec: VolumeSpec::default(),
        stack: None,
        created: Timestamp(0),
        nodes: vec![copy.node.clone()],
        services: Vec::new(),
        here: Vec::new(),
        kept_for: Vec::new(),
        moving_to: None,
        is_as_sent: false,
        creator: copy.creator.clone(),
        remote_copy: None,
        copy_obstacle: None,
        copy: Some(CopyView {
            of: copy.of.clone(),
            role: copy.role,
            since: copy.since,
            reason: copy.reason.to_string(),
            is_snapshot: copy.reason.is_snapshot(),
            is_default: copy.is_default(),
            is_prunable: is_prunable(state, users, copy),
        }),
    }
}

/// A prune leaves what a user has saved, and what may be the last data of a lost node or of an earlier cluster.
fn is_prunable(state: &ClusterState, users: &VolumeUsers<'_>, copy: &VolumeCopy) -> bool {
    copy.is_restorable()
        && !matches!(copy.reason, CopyReason::Manual | CopyReason::Found | CopyReason::Abandoned)
        && copy.volume_node.as_ref().is_some_and(|node| state.node_is_ready(node))
        && users.get(&copy.of).is_empty()
        && !state.is_volume_changing(&copy.of)
}

fn user_ids(users: &VolumeUsers<'_>, name: &VolumeName) -> Vec<ServiceId> {
    users.get(name).into_iter().map(|(service, _)| service.id.clone()).collect()
}

/// With `force`, the volume of a replica that was scaled away may be removed.
pub(super) fn refuse_used(
    state: &ClusterState,
    users: &VolumeUsers<'_>,
    name: &VolumeName,
    force: bool,
    caller: &str,
) -> Result<(), Status> {
    // The state machine decides about an interrupted removal, a move, and abandoning the data that a replica waits for.
    let abandons = || force && state.services_mounting(name).next().is_some();
    if state.volumes.get(name).is_some_and(|volume| volume.removing || state.move_of(name).is_some() || abandons()) {
        return Ok(());
    }
    let user = users.get(name).into_iter().min_by_key(|(_, how)| *how);
    let Some((service, how)) = user else { return Ok(()) };
    let id = &service.id;
    if how == VolumeUse::Mounted && state.service_owner(id).and_then(|owner| owner.other_than(caller)).is_some() {
        return Err(refused_for(
            state,
            caller,
            CommandError::VolumeInUse { volume: name.clone(), service: id.clone() },
        ));
    }
    Err(Status::failed_precondition(match (how, &service.container) {
        (VolumeUse::Retained, _) if force => return Ok(()),
        (VolumeUse::Retained, _) => format!(
            "volume {name} has the data of a replica that service {id} does not have now, and is used again when that \
             replica returns: `rctl volume rm --force {name}` deletes it"
        ),
        (VolumeUse::Mounted, Some(container)) => {
            format!("volume {name} is used by container {0}: remove that one first (`rctl rm {0}`)", container.name)
        }
        (VolumeUse::Mounted, None) => {
            format!("volume {name} is used by service {id}: remove that one first (`rctl rm {id}`)")
        }
    }))
}

/// Runs before anything is removed, so that a refusal leaves every volume usable.
pub(super) fn refuse_mount_points(here: &[NodeVolume]) -> Result<(), Status> {
    match here.iter().find_map(|volume| Some((volume, volume.mount_points.first()?))) {
        None => Ok(()),
        Some((NodeVolume { name, node, .. }, path)) => Err(Status::failed_precondition(format!(
            "another file system is mounted inside volume {name}, on {path} of node {node}: unmount it first"
        ))),
    }
}

pub(super) fn refuse_unreachable(state: &ClusterState, names: &BTreeSet<VolumeName>) -> Result<(), Status> {
    for volume in names.iter().filter_map(|name| state.volumes.get(name)) {
        if let Some(node) = volume.all_nodes().into_iter().find(|node| !state.node_is_ready(node)) {
            return Err(Status::failed_precondition(format!(
                "volume {} has data on node {node}, which does not answer: try again when it does, or give that data up \
                 with --force",
                volume.name
            )));
        }
    }
    Ok(())
}
