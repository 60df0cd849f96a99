//! Hosts are reverted to snapshots of their disks.

use roster_tests::{
    drive::{Rctl, is_running},
    lab::cluster::TestCluster,
    wait,
};

use super::{
    commands::{TIMEOUT, list, retry, until_all_vote, until_prints, until_stacks},
    shop::{self, HOSTS},
};
use crate::{sleepers, volume_moves::data};

with_one_and_three_controllers!(a_replica_whose_data_was_reverted_is_not_reported_as_running);

/// Reboots all hosts, and runs `action` on some of them while they are off.
fn while_off(cluster: &TestCluster, action: impl Fn(&TestCluster, &str), hosts: &[&str]) {
    cluster.kill_all();
    hosts.iter().for_each(|host| action(cluster, host));
    cluster.lab.hosts.iter().for_each(|host| cluster.start(&host.name));
}

fn apply_empty_stack(cluster: &TestCluster, name: &str) {
    retry(cluster, &["apply", "--detach", &cluster.spec(&sleepers(name, 0)).to_string_lossy()]);
}

/// Only h3 has the stack `minority`, and only the others have `majority`.
fn up_with_different_histories() -> TestCluster {
    let cluster = shop::up(3);
    while_off(&cluster, TestCluster::snapshot, &["h1", "h2"]);
    apply_empty_stack(&cluster, "minority");
    until_stacks(&cluster, "h3", &["shop", "minority"]);
    shop::until_recovered(&cluster);
    cluster.kill_all();
    for host in ["h1", "h2"] {
        cluster.revert(host);
        cluster.start(host);
    }
    apply_empty_stack(&cluster, "majority");
    cluster.start("h3");
    for host in ["h1", "h3"] {
        until_prints(&cluster.on(host), &["cluster", "status"], "different history");
    }
    let refused = cluster.on("h3").rctl(&["services"]);
    assert!(refused.code != 0 && !refused.stdout.contains("minority"), "{refused:?}");
    cluster
}

fn assert_all_have(cluster: TestCluster, stack: &str) {
    shop::until_recovered(&cluster);
    for host in HOSTS {
        until_stacks(&cluster, host, &["shop", stack]);
    }
    cluster.down();
}

fn join_controller(cluster: &TestCluster, member: &str, host: &str) {
    let token = retry(&cluster.on(member), &["token", "create", "--role", "controller", "--quiet"]);
    retry(&cluster.on(host), &["cluster", "join", token.trim(), "--controller"]);
}

#[test]
#[ignore = "needs root"]
fn the_history_of_the_majority_is_kept() {
    let cluster = up_with_different_histories();
    retry(&cluster.on("h3"), &["cluster", "leave", "--yes"]);
    join_controller(&cluster, "h1", "h3");
    assert_all_have(cluster, "majority");
}

#[test]
#[ignore = "needs root"]
fn the_history_of_the_minority_is_kept() {
    let cluster = up_with_different_histories();
    cluster.on("h3").ok(&["cluster", "recover", "--lost", "h1", "--lost", "h2", "--yes"]);
    for host in ["h1", "h2"] {
        cluster.on(host).ok(&["cluster", "leave", "--force", "--yes"]);
    }
    for host in ["h1", "h2"] {
        join_controller(&cluster, "h3", host);
    }
    assert_all_have(cluster, "minority");
}

#[test]
#[ignore = "needs root"]
fn a_reverted_only_controller_deletes_no_data() {
    let cluster = TestCluster::up_with_short_heartbeat(3, 1);
    while_off(&cluster, TestCluster::snapshot, &["h1"]);
    shop::deploy(&cluster);
    cluster.kill("h1");
    cluster.revert("h1");
    cluster.start("h1");
    until_prints(&cluster, &["ps"], "older than");
    until_prints(&cluster, &["events"], "older than");
    until_prints(&cluster, &["volume", "ls"], "h2 (unknown)");
    retry(&cluster, &["volume", "prune", "--all", "--yes"]);
    assert_eq!(shop::rows_on_disk(&cluster), shop::ROWS);
    shop::apply(&cluster);
    shop::until_recovered(&cluster);
    cluster.down();
}

fn a_replica_whose_data_was_reverted_is_not_reported_as_running(controllers: u8) {
    let cluster = TestCluster::up_with_short_heartbeat(3, controllers);
    until_all_vote(&cluster);
    while_off(&cluster, TestCluster::snapshot, &["h2"]);
    shop::deploy(&cluster);
    // Maintenance keeps the task assigned, however long the reboot takes.
    cluster.ok(&["node", "maintenance", "h2"]);
    cluster.kill("h2");
    cluster.revert("h2");
    cluster.start("h2");
    let admin = cluster.on("h1");
    wait::within(TIMEOUT, "the replica's task to end", || {
        let tasks = list(&admin, &["ps", "shop/db"]);
        if tasks.iter().any(is_running) { Err(tasks) } else { Ok(()) }
    });
    retry(&admin, &["node", "activate", "h2"]);
    until_prints(&admin, &["ps", "shop/db"], "`rctl volume rm --force shop_data` starts it empty");
    assert!(list(&admin, &["services"]).iter().any(|it| it["service"] == "db" && it["state"] != "ok"));
    assert!(HOSTS.iter().all(|host| !data(&cluster, host).exists()), "an empty volume was created");
    cluster.down();
}
