//! Work on hosts while the cluster is in use: maintenance, and drains under load.

use std::thread;

use nix::sys::signal::Signal;
use roster_tests::{
    clients::ExternalClients,
    drive::Rctl,
    lab::{Daemon, cluster::TestCluster},
    wait,
};

use super::{by_node, id, of_stack, pids, sleepers, until_running_elsewhere};

/// Its replicas finish their connections before they exit.
const WEB: &str = r#"
name: shop
services:
  web:
    image: roster-hello
    stop_grace_period: 30s
    ports: ['8080:8080']
    command:
      - sh
      - -c
      - |
        serve &
        trap 'while netstat -tn | grep -q ESTABLISHED; do sleep 0.1; done; exit' TERM
        wait
    healthcheck: {test: [CMD, wget, -qO-, '127.0.0.1:8080'], interval: 5s, start_period: 1m, start_interval: 200ms}
    deploy: {replicas: 4}
"#;

#[test]
#[ignore = "needs root"]
fn under_maintenance_nothing_is_replaced_though_the_agent_is_stopped() {
    let cluster = TestCluster::up_with_short_heartbeat(3, 1);
    cluster.apply(&sleepers("a", 6));
    let before = cluster.until_running(6);
    cluster.ok(&["node", "maintenance", "h2", "--for", "10m"]);
    assert!(cluster.ok(&["node", "ls"]).contains("Maintenance (9m"));
    cluster.signal("h2", Daemon::Agent, Signal::SIGTERM);
    // Three heartbeats have been missed by then.
    cluster.until_nodes("Down", &["h2"]);
    // This shows that the planner has run since: it places the whole new stack on other nodes.
    cluster.apply(&sleepers("b", 4));
    let tasks = cluster.tasks();
    assert!(of_stack(&tasks, "b").iter().all(|task| task["node"] != "h2"), "{tasks:#?}");
    let ids = |tasks: &[serde_json::Value]| tasks.iter().map(id).collect::<Vec<_>>();
    let of_a = |tasks: &[serde_json::Value]| of_stack(tasks, "a").into_iter().cloned().collect::<Vec<_>>();
    assert_eq!(ids(&of_a(&tasks)), ids(&before), "nothing is replaced");
    assert_eq!(cluster.running().len(), 10, "all of it runs");
    let why = cluster.ok(&["why", "a/s"]);
    assert!(why.contains("h2 does not respond, which is expected: it is under maintenance"), "{why}");
    assert!(cluster.ok(&["events"]).contains("node h2 is under maintenance until"));

    cluster.start_daemon("h2", Daemon::Agent);
    cluster.until_nodes("Ready", &["h1", "h2", "h3"]);
    cluster.ok(&["node", "activate", "h2"]);
    assert_eq!(pids(&of_a(&cluster.until_running(10))), pids(&before));

    // Maintenance expires automatically. An unreachable node is then treated like any other.
    cluster.ok(&["rm", "b"]);
    cluster.ok(&["node", "maintenance", "h3", "--for", "8s"]);
    cluster.signal("h3", Daemon::Agent, Signal::SIGTERM);
    cluster.until_nodes("Down", &["h3"]);
    assert_eq!(ids(&cluster.tasks()), ids(&before));
    until_running_elsewhere(&cluster, 6, &["h3"]);
    cluster.start_daemon("h3", Daemon::Agent);
    cluster.until_nodes("Ready", &["h1", "h2", "h3"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn two_nodes_are_drained_at_once_and_no_request_fails() {
    let cluster = TestCluster::up(4, 1);
    cluster.apply(WEB);
    wait::until("every host to know all containers", || cluster.all_reach_all());
    let clients = ExternalClients { cluster: &cluster, hosts: &["h1"], service: "web", port: 8080 };
    let output = clients.throughout("two drains", || {
        // Two users drain concurrently, without coordination.
        thread::scope(|scope| {
            let cluster = &cluster;
            ["h2", "h3"]
                .map(|node| scope.spawn(move || cluster.rctl(&["node", "drain", node])))
                .map(|drain| drain.join())
        })
    });
    for answer in output {
        let answer = answer.expect("rctl ends");
        assert!(answer.code == 0 && answer.stdout.contains("drained, in "), "{answer:?}");
        assert!(answer.stderr.contains(" moved to h"), "{answer:?}");
    }
    let count = by_node(&cluster.until_running(4));
    assert!(!count.contains_key("h2") && !count.contains_key("h3"), "{count:?}");
    cluster.down();
}
