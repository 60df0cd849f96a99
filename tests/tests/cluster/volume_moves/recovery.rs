//! A replica that waits for its volume, while a move has put a copy on another node.

use std::fs;

use nix::sys::signal::Signal;
use roster_tests::{
    drive::Rctl,
    lab::{Daemon, cluster::TestCluster},
    wait,
};

fn database_on_h2() -> TestCluster {
    let cluster = TestCluster::up_with_short_heartbeat(3, 1);
    cluster.ok(&["node", "pause", "h1", "h3"]);
    cluster.apply(
        "name: shop
services:
  db: {image: roster-hello, init: true, command: sleep inf, network_mode: none, volumes: ['data:/data', 'wal:/wal']}
volumes: {data: {}, wal: {}}
",
    );
    cluster.ok(&["node", "activate", "h3"]);
    cluster
}

#[track_caller]
fn until_succeeds(cluster: &impl Rctl, arguments: &[&str], stderr: &str) {
    wait::until(&arguments.join(" "), || {
        let output = cluster.rctl(arguments);
        if output.code == 0 && output.stderr.contains(stderr) { Ok(()) } else { Err(output) }
    });
}

#[test]
#[ignore = "needs root"]
fn data_that_moved_after_a_backup_is_named_and_adopted() {
    let cluster = database_on_h2();
    let backup = cluster.spec_file().with_file_name("cluster.backup").to_string_lossy().into_owned();
    cluster.ok(&["cluster", "backup", &backup]);
    cluster.ok(&["volume", "move", "shop_data", "--to", "h3"]);
    cluster.ok(&["exec", "db", "touch", "/data/new", "/wal/new"]);
    wait::until("the old copies to be renamed", || {
        let found = super::on_disk(&cluster);
        if found.contains("h2/shop_data") || found.contains("h2/shop_wal") { Err(found) } else { Ok(()) }
    });

    cluster.signal("h1", Daemon::Controller, Signal::SIGKILL);
    fs::remove_dir_all(cluster.host("h1").data.join("controller")).unwrap();
    cluster.start_daemon("h1", Daemon::Controller);
    until_succeeds(&cluster.on("h1"), &["cluster", "restore", &backup], "");

    let adopt = ["volume", "adopt", "--node", "h3", "shop_data", "shop_wal"];
    until_succeeds(&cluster, &["ps"], "rctl volume revert --node h3 shop_data shop_wal");
    cluster.until_nodes("Ready", &["h1", "h2", "h3"]);
    cluster.ok(&adopt);
    until_succeeds(&cluster, &["exec", "db", "cat", "/data/new", "/wal/new"], "");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_old_copy_is_named_while_the_new_node_is_down() {
    let cluster = database_on_h2();
    cluster.ok(&["volume", "move", "shop_data", "--to", "h3"]);
    cluster.kill("h3");
    until_succeeds(&cluster, &["ps"], "h2 has a copy of shop_data");
    assert!(cluster.ok(&["why", "db"]).contains("`rctl volume revert shop_data`"));
    cluster.start("h3");
    until_succeeds(&cluster, &["exec", "db", "ls"], "");
    cluster.down();
}
