//! Lists volumes by combining the state's records with the nodes' reports. Pure.

use std::collections::{BTreeMap, BTreeSet};

use roster_controller_core::state::{ClusterState, Volume, VolumeCopy};
use roster_model::{
    id::{ServiceId, Slot, VolumeName},
    report::{CopyView, NodeVolume, VolumeView},
    spec::VolumeSpec,
    time::Timestamp,
};
use tonic::Status;

/// The named volumes, or all if `names` is empty, sorted by name.
pub(super) fn all(state: &ClusterState, names: &[VolumeName], here: Vec<NodeVolume>) -> Vec<VolumeView> {
    let wanted = |name: &VolumeName| names.is_empty() || names.contains(name);
    let recorded = state.volumes.values().filter(|volume| wanted(&volume.name));
    let mut views: BTreeMap<VolumeName, VolumeView> =
        recorded.map(|volume| (volume.name.clone(), recorded_view(state, volume))).collect();
    views.extend(state.volume_copies.values().filter(|it| wanted(&it.name)).map(|it| (it.name.clone(), copy_view(it))));
    let own = Owners::of(state);
    for found in here {
        let view = match views.get_mut(&found.name) {
            Some(view) => view,
            None => views.entry(found.name.clone()).or_insert_with(|| VolumeView {
                name: found.name.clone(),
                spec: VolumeSpec::default(),
                stack: own.get(&found.name).map(|service| service.stack.clone()),
                created: Timestamp(0),
                nodes: Vec::new(),
                services: own.get(&found.name).cloned().into_iter().collect(),
                here: Vec::new(),
                kept_for: Vec::new(),
                moving_to: None,
                copy: None,
            }),
        };
        if found.name.is_of_replica() {
            view.nodes.push(found.node.clone());
        }
        view.here.push(found);
    }
    views.into_values().collect()
}

fn recorded_view(state: &ClusterState, volume: &Volume) -> VolumeView {
    VolumeView {
        name: volume.name.clone(),
        spec: volume.spec.clone(),
        stack: volume.stack.clone(),
        created: volume.created,
        nodes: volume.all_nodes().into_iter().cloned().collect(),
        services: state.users_of(&volume.name).cloned().collect(),
        here: Vec::new(),
        kept_for: volume.kept_for.iter().cloned().collect(),
        moving_to: state.move_of(&volume.name).map(|moved| moved.to.clone()),
        copy: None,
    }
}

/// A copy has no creation time and no stack, so that clients do not remove it along with unused volumes.
fn copy_view(copy: &VolumeCopy) -> VolumeView {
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
        copy: Some(CopyView { of: copy.of.clone(), role: copy.role, since: copy.since }),
    }
}

/// Finds the service that uses an anonymous volume. Only the nodes know which volumes an image declares, so this goes by
/// the name's prefix.
struct Owners<'a> {
    state: &'a ClusterState,
    by_prefix: BTreeMap<String, &'a ServiceId>,
}

impl<'a> Owners<'a> {
    fn of(state: &'a ClusterState) -> Self {
        let services = state.services.values().filter(|service| !service.removing);
        let slots = services.flat_map(|service| {
            // A plain container has its volumes before it has a task.
            let only = service.container.as_ref().map(|_| &Slot::Replica(1));
            state.slots_of(&service.id).chain(only).map(|slot| (&service.id, slot))
        });
        Self { state, by_prefix: slots.map(|(id, slot)| (VolumeName::prefix_of_replica(id, slot), id)).collect() }
    }

    fn get<'b>(&'b self, name: &'b VolumeName) -> Option<&'b ServiceId> {
        let (prefix, _) = name.as_str().rsplit_once('_')?;
        self.by_prefix.get(&format!("{prefix}_")).copied().or_else(|| self.state.users_of(name).next())
    }
}

pub(super) fn refuse_used(state: &ClusterState, own: &BTreeSet<VolumeName>) -> Result<(), Status> {
    if own.is_empty() {
        return Ok(());
    }
    let users = Owners::of(state);
    match own.iter().find_map(|name| Some((name, users.get(name)?))) {
        None => Ok(()),
        Some((name, service)) => Err(Status::failed_precondition(format!(
            "volume {name} is used by service {service}: remove that one first (`rctl rm {service}`)"
        ))),
    }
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
