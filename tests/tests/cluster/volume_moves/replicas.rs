//! A volume for each replica.

use std::collections::BTreeSet;

use roster_tests::{drive::Rctl, lab::cluster::TestCluster};

use super::{assert_refused, owner};
use crate::node;

const SPEC: &str = "name: shop
services:
  db:
    image: roster-hello
    init: true
    command: sleep inf
    network_mode: none
    environment: {VERSION: one}
    volumes: ['data:/data']
    deploy: {replicas: 3}
volumes:
  data: {name: 'db-{{.Task.Slot}}'}
";

/// Returns the replicas' nodes.
#[track_caller]
fn assert_each_has_its_data(cluster: &TestCluster) -> Vec<String> {
    let nodes: Vec<String> = cluster.until_running(3).iter().map(node).collect();
    for (slot, node) in (1..).zip(&nodes) {
        assert_eq!(cluster.ok(&["exec", &format!("db.{slot}"), "ls", "/data"]), format!("of-{slot}\n"));
        assert_eq!(owner(cluster, &format!("db-{slot}")), *node);
    }
    nodes
}

#[test]
#[ignore = "needs root"]
fn each_replica_finds_its_own_data_again() {
    let cluster = TestCluster::up(3, 1);
    cluster.apply(SPEC);
    for slot in 1..=3 {
        cluster.ok(&["exec", &format!("db.{slot}"), "touch", &format!("/data/of-{slot}")]);
    }
    let nodes = assert_each_has_its_data(&cluster);
    assert_eq!(BTreeSet::from_iter(&nodes).len(), 3, "{nodes:?}");

    cluster.ok(&["restart", "--settle=1s", "db"]);
    assert_eq!(assert_each_has_its_data(&cluster), nodes);
    cluster.apply(&SPEC.replace("VERSION: one", "VERSION: two"));
    assert_eq!(assert_each_has_its_data(&cluster), nodes);
    cluster.ok(&["rollout", "undo", "db"]);
    assert_eq!(assert_each_has_its_data(&cluster), nodes);
    cluster.ok(&["scale", "--settle=1s", "db=1"]);
    assert_eq!(cluster.ok(&["volume", "ls", "-q"]), "db-1\ndb-2\ndb-3\n");
    cluster.ok(&["scale", "--settle=1s", "db=3"]);
    assert_eq!(assert_each_has_its_data(&cluster), nodes);
    cluster.ok(&["rm", "shop"]);
    cluster.apply(SPEC);
    assert_eq!(assert_each_has_its_data(&cluster), nodes);

    assert_refused(&cluster, &["run", "--rm", "db", "ls", "/data"], "--replica");
    assert_eq!(cluster.ok(&["run", "--rm", "--replica", "2", "db", "ls", "/data"]), "of-2\n");

    // Only the replica on the drained node stops.
    let before = cluster.tasks();
    cluster.ok(&["node", "drain", &nodes[1], "--volumes"]);
    assert!(!assert_each_has_its_data(&cluster).contains(&nodes[1]));
    let is_unchanged = before.iter().zip(cluster.tasks()).map(|(old, new)| old["id"] == new["id"]);
    assert_eq!(is_unchanged.collect::<Vec<_>>(), [true, false, true]);

    cluster.ok(&["rm", "--volumes", "shop"]);
    assert!(!cluster.ok(&["volume", "ls", "-q"]).lines().any(|name| !name.contains(".copy-")));
    cluster.down();
}
