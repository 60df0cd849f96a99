//! Decides when the replicas of a project directory leave a lost node, if the directory has only the files that rctl
//! sent.
//!
//! The directory is separated from its lost node. Its replicas are then placed as for a new volume, and their agent
//! fills it from the images of the sent files.

use roster_controller_core::state::command::Change;
use roster_model::{cause::Cause, id::VolumeName};

use crate::{
    builder::PlanBuilder,
    policy::volume_group::VolumeGroup,
    replica::lost::{Reachability, reachability},
};

pub(crate) fn release(builder: &mut PlanBuilder) {
    while let Some(changes) = next_release(builder)
        && !builder.is_full()
    {
        changes.into_iter().for_each(|change| builder.push(change));
    }
}

fn next_release(builder: &PlanBuilder) -> Option<Vec<Change>> {
    let mut unmodified = builder.state.volumes.values().filter(|volume| volume.is_as_sent);
    unmodified.find_map(|volume| release_changes(builder, &volume.name))
}

/// `None` unless all replicas of the volume may be replaced, and one other node can run them.
fn release_changes(PlanBuilder { state, clock, .. }: &PlanBuilder, name: &VolumeName) -> Option<Vec<Change>> {
    let (node, _) = state.owner_of(name).ok()?;
    let is_in_maintenance = state.nodes.get(node).is_some_and(|node| node.maintenance.is_some());
    if state.node_is_ready(node) || is_in_maintenance || clock.brake_holding(state, node).is_some() {
        return None;
    }
    let mut group = VolumeGroup::containing(state, name).ok()?;
    let is_being_moved = group.volumes.iter().any(|name| state.move_of(name).is_some());
    let are_all_lost = group.tasks().all(|task| matches!(reachability(state, clock, task), Reachability::Lost(_)));
    if !group.should_run() || is_being_moved || !are_all_lost {
        return None;
    }
    // The group's other volumes keep their pins, so that one with data rules out every other node.
    group.volumes.retain(|name| state.volumes.get(name).is_some_and(|volume| volume.is_as_sent));
    group.target(None).ok()?;
    let mut changes = Vec::new();
    for task in group.tasks() {
        changes.push(Change::OrphanTask { task: task.id.clone(), cause: Cause::NodeLost { node: node.clone() } });
    }
    changes.extend(group.volumes.into_iter().map(|volume| Change::ReleaseVolume { volume }));
    Some(changes)
}
