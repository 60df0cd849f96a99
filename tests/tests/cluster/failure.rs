//! Hosts and controllers that crash, become unreachable and return.

use std::time::Duration;

use nix::sys::signal::Signal;
use roster_tests::{
    drive::Rctl,
    lab::{Daemon, cluster::TestCluster},
    processes::sleepers as processes_of,
    wait,
};

use super::{by_node, id, node, of_stack, pids, sleepers, until_running_elsewhere};

const ALL: [&str; 5] = ["h1", "h2", "h3", "h4", "h5"];

#[test]
#[ignore = "needs root"]
fn tasks_of_a_host_that_loses_power_run_elsewhere() {
    let cluster = TestCluster::up_with_short_heartbeat(5, 3);
    cluster.apply(&sleepers("a", 10));
    let tasks = cluster.until_running(10);
    assert_eq!(by_node(&tasks).values().collect::<Vec<_>>(), [&2; 5], "spread over the hosts: {:?}", by_node(&tasks));

    cluster.kill("h5");
    until_running_elsewhere(&cluster, 10, &["h5"]);
    assert_eq!(cluster.nodes("Down").into_iter().collect::<Vec<_>>(), ["h5"]);
    let kept = cluster.tasks().iter().filter(|task| tasks.iter().any(|before| id(before) == id(task))).count();
    assert_eq!(kept, 8, "only the tasks of the dead host are replaced");

    let archive = cluster.image();
    let loaded = cluster.rctl(&["image", "load", &archive]);
    assert_eq!(loaded.stdout.lines().count(), 4, "all that are there have it: {}", loaded.stdout);
    assert_eq!((loaded.code, loaded.stderr.as_str()), (0, ""));

    cluster.start("h5");
    cluster.until_nodes("Ready", &ALL);
    cluster.apply(&sleepers("b", 5));
    let tasks = cluster.until_running(15);
    assert!(of_stack(&tasks, "b").iter().any(|task| node(task) == "h5"), "a host that is back gets tasks again");
    cluster.ok(&["rm", "a", "b"]);
    cluster.until_no_traces();
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_killed_leader_loses_nothing_and_no_node_counts_as_down() {
    let cluster = TestCluster::up_with_short_heartbeat(5, 3);
    cluster.apply(&sleepers("first", 5));
    let before = pids(&cluster.until_running(5));
    for round in 0..3 {
        let leader = cluster.leader();
        cluster.signal(&leader, Daemon::Controller, Signal::SIGKILL);
        // Acknowledged by the two remaining controllers.
        let file = cluster.spec(&sleepers(&format!("round{round}"), 1));
        cluster.ok(&["apply", "--detach", &file.to_string_lossy()]);
        cluster.until_running(6 + round);
        assert_ne!(cluster.leader(), leader);
        assert_eq!(cluster.nodes("Down").len(), 0, "a leader change counts no node as down");
        cluster.start_daemon(&leader, Daemon::Controller);
        wait::until("the old leader to answer", || {
            let answer = cluster.on(&leader).rctl(&["ps", "-o", "json"]);
            if answer.code == 0 && answer.stdout.contains(&format!("round{round}")) { Ok(()) } else { Err(answer) }
        });
    }
    let after = pids(&cluster.until_running(8));
    assert!(before.is_subset(&after), "no task of the first stack was touched: {before:?} {after:?}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_host_cut_off_keeps_its_tasks_and_stops_them_before_it_is_ready_again() {
    let cluster = TestCluster::up_with_short_heartbeat(5, 3);
    cluster.apply(&sleepers("a", 10));
    let tasks = cluster.until_running(10);
    let old: Vec<String> = tasks.iter().filter(|task| node(task) == "h5").map(id).collect();
    assert_eq!(old.len(), 2);

    cluster.cut("h5");
    until_running_elsewhere(&cluster, 10, &["h5"]);
    let running = cluster.running();
    assert!(old.iter().all(|task| running.contains_key(task)), "an agent on its own keeps its tasks: {running:?}");

    cluster.heal();
    wait::until("h5 to be Ready", || {
        if !cluster.nodes("Ready").contains("h5") {
            return Err("Down".to_owned());
        }
        // This must hold from the first moment at which it is Ready.
        let running = cluster.running();
        assert!(!old.iter().any(|task| running.contains_key(task)), "Ready with tasks of before: {running:?}");
        Ok(())
    });
    assert_eq!(cluster.running().len(), 10);
    cluster.ok(&["rm", "a"]);
    cluster.until_no_traces();
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_singleton_never_runs_twice() {
    const MARKER: &str = "880001";
    let cluster = TestCluster::up_with_short_heartbeat(5, 3);
    let spec = format!(
        "name: one\nservices:\n  s:\n    image: roster-hello\n    command: [sleep, '{MARKER}']\n    \
         network_mode: none\n    stop_grace_period: 1s\n    x-singleton: true\n    \
         deploy: {{replicas: 1, restart_policy: {{delay: 0s}}}}\n"
    );
    cluster.apply(&spec);
    for _ in 0..2 {
        let host = node(&cluster.until_running(1)[0]);
        // The stopped agent cannot even notice the partition: the shim stops the container on its own.
        cluster.signal(&host, Daemon::Agent, Signal::SIGSTOP);
        cluster.cut(&host);
        let mut most = 0;
        let mut least = 1;
        wait::within(Duration::from_secs(60), "the singleton to run elsewhere", || {
            let processes = processes_of(MARKER).len();
            most = most.max(processes);
            least = least.min(processes);
            assert!(most <= 1, "two at once");
            let running = cluster.running();
            let there = running.values().flatten().find(|name| **name != host).cloned();
            if processes == 1 { there.ok_or(running) } else { Err(running) }
        });
        assert_eq!((least, most), (0, 1), "it ended before another began");
        cluster.signal(&host, Daemon::Agent, Signal::SIGCONT);
        cluster.heal();
        cluster.until_nodes("Ready", &ALL);
        assert_eq!(processes_of(MARKER).len(), 1);
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_available_singleton_goes_on_without_controllers_and_moves_only_when_its_host_is_off() {
    const MARKER: &str = "880002";
    let cluster = TestCluster::up_with_short_heartbeat(3, 3);
    let spec = format!(
        "name: one\nservices:\n  s:\n    image: roster-hello\n    command: [sleep, '{MARKER}']\n    \
         network_mode: none\n    stop_grace_period: 1s\n    x-singleton: available\n"
    );
    cluster.apply(&spec);
    let before = processes_of(MARKER);
    let host = node(&cluster.until_running(1)[0]);
    cluster.cut(&host);
    cluster.until_nodes("Down", &[&host]);
    // By then every lease has expired, so a task with `x-singleton: true` would have moved.
    wait::until("the lease to be over", || {
        let events = cluster.ok(&["events"]);
        if events.contains(&format!("every lease of node {host} has expired")) { Ok(()) } else { Err(events) }
    });
    let why = cluster.ok(&["why", "s"]);
    assert!(why.contains(&format!("rctl node fence {host}")), "{why}");
    assert_eq!(
        (processes_of(MARKER), cluster.running().len()),
        (before.clone(), 1),
        "it goes on, and there is no other"
    );
    cluster.heal();
    cluster.until_nodes("Ready", &["h1", "h2", "h3"]);
    assert_eq!(processes_of(MARKER), before, "it never stopped");
    assert_ne!(cluster.rctl(&["node", "fence", &host]).code, 0, "it answers");

    cluster.kill(&host);
    cluster.until_nodes("Down", &[&host]);
    cluster.ok(&["node", "fence", &host]);
    until_running_elsewhere(&cluster, 1, &[&host]);
    assert_eq!(processes_of(MARKER).len(), 1);
    cluster.start(&host);
    cluster.until_nodes("Ready", &["h1", "h2", "h3"]);
    assert_eq!(processes_of(MARKER).len(), 1);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn when_most_nodes_vanish_at_once_nothing_moves_until_the_brake_is_released() {
    let cluster = TestCluster::up_with_short_heartbeat(5, 3);
    cluster.apply(&sleepers("a", 10));
    let before: Vec<String> = cluster.until_running(10).iter().map(id).collect();
    // Two controllers stay connected, so that the cluster keeps its quorum.
    for name in ["h3", "h4", "h5"] {
        cluster.cut(name);
    }
    cluster.until_nodes("Down", &["h3", "h4", "h5"]);
    let status = wait::until("the brake", || {
        let status = cluster.status().unwrap_or_default();
        if status["brake"].is_null() { Err(status) } else { Ok(status) }
    });
    assert!(status["brake"].to_string().contains("h4"), "it says which nodes: {status:#}");
    let after: Vec<String> = cluster.tasks().iter().map(id).collect();
    assert_eq!(before, after, "nothing is moved");

    cluster.ok(&["cluster", "release"]);
    until_running_elsewhere(&cluster, 10, &["h3", "h4", "h5"]);
    cluster.heal();
    cluster.until_nodes("Ready", &ALL);
    wait::until("ten tasks, each once", || if cluster.running().len() == 10 { Ok(()) } else { Err(cluster.running()) });
    cluster.down();
}
