//! A node that joins takes over replicas, and no request to the service fails during the move.

use std::collections::BTreeMap;

use roster_tests::{clients::ExternalClients, drive::Rctl, lab::cluster::TestCluster, wait};
use serde_json::Value;

const SHOP: &str = "
name: shop
services:
  web:
    image: roster-hello
    init: true
    stop_grace_period: 2s
    ports: ['8080:8080']
    healthcheck: {test: [CMD, wget, -qO-, '127.0.0.1:8080'], interval: 5s, start_period: 1m, start_interval: 200ms}
    deploy: {replicas: 6}
";

/// How many replicas run on each host.
fn spread(tasks: &[Value]) -> BTreeMap<String, usize> {
    let mut spread = BTreeMap::new();
    for task in tasks.iter().filter(|task| task["state"] == "Running") {
        *spread.entry(task["node"].as_str().unwrap_or_default().to_owned()).or_default() += 1;
    }
    spread
}

fn of(counts: &[(&str, usize)]) -> BTreeMap<String, usize> {
    counts.iter().map(|(host, count)| ((*host).to_owned(), *count)).collect()
}

#[test]
#[ignore = "needs root"]
fn replicas_move_to_a_host_that_joins_and_no_request_fails() {
    let mut cluster = TestCluster::up(3, 1);
    cluster.apply(SHOP);
    assert_eq!(spread(&cluster.tasks()), of(&[("h1", 2), ("h2", 2), ("h3", 2)]));
    cluster.grow(4, 1);
    let before = cluster.rctl(&["rebalance", "--dry-run", "-o", "json"]);
    let plan: Value = serde_json::from_str(&before.stdout).unwrap_or_else(|_| panic!("{before:?}"));
    let moves = plan["moves"].as_array().expect("a list");
    assert_eq!((moves.len(), &moves[0]["to"]), (1, &Value::from("h4")), "{plan}");

    ExternalClients { cluster: &cluster, hosts: &["h1"], service: "web", port: 8080 }.throughout("a move", || {
        // The move happens automatically once the host has been up for a while.
        wait::within(3 * wait::TIMEOUT, "a replica to move to the new host, as was said", || {
            let tasks = cluster.tasks();
            let (total, moved) = (spread(&tasks).values().sum::<usize>(), &moves[0]["replica"]);
            let is_there = |task: &Value| task["node"] == "h4" && task["name"] == *moved;
            if total == 6 && tasks.iter().any(is_there) { Ok(()) } else { Err(tasks) }
        });
    });
    cluster.down();
}
