//! Decides when volumes need a snapshot and which nodes store it, from their policies and earlier snapshots. Pure.

use std::{cmp::Reverse, time::Duration};

use roster_controller_core::state::{ClusterState, CopyReason, ProtectedVolume};
use roster_model::{
    id::{NodeId, TaskId, VolumeName},
    time::Timestamp,
};

/// A new database without a probe may count as up while it creates its files, and cannot start from half of them.
const FIRST_DELAY: Duration = Duration::from_secs(30);
/// Snapshots on a node that has been Down for this long protect nothing. A reboot is shorter than a new copy.
const MAX_REBOOT_TIME: Duration = Duration::from_secs(60);
/// The delay after the first miss. It grows quickly, because each attempt may freeze the writers for `max_pause`.
const FIRST_RETRY: Duration = Duration::from_secs(5);
const RETRY_FACTOR: u32 = 4;
/// How many nodes one attempt tries.
pub(super) const MAX_TARGETS: usize = 3;

/// The volumes that have no recent snapshot of their present data on a suitable node, the oldest first.
pub(super) fn due(state: &ClusterState, now: Timestamp) -> Vec<&VolumeName> {
    let mut due = Vec::new();
    for volume in state.protected_volumes() {
        let name = volume.name;
        let last = last_usable_snapshot(state, name, now);
        // A time far in the future comes from a wrong clock.
        let is_old = last.is_none_or(|last| now.since(last).max(last.since(now)) >= volume.policy.every);
        if (is_old || state.missed_snapshots(name).is_some()) && may_begin(state, &volume, now) {
            due.push((last, name));
        }
    }
    due.sort();
    due.into_iter().map(|(_, name)| name).collect()
}

/// The time of the newest snapshot that has the volume's present data and is on a suitable node that is not lost.
fn last_usable_snapshot(state: &ClusterState, name: &VolumeName, now: Timestamp) -> Option<Timestamp> {
    let (owner, _) = state.owner_of(name).ok()?;
    let mut nodes = state.snapshot_nodes(owner);
    nodes.retain(|node| state.node_is_ready(node) || may_be_rebooting(state, node, now));
    let mut snapshots = state.automatic_snapshots(name).into_iter();
    snapshots.find(|copy| nodes.contains(&&copy.node) && state.is_current_snapshot(copy)).map(|copy| copy.since)
}

fn may_be_rebooting(state: &ClusterState, node: &NodeId, now: Timestamp) -> bool {
    state.nodes.get(node).is_some_and(|node| now.since(node.since) < MAX_REBOOT_TIME)
}

/// The first snapshot waits for the volume's replicas to be up, for one interval at most.
fn may_begin(state: &ClusterState, volume: &ProtectedVolume<'_>, now: Timestamp) -> bool {
    let (name, every) = (volume.name, volume.policy.every);
    let is_younger_than = |age: Duration| (volume.created..volume.created.plus(age)).contains(&now);
    if state.is_volume_changing(name) || is_younger_than(FIRST_DELAY.min(every)) {
        return false;
    }
    let Ok((node, _)) = state.owner_of(name) else { return true };
    let awaits_replicas = is_younger_than(every) && state.automatic_snapshots(name).is_empty();
    !awaits_replicas || state.tasks_on(node).all(|task| task.is_up() || !state.mounts(task, name))
}

/// The volumes to take at one moment when this one is due: those of its stack whose interval is no longer. One that has
/// failed or cannot be reached is tried alone, so that it does not pause the others.
pub(super) fn together_with<'a>(state: &'a ClusterState, name: &'a VolumeName, now: Timestamp) -> Vec<&'a VolumeName> {
    let can_join = |volume: &ProtectedVolume<'_>| {
        state.owner_of(volume.name).is_ok_and(|(node, _)| state.node_is_ready(node)) && may_begin(state, volume, now)
    };
    let protected = state.protected_volumes();
    let due = protected.iter().find(|volume| volume.name == name && volume.protected_stack.is_some());
    let Some(due) = due.filter(|due| can_join(due) && state.missed_snapshots(name).is_none()) else {
        return vec![name];
    };
    let mut together = Vec::new();
    for other in protected.iter().filter(|other| other.protected_stack == due.protected_stack) {
        if other.policy.every <= due.policy.every && can_join(other) {
            together.push(other.name);
        }
    }
    together
}

/// Changes when a volume's node returns or its replicas start again, as after its VM was reverted.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Uptime {
    node_since: Timestamp,
    tasks: Vec<TaskId>,
}

/// The volumes whose disks can be compared with their snapshots now.
pub(super) fn uptimes(state: &ClusterState) -> Vec<(&VolumeName, Uptime)> {
    let mut uptimes = Vec::new();
    for ProtectedVolume { name, .. } in state.protected_volumes() {
        if let Some(node) = state.owner_of(name).ok().and_then(|(node, _)| state.nodes.get(node))
            && state.node_is_ready(&node.id)
            && !state.automatic_snapshots(name).is_empty()
        {
            let tasks =
                state.tasks_on(&node.id).filter(|task| task.status.started.is_some() && state.mounts(task, name));
            uptimes.push((name, Uptime { node_since: node.since, tasks: tasks.map(|task| task.id.clone()).collect() }));
        }
    }
    uptimes
}

/// The time between the end of an attempt and the next one, while the volume is due.
pub(super) fn retry_delay(state: &ClusterState, name: &VolumeName) -> Duration {
    let repeated_misses = state.missed_snapshots(name).map_or(0, |missed| missed.count.saturating_sub(1));
    let delay = FIRST_RETRY.saturating_mul(RETRY_FACTOR.saturating_pow(repeated_misses));
    state.snapshot_policy(name).map_or(delay, |policy| delay.min(policy.every))
}

/// The nodes to try, best first: that of the last snapshot, which needs only the differences, and then the emptiest.
pub(super) fn targets(state: &ClusterState, volume: &VolumeName, owner: &NodeId, reason: CopyReason) -> Vec<NodeId> {
    let mut nodes = state.snapshot_nodes(owner);
    nodes.retain(|node| state.node_is_ready(node));
    // A local snapshot still undoes a bad change. The schedule is for a lost host, so there it counts as missed.
    if nodes.is_empty() && reason != CopyReason::Schedule {
        nodes.push(owner);
    }
    let last = state.automatic_snapshots(volume).first().map(|copy| &copy.node);
    nodes.sort_by_cached_key(|node| {
        (
            Reverse(last == Some(node)),
            state.volume_copies.values().filter(|copy| copy.node == **node && !copy.is_default()).count(),
        )
    });
    nodes.into_iter().take(MAX_TARGETS).cloned().collect()
}
