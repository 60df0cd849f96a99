//! Work on hosts while the cluster is in use: maintenance, and drains under load.

use std::thread;

use nix::sys::signal::Signal;
use roster_tests::{
    clients::ExternalClients,
    drive::Rctl,
    lab::{Daemon, trial::TestCluster},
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
    healthcheck: {test: [CMD, wget, -q, -O, /dev/null, 'http://127.0.0.1:8080/'], interval: 200ms}
    deploy: {replicas: 4}
"#;

#[test]
fn under_maintenance_nothing_is_replaced_though_the_agent_is_stopped() {
    let trial = TestCluster::up(3, 1);
    trial.apply(&sleepers("a", 6));
    let before = trial.until_running(6);
    trial.ok(&["node", "maintenance", "h2", "--for", "10m"]);
    assert!(trial.ok(&["node", "ls"]).contains("Maintenance (9m"));
    trial.signal("h2", Daemon::Agent, Signal::SIGTERM);
    // Three heartbeats have been missed by then.
    trial.until_nodes("Down", &["h2"]);
    // This shows that the planner has run since: it places the whole new stack on other nodes.
    trial.apply(&sleepers("b", 4));
    let tasks = trial.tasks();
    assert!(of_stack(&tasks, "b").iter().all(|task| task["node"] != "h2"), "{tasks:#?}");
    let ids = |tasks: &[serde_json::Value]| tasks.iter().map(id).collect::<Vec<_>>();
    let of_a = |tasks: &[serde_json::Value]| of_stack(tasks, "a").into_iter().cloned().collect::<Vec<_>>();
    assert_eq!(ids(&of_a(&tasks)), ids(&before), "nothing is replaced");
    assert_eq!(trial.running().len(), 10, "all of it runs");
    let why = trial.ok(&["why", "a/s"]);
    assert!(why.contains("h2 does not respond, which is expected: it is under maintenance"), "{why}");
    assert!(trial.ok(&["events"]).contains("node h2 is under maintenance until"));

    trial.start_daemon("h2", Daemon::Agent);
    trial.until_nodes("Ready", &["h1", "h2", "h3"]);
    trial.ok(&["node", "activate", "h2"]);
    assert_eq!(pids(&of_a(&trial.until_running(10))), pids(&before));

    // Maintenance expires automatically. An unreachable node is then treated like any other.
    trial.ok(&["rm", "b"]);
    trial.ok(&["node", "maintenance", "h3", "--for", "8s"]);
    trial.signal("h3", Daemon::Agent, Signal::SIGTERM);
    trial.until_nodes("Down", &["h3"]);
    assert_eq!(ids(&trial.tasks()), ids(&before));
    until_running_elsewhere(&trial, 6, &["h3"]);
    trial.start_daemon("h3", Daemon::Agent);
    trial.until_nodes("Ready", &["h1", "h2", "h3"]);
    trial.down();
}

#[test]
fn two_nodes_are_drained_at_once_and_no_request_fails() {
    let trial = TestCluster::up(4, 1);
    trial.apply(WEB);
    wait::until("every host to know all containers", || trial.all_reach_all());
    let clients = ExternalClients { trial: &trial, hosts: &["h1"], service: "web", port: 8080 };
    let output = clients.throughout("two drains", || {
        // Two users drain concurrently, without coordination.
        thread::scope(|scope| {
            let trial = &trial;
            ["h2", "h3"].map(|node| scope.spawn(move || trial.rctl(&["node", "drain", node]))).map(|drain| drain.join())
        })
    });
    for answer in output {
        let answer = answer.expect("rctl ends");
        assert!(answer.code == 0 && answer.stdout.contains("drained, in "), "{answer:?}");
        assert!(answer.stderr.contains(" moved to h"), "{answer:?}");
    }
    let count = by_node(&trial.until_running(4));
    assert!(!count.contains_key("h2") && !count.contains_key("h3"), "{count:?}");
    trial.down();
}
