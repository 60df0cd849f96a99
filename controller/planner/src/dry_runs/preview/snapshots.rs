//! What an apply does to the snapshots of a stack's volumes.

use roster_controller_core::state::ClusterState;
use roster_model::{id::VolumeName, report::SnapshotPlan, spec::StackSpec};

pub(super) fn plans(before: &ClusterState, after: &ClusterState, stack: &StackSpec) -> Vec<SnapshotPlan> {
    let users = before.volume_users();
    let mut plans = Vec::new();
    for (name, volume) in &after.volumes {
        let earlier = before.volumes.get(name);
        let policy = before.snapshot_policy(name);
        let is_new = earlier.is_none() && volume.spec.is_own_directory() && !is_project_copy(stack, name);
        if policy.is_none() && volume.spec.snapshots.is_none() && !is_new {
            continue;
        }
        // An apply of only a migration job names no volume, but changes the database of its stack.
        let is_used = users.get(name).iter().any(|(service, _)| service.id.stack == stack.name);
        if is_used || stack.volumes.keys().any(|declared| declared.matches(name)) {
            plans.push(SnapshotPlan {
                volume: name.clone(),
                before: policy,
                after: volume.spec.snapshots,
                has_data: earlier.is_some_and(|earlier| earlier.has_data()) && before.history.contains_key(&stack.name),
                is_local: after.nodes.len() < 2,
            });
        }
    }
    plans
}

/// Such a volume has no entry in the file.
fn is_project_copy(stack: &StackSpec, name: &VolumeName) -> bool {
    stack.services.values().flat_map(|service| service.task.project_volumes()).any(|copy| copy == name)
}
