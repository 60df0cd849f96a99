//! Data that was replaced, abandoned, forgotten or lost.

use std::fs;

use nix::sys::signal::Signal;
use roster_tests::{
    drive::Rctl,
    lab::{Daemon, cluster::TestCluster},
};

use super::{
    VOLUME, apply_on_h2, assert_has, assert_refused, directory, owner, snapshot, spec, until_copied, until_prints,
    write,
};

#[test]
#[ignore = "needs root"]
fn an_import_can_be_undone_and_replaces_a_lost_host() {
    let cluster = TestCluster::up_with_short_heartbeat(3, 1);
    apply_on_h2(
        &cluster,
        &spec("").replace("init: true", "init: true, deploy: {placement: {constraints: [node.id != h1]}}"),
    );
    let archive = cluster.spec_file().with_file_name("rows.tar").to_string_lossy().into_owned();
    write(&cluster, "exported");
    cluster.ok(&["volume", "export", &snapshot(&cluster), "-o", &archive]);
    write(&cluster, "newer");
    cluster.ok(&["stop", "db"]);
    cluster.ok(&["volume", "import", "--replace", VOLUME, &archive]);
    until_prints(&cluster, &["events"], "(replaced by an import)");
    cluster.ok(&["volume", "revert", VOLUME, "--yes"]);
    cluster.ok(&["start", "--settle=1s", "db"]);
    assert_has(&cluster, "newer");

    cluster.kill("h2");
    cluster.until_nodes("Down", &["h2"]);
    assert_refused(&cluster, &["volume", "import", "--replace", VOLUME, &archive], "`rctl node fence h2`");
    cluster.ok(&["node", "fence", "h2"]);
    assert_refused(
        &cluster,
        &["volume", "import", "--replace", VOLUME, &cluster.spec_file().to_string_lossy()],
        "archive",
    );
    assert_eq!(owner(&cluster, VOLUME), "h2");
    for volume in [VOLUME, "shop_wal"] {
        cluster.ok(&["volume", "import", "--replace", volume, &archive]);
        assert_eq!(owner(&cluster, volume), "h3");
    }
    until_prints(&cluster, &["exec", "db", "cat", "/data/rows", "/wal/rows"], "exported\nexported\n");
    cluster.start("h2");
    cluster.ok(&["volume", "revert", "--yes", &until_copied(&cluster, "abandoned", "newer")]);
    assert_has(&cluster, "newer");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_restored_cluster_finds_later_snapshots() {
    let cluster = TestCluster::up(2, 1);
    apply_on_h2(&cluster, &spec(""));
    let backup = cluster.spec_file().with_file_name("cluster.backup").to_string_lossy().into_owned();
    cluster.ok(&["cluster", "backup", &backup]);
    for text in ["first", "second"] {
        write(&cluster, text);
        snapshot(&cluster);
    }
    write(&cluster, "third");
    cluster.signal("h1", Daemon::Controller, Signal::SIGKILL);
    fs::remove_dir_all(cluster.host("h1").data.join("controller")).unwrap();
    cluster.start_daemon("h1", Daemon::Controller);
    until_prints(&cluster.on("h1"), &["cluster", "restore", &backup], "");
    until_copied(&cluster, "snapshot found on its node", "second");
    until_prints(&cluster, &["exec", "db", "cat", "/data/rows"], "third");
    cluster.ok(&["volume", "revert", VOLUME, "--yes"]);
    assert_has(&cluster, "second");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_written_anonymous_volume_is_not_replaced_by_an_empty_one() {
    let cluster = TestCluster::up(2, 1);
    let spec = "name: shop\nservices: {db: {image: roster-hello, init: true, network_mode: none, volumes: [/data]}}";
    apply_on_h2(&cluster, spec);
    cluster.ok(&["exec", "db", "touch", "/data/rows"]);
    let name = cluster.ok(&["volume", "ls", "-q"]).trim().to_owned();
    // The host reports the write as it shuts down.
    cluster.stop("h2");
    fs::remove_dir_all(directory(&cluster, "h2").join(&name)).unwrap();
    cluster.start("h2");
    until_prints(&cluster, &["why", "db"], &format!("waits for the data of volume {name}"));
    cluster.ok(&["volume", "rm", "--force", &name]);
    until_prints(&cluster, &["exec", "db", "touch", "/data/rows"], "");

    let node = owner(&cluster, &name);
    cluster.ok(&["rm", "shop"]);
    cluster.ok(&["node", "pause", &node]);
    let plan = cluster.rctl(&["plan", &cluster.spec_file().to_string_lossy()]);
    assert!(plan.stderr.contains(&format!("without the anonymous volumes that it has left on {node}")), "{plan:?}");
    cluster.down();
}
