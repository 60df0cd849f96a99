//! When volumes need a snapshot, and which nodes should store it. Pure.

use std::{cmp::Reverse, time::Duration};

use roster_controller_core::state::{ClusterState, CopyReason};
use roster_model::{
    feature::Feature,
    id::{NodeId, VolumeName},
    time::Timestamp,
};

/// A new database needs a moment to create its files, and cannot start from a snapshot of half of them.
const FIRST_DELAY: Duration = Duration::from_secs(30);
/// The delay after the first miss. It grows quickly, because each attempt may freeze the writers for `max_pause`.
const FIRST_RETRY: Duration = Duration::from_secs(5);
const RETRY_FACTOR: u32 = 4;
/// How many nodes one attempt tries.
const MAX_TARGETS: usize = 3;

/// The volumes in use that have no recent snapshot of their present data on a suitable node, the oldest first.
pub(super) fn due(state: &ClusterState, now: Timestamp) -> Vec<&VolumeName> {
    let mut due = Vec::new();
    for (name, volume) in &state.volumes {
        let Some(policy) = volume.spec.snapshots else { continue };
        let is_new = (volume.created..volume.created.plus(FIRST_DELAY.min(policy.every))).contains(&now);
        if is_new || !volume.has_data() && volume.per_node.is_empty() || state.move_of(name).is_some() {
            continue;
        }
        let nodes = volume.nodes.keys().next().map(|owner| state.snapshot_nodes(owner)).unwrap_or_default();
        let last = state
            .automatic_snapshots(name)
            .into_iter()
            .find(|copy| nodes.contains(&&copy.node) && state.is_current_snapshot(copy))
            .map(|copy| copy.since);
        // A time far in the future comes from a wrong clock.
        if last.is_none_or(|last| now.since(last).max(last.since(now)) >= policy.every) {
            due.push((last, name));
        }
    }
    if !due.is_empty() {
        let users = state.volume_users();
        due.retain(|(_, name)| !users.get(name).is_empty());
    }
    due.sort();
    due.into_iter().map(|(_, name)| name).collect()
}

/// The time between the end of an attempt and the next one, while the volume is due.
pub(super) fn retry_delay(state: &ClusterState, name: &VolumeName) -> Duration {
    let missed = state.volumes.get(name).and_then(|volume| volume.missed_snapshots.as_ref());
    let delay = FIRST_RETRY
        .saturating_mul(RETRY_FACTOR.saturating_pow(missed.map_or(0, |missed| missed.count.saturating_sub(1))));
    state.snapshot_policy(name).map_or(delay, |policy| delay.min(policy.every))
}

/// The nodes to try, best first: that of the last snapshot, which needs only the differences, and then the emptiest.
pub(super) fn targets(state: &ClusterState, volume: &VolumeName, owner: &NodeId, reason: CopyReason) -> Vec<NodeId> {
    let mut nodes = state.snapshot_nodes(owner);
    nodes.retain(|node| state.node_is_ready(node) && state.node_knows(node, Feature::Snapshots));
    // A local snapshot still undoes a bad change. The schedule is for a lost host, so there it counts as missed.
    if nodes.is_empty() && reason != CopyReason::Schedule {
        nodes.push(owner);
    }
    let last = state.automatic_snapshots(volume).first().map(|copy| &copy.node);
    nodes.sort_by_cached_key(|node| {
        (Reverse(last == Some(node)), state.volume_copies.values().filter(|copy| copy.node == **node).count())
    });
    nodes.into_iter().take(MAX_TARGETS).cloned().collect()
}
