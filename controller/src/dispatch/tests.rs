//! Failure detection while controllers are slow or paused. All times are on tokio's paused clock.

mod simulation;

use std::time::Duration;

use roster_controller_core::state::command::Command;
use roster_controller_planner::world::node_id;
use roster_model::node::NodeDescription;
use tokio::time::{advance, sleep, sleep_until, timeout};

use self::simulation::{Agent, PERIOD, Simulation};

const SECOND: Duration = Duration::from_secs(1);
const MILLISECOND: Duration = Duration::from_millis(1);

#[tokio::test(start_paused = true)]
async fn with_healthy_disks_a_dead_node_is_down_after_three_periods() {
    for controllers in [1, 3] {
        let mut cluster = Simulation::start(controllers).await;
        cluster.agents.pop();
        sleep(PERIOD).await;
        let heard = cluster.dispatchers[0].liveness.last_heard(&node_id("c")).expect("it had a session");
        sleep_until(heard + 3 * PERIOD - 5 * MILLISECOND).await;
        cluster.assert_down(&[]);
        sleep(10 * MILLISECOND).await;
        cluster.assert_down(&["c"]);
    }
}

#[tokio::test(start_paused = true)]
async fn with_constant_flushes_of_two_seconds_only_a_dead_node_is_down() {
    for controllers in [1, 3] {
        let mut cluster = Simulation::start(controllers).await;
        cluster.set_flush_time(2 * SECOND);
        cluster.write_for(30).await;
        cluster.assert_down(&[]);
        cluster.agents.pop();
        cluster.write_for(60).await;
        cluster.assert_down(&["c"]);
        assert!(cluster.state().nodes[&node_id("c")].fenced);
    }
}

#[tokio::test(start_paused = true)]
async fn reconnecting_agents_do_not_keep_a_slow_disk_busy() {
    for controllers in [1, 3] {
        let cluster = Simulation::start(controllers).await;
        cluster.set_flush_time(2 * SECOND);
        cluster.write_for(5).await;
        sleep(30 * SECOND).await;
        let version = cluster.state().version;
        sleep(10 * SECOND).await;
        assert_eq!(cluster.state().version, version);
        assert!(cluster.agents.iter().all(Agent::has_lease));
        cluster.assert_down(&[]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stall_of_ten_seconds_marks_no_node_down_and_grants_no_lease() {
    // Stalled: the only controller; all three; the followers; the leader, which the others replace.
    for (controllers, stalled, has_quorum) in [(1, 0..1, false), (3, 0..3, false), (3, 1..3, false), (3, 0..1, true)] {
        let cluster = Simulation::start(controllers).await;
        cluster.peers[stalled.clone()].iter().for_each(|peer| _ = peer.flush_time.send_replace(10 * SECOND));
        cluster.write_for(1).await;
        cluster.set_flush_time(Duration::ZERO);
        sleep(8 * SECOND).await;
        assert!(cluster.agents.iter().all(|agent| agent.has_lease() == has_quorum), "{stalled:?} of {controllers}");
        sleep(20 * SECOND).await;
        cluster.assert_down(&[]);
        assert!(cluster.agents.iter().all(Agent::has_lease), "{stalled:?} of {controllers}");
    }
}

#[tokio::test(start_paused = true)]
async fn controllers_with_flushes_of_two_seconds_elect_a_leader_that_detects_a_dead_node() {
    let mut cluster = Simulation::start(3).await;
    cluster.set_flush_time(2 * SECOND);
    cluster.peers[0].shutdown.cancel();
    cluster.agents.pop();
    sleep(60 * SECOND).await;
    cluster.assert_down(&["c"]);
}

#[tokio::test(start_paused = true)]
async fn a_pause_marks_no_node_down_wherever_it_ends() {
    for controllers in [1, 3] {
        let mut cluster = Simulation::start(controllers).await;
        for pause in (500..=6_000).step_by(100).map(Duration::from_millis) {
            // The worst case: all sessions are lost, so no heartbeat is waiting when the controllers resume.
            cluster.agents.clear();
            advance(pause).await;
            sleep(100 * MILLISECOND).await;
            cluster.start_agents().await;
            sleep(3 * PERIOD + pause / 7).await;
            cluster.assert_down(&[]);
        }
        cluster.agents.pop();
        advance(2 * SECOND).await;
        sleep(3 * PERIOD + 100 * MILLISECOND).await;
        cluster.assert_down(&["c"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_is_not_redundant_while_a_cancelled_one_may_still_be_applied() {
    let cluster = Simulation::start(1).await;
    // A node with an agent would make proposals of its own.
    let (dispatcher, node) = (&cluster.dispatchers[0], node_id("without-agent"));
    dispatcher.register(&node, NodeDescription::default()).await.expect("it is the leader");
    let same = Command::RegisterNode { node: node.clone(), description: NodeDescription::default().into() };
    assert!(dispatcher.is_redundant(&node, &same));
    cluster.set_flush_time(SECOND);
    let renamed = NodeDescription { hostname: "other".to_owned(), ..NodeDescription::default() };
    timeout(SECOND / 2, dispatcher.register(&node, renamed)).await.expect_err("the flush takes longer");
    assert!(!dispatcher.is_redundant(&node, &same));
    dispatcher.register(&node, NodeDescription::default()).await.expect("it is the leader");
    assert!(dispatcher.is_redundant(&node, &same));
}
