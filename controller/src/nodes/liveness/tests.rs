#[cfg(test)]
mod singletons;

use roster_model::{
    id::Version,
    node::{Availability, NodeDescription},
    time::Timestamp,
};

use super::*;

const PERIOD: Duration = Duration::from_secs(1);
const MILLI: Duration = Duration::from_millis(1);

fn node(id: &str, state: NodeState) -> Node {
    Node {
        id: id.parse().expect("a name"),
        description: NodeDescription::default(),
        state,
        availability: Availability::Active,
        since: Timestamp(0),
        generation: Version(0),
        labels: [].into(),
        fenced: false,
        maintenance: None,
        off: false,
        is_overdue: false,
        shutdown: None,
        busy: 0,
        joined: Timestamp(0),
    }
}

fn ready<const N: usize>(ids: [&str; N]) -> Vec<Node> {
    ids.map(|id| node(id, NodeState::Ready)).into()
}

struct Told {
    down: Vec<String>,
    fenced: Vec<String>,
    /// Relative to now.
    next: Option<Duration>,
}

fn evaluate(liveness: &Liveness, nodes: &[Node], since: Instant, longest_stop: Duration) -> Told {
    let now = Instant::now();
    let transitions = liveness.evaluate(nodes.iter().map(|node| MonitoredNode { node, longest_stop }), since, now);
    let names = |ids: &[NodeId]| ids.iter().map(ToString::to_string).collect();
    Told {
        down: names(&transitions.down),
        fenced: names(&transitions.fenced),
        next: transitions.next.map(|next| next - now),
    }
}

fn silent(liveness: &Liveness, nodes: &[Node], since: Instant) -> Told {
    evaluate(liveness, nodes, since, Duration::ZERO)
}

#[tokio::test(start_paused = true)]
async fn a_node_is_down_after_three_missed_heartbeats_and_not_before() {
    let (liveness, nodes) = (Liveness::new(PERIOD), ready(["vm1"]));
    let since = Instant::now();
    tokio::time::advance(Duration::from_secs(10)).await;
    liveness.heard(&nodes[0].id);
    tokio::time::advance(Duration::from_millis(2999)).await;
    let reported = silent(&liveness, &nodes, since);
    assert_eq!((reported.down.len(), reported.next), (0, Some(MILLI)));
    tokio::time::advance(MILLI).await;
    assert_eq!(silent(&liveness, &nodes, since).down, ["vm1"]);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_restarts_every_heartbeat_deadline() {
    let (liveness, nodes) = (Liveness::new(PERIOD), ready(["vm1", "vm2"]));
    liveness.heard(&nodes[0].id);
    tokio::time::advance(Duration::from_secs(60)).await;
    let since = Instant::now();
    let reported = silent(&liveness, &nodes, since);
    assert_eq!((reported.down.len(), reported.next), (0, Some(3 * PERIOD)));
    tokio::time::advance(3 * PERIOD).await;
    assert_eq!(silent(&liveness, &nodes, since).down, ["vm1", "vm2"]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_down_is_ready_only_by_settling() {
    let (liveness, nodes) = (Liveness::new(PERIOD), [node("vm1", NodeState::Down)]);
    let since = Instant::now();
    liveness.heard(&nodes[0].id);
    let reported = silent(&liveness, &nodes, since);
    assert!(reported.down.is_empty() && reported.fenced.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_node_is_fenced_when_its_lease_the_longest_stop_and_a_margin_are_over() {
    let (liveness, mut nodes) = (Liveness::new(PERIOD), [node("vm1", NodeState::Down)]);
    let stop = Duration::from_secs(100);
    let since = Instant::now();
    tokio::time::advance(Duration::from_secs(500)).await;
    liveness.heard(&nodes[0].id);
    assert_eq!(evaluate(&liveness, &nodes, since, stop).next, Some(3 * PERIOD + stop + FENCE_MARGIN));
    tokio::time::advance(3 * PERIOD + stop + FENCE_MARGIN - MILLI).await;
    assert!(evaluate(&liveness, &nodes, since, stop).fenced.is_empty());
    // A new leader has seen no heartbeat and counts from its own election.
    let later = Instant::now();
    tokio::time::advance(MILLI).await;
    assert_eq!(evaluate(&liveness, &nodes, since, stop).fenced, ["vm1"]);
    assert!(evaluate(&liveness, &nodes, later, stop).fenced.is_empty());
    nodes[0].fenced = true;
    let reported = evaluate(&liveness, &nodes, since, stop);
    assert!(reported.fenced.is_empty() && reported.next.is_none());
}

#[tokio::test(start_paused = true)]
async fn nodes_that_go_silent_together_are_marked_down_together() {
    let (liveness, nodes) = (Liveness::new(PERIOD), ready(["vm1", "vm2", "vm3"]));
    let since = Instant::now();
    liveness.heard(&nodes[0].id);
    tokio::time::advance(Duration::from_millis(700)).await;
    liveness.heard(&nodes[1].id);
    tokio::time::advance(Duration::from_millis(2300)).await;
    liveness.heard(&nodes[2].id);
    // The first node's deadline has passed; the second's passes in 700 ms unless it sends a message.
    let reported = silent(&liveness, &nodes, since);
    assert_eq!((reported.down.len(), reported.next), (0, Some(Duration::from_millis(700))));
    tokio::time::advance(Duration::from_millis(700)).await;
    assert_eq!(silent(&liveness, &nodes, since).down, ["vm1", "vm2"]);
}

#[tokio::test(start_paused = true)]
async fn other_silent_nodes_delay_marking_a_node_down_by_at_most_one_period() {
    let (liveness, nodes) = (Liveness::new(PERIOD), ready(["vm1", "vm2", "vm3"]));
    let since = Instant::now();
    tokio::time::advance(1500 * MILLI).await;
    liveness.heard(&nodes[1].id);
    tokio::time::advance(PERIOD).await;
    liveness.heard(&nodes[2].id);
    tokio::time::advance(500 * MILLI).await;
    assert_eq!(silent(&liveness, &nodes, since).down, ["vm1"]);
    // Before that could be recorded, a second of the three nodes has been silent for more than a heartbeat.
    tokio::time::advance(600 * MILLI).await;
    let reported = silent(&liveness, &nodes, since);
    assert_eq!((reported.down.len(), reported.next), (0, Some(400 * MILLI)));
    tokio::time::advance(400 * MILLI).await;
    assert_eq!(silent(&liveness, &nodes, since).down, ["vm1"]);
}

#[tokio::test(start_paused = true)]
async fn only_nodes_that_were_silent_since_a_cold_start_are_awaited() {
    let (liveness, nodes) = (Liveness::after_boot(PERIOD), ready(["vm1", "vm2"]));
    let awaited = || [0, 1].map(|index: usize| liveness.is_awaited(&nodes[index].id));
    liveness.heard(&nodes[0].id);
    assert_eq!(awaited(), [false, true]);
    liveness.cold_start.send_replace(Some(Instant::now() + PERIOD));
    assert_eq!(awaited(), [true, true], "after a resume");
    liveness.cold_start.send_replace(None);
    assert_eq!(awaited(), [false, false], "after following another leader");
}
