//! Decides which volumes a snapshot request copies, and divides them into groups by their mounts. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use roster_controller_core::state::{ClusterState, CopyReason};
use roster_controller_planner::VolumeGroup;
use roster_model::{id::VolumeName, spec::SnapshotPolicy, time::Timestamp};

use crate::volumes::volume_transfer::Failure;

#[derive(Debug)]
pub(crate) struct SnapshotRequest {
    /// The volumes are copied at one moment, if possible. A duration replaces the `max_pause` of the policies.
    pub volumes: BTreeMap<VolumeName, Option<Duration>>,
    pub reason: CopyReason,
    pub label: Option<String>,
    /// The time of the revision that ends with this snapshot.
    pub revision: Option<Timestamp>,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot take a snapshot of {volume}: {failure}")]
pub(crate) struct GroupFailure {
    pub volume: VolumeName,
    pub failure: Failure,
}

/// Volumes on one node that are mounted together.
#[derive(Debug)]
pub(super) struct Group {
    /// The first of the volumes that was requested. It names the group in messages.
    pub name: VolumeName,
    pub volumes: BTreeSet<VolumeName>,
    pub max_pause: Duration,
}

impl SnapshotRequest {
    pub(super) fn groups(&self, state: &ClusterState) -> Result<Vec<Group>, GroupFailure> {
        let (mut groups, mut covered) = (Vec::new(), BTreeSet::new());
        for name in self.volumes.keys() {
            if covered.contains(name) {
                continue;
            }
            let mut volumes = match VolumeGroup::in_place(state, name) {
                Ok(group) => group.volumes,
                Err(refusal) => return Err(GroupFailure { volume: name.clone(), failure: refusal.into() }),
            };
            if self.revision.is_some() {
                volumes.extend(unused_together(state, name));
            }
            volumes.retain(|other| self.volumes.contains_key(other) || !state.is_exempt_from_snapshots(other));
            // Each volume belongs to the first group that has it.
            volumes.retain(|other| covered.insert(other.clone()));
            let requested = volumes.iter().filter_map(|name| *self.volumes.get(name)?).min();
            let shortest = volumes.iter().filter_map(|name| Some(state.snapshot_policy(name)?.max_pause)).min();
            let max_pause = requested.or(shortest).unwrap_or(SnapshotPolicy::DEFAULT_MAX_PAUSE);
            groups.push(Group { name: name.clone(), volumes, max_pause });
        }
        Ok(groups)
    }
}

/// If the volume's stack was removed, returns the volumes that the stack has left on the same node. They form one
/// group, because no mount tells any longer which of them belong together.
fn unused_together(state: &ClusterState, name: &VolumeName) -> Vec<VolumeName> {
    let Some(volume) = state.volumes.get(name) else { return Vec::new() };
    if volume.stack.as_ref().is_none_or(|stack| state.history.contains_key(stack)) {
        return Vec::new();
    }
    let (users, mut together) = (state.volume_users(), Vec::new());
    for other in state.volumes.values().filter(|other| other.stack == volume.stack && other.nodes == volume.nodes) {
        if state.owner_of(&other.name).is_ok() && users.get(&other.name).is_empty() && !other.is_as_sent {
            together.push(other.name.clone());
        }
    }
    together
}
