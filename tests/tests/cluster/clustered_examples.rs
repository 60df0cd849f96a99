//! `deploy/examples/etcd.yaml` and `redis-cluster.yaml`, with Debian's etcd and Redis, through a power failure of all hosts.

use std::collections::BTreeSet;

use roster_tests::{cluster::repository, drive::Rctl, lab::cluster::TestCluster, wait};

use crate::{node, stand_in_images};

const HOSTS: [&str; 3] = ["h1", "h2", "h3"];

fn deploy(service: &str, example: &str) -> TestCluster {
    let cluster = TestCluster::up(3, 1);
    stand_in_images::load(&cluster, &[service]);
    cluster.until_nodes("Ready", &HOSTS);
    cluster.ok(&["apply", "--timeout=180s", &repository().join("deploy/examples").join(example).to_string_lossy()]);
    let nodes: BTreeSet<String> = cluster.tasks().iter().map(node).collect();
    assert!(nodes.len() > 1, "the members must communicate between hosts: {nodes:?}");
    cluster
}

fn power_cycle(cluster: &TestCluster) {
    HOSTS.iter().for_each(|host| cluster.kill(host));
    HOSTS.iter().for_each(|host| cluster.start(host));
}

/// Repeats a client command in the replica until it prints the expected lines.
#[track_caller]
fn until_prints(cluster: &TestCluster, replica: &str, command: &str, expected: &[&str]) {
    wait::until(&format!("`{command}` in {replica} to print {expected:?}"), || {
        let output = cluster.rctl(&["exec", replica, "timeout", "10", "sh", "-c", command]);
        if output.stdout.lines().eq(expected.iter().copied()) { Ok(()) } else { Err(output) }
    });
}

#[test]
#[ignore = "needs root"]
fn etcd_keeps_its_data_through_a_power_failure_of_all_hosts() {
    let cluster = deploy("etcd", "etcd.yaml");
    until_prints(&cluster, "etcd.1", "etcdctl --endpoints http://etcd:2379 put key1 before", &["OK"]);
    power_cycle(&cluster);
    until_prints(&cluster, "etcd.2", "etcdctl --endpoints http://etcd:2379 put key2 after", &["OK"]);
    for member in ["etcd.1", "etcd.2", "etcd.3"] {
        until_prints(&cluster, member, "etcdctl get --prefix --print-value-only key", &["before", "after"]);
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn redis_cluster_keeps_its_data_through_a_power_failure_of_all_hosts() {
    let cluster = deploy("redis", "redis-cluster.yaml");
    // The hash tags a, b and c belong to three different primaries.
    let on_each_shard = |command: &str| format!("for tag in a b c; do redis-cli -c -h redis {command}; done");
    // Replication is asynchronous, and any replica may be promoted after the power failure.
    let until_each_member_has = |keys: &str| {
        until_prints(&cluster, "redis.1", "for n in $(seq 6); do redis-cli -h redis-$n dbsize; done", &[keys; 6]);
    };
    until_prints(&cluster, "redis.1", &on_each_shard("set {$tag}1 before"), &["OK"; 3]);
    until_each_member_has("1");

    power_cycle(&cluster);
    let states = "for n in $(seq 6); do redis-cli -h redis-$n cluster info | grep -o cluster_state:ok; done";
    until_prints(&cluster, "redis.2", states, &["cluster_state:ok"; 6]);
    until_prints(&cluster, "redis.2", &on_each_shard("get {$tag}1"), &["before"; 3]);
    until_prints(&cluster, "redis.3", &on_each_shard("set {$tag}2 after"), &["OK"; 3]);
    until_each_member_has("2");
    cluster.down();
}
