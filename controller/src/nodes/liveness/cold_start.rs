//! Detects a cold start: this controller's host has booted or resumed, and it has not followed another leader
//! since. When only the leader's host fails, its successor was a follower, so that is never a cold start.

use std::{convert::Infallible, time::Duration};

use roster_controller_core::state::command::Command;
use roster_util::error::chain;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use crate::cluster::{
    Cluster,
    clocks::{Reading, STEP_CHECK_INTERVAL},
};

/// A shorter pause is attributed to overload.
const MIN_SUSPEND: Duration = Duration::from_secs(10);
/// Heartbeats that are read this soon after a resume may have been sent before the suspend.
const BACKLOG: Duration = Duration::from_millis(250);
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// Maintains `since`: the time of the last start or resume, or `None` if the cluster has had another leader after it.
pub(super) async fn detect(cluster: &Cluster, since: &watch::Sender<Option<Instant>>) -> Infallible {
    let (mut leadership, mut last, mut handled) = (cluster.leadership(), Reading::now(), None);
    loop {
        let now = Reading::now();
        if was_suspended(std::mem::replace(&mut last, now), now) {
            since.send_replace(Some(Instant::now() + BACKLOG));
        }
        let (cold_start, is_leader) = (*since.borrow(), leadership.borrow_and_update().is_self);
        if cold_start.is_some() {
            if is_leader && handled != cold_start && extend_brake(cluster).await {
                handled = cold_start;
            } else if follows_live_leader(cluster).await {
                since.send_replace(None);
            }
        }
        tokio::select! {
            Ok(()) = leadership.changed() => {}
            () = tokio::time::sleep(STEP_CHECK_INTERVAL) => {}
        }
    }
}

/// Depending on the hypervisor, the monotonic clock stops during a suspend, and only the wall clock shows it.
fn was_suspended(before: Reading, now: Reading) -> bool {
    (now.monotonic - before.monotonic).max(now.wall.since(before.wall)) > MIN_SUSPEND
}

/// A follower that has just resumed still names its last leader, so that leader must respond.
async fn follows_live_leader(cluster: &Cluster) -> bool {
    if !is_follower(cluster) {
        return false;
    }
    let has_responded = matches!(timeout(LEADER_TIMEOUT, cluster.read_linearizable()).await, Ok(Ok(_)));
    // The read also succeeds if this controller has become the leader meanwhile.
    has_responded && is_follower(cluster)
}

fn is_follower(cluster: &Cluster) -> bool {
    let leader = cluster.leadership().borrow().leader;
    leader.is_some_and(|leader| leader != cluster.me())
}

/// Hosts that were switched off before the controllers may have engaged the brake, whose time may be nearly
/// over. Returns false if this must be retried.
async fn extend_brake(cluster: &Cluster) -> bool {
    let state = cluster.read();
    let is_waiting = state.brake.is_some() || state.nodes.values().any(|node| node.is_shutting_down());
    if !is_waiting {
        return true;
    }
    let result = cluster.change(Command::AwaitNodes { nodes: Vec::new() }).await;
    result
        .inspect_err(|error| tracing::warn!(error = chain(error), "cannot record the cold start; trying again"))
        .is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_clock_shows_a_suspend() {
        let before = Reading::now();
        let after = |(monotonic, wall): (u64, u64)| {
            let monotonic = before.monotonic + Duration::from_secs(monotonic);
            was_suspended(before, Reading { monotonic, wall: before.wall.plus(Duration::from_secs(wall)) })
        };
        assert_eq!([(5, 5), (25, 0), (0, 25)].map(after), [false, true, true]);
    }
}
