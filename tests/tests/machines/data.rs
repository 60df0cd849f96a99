//! Volume moves, snapshots, imports and sent files with power cuts. Hosts of the namespace lab share a file system and
//! a page cache, so only machines show a missing sync or a file that was never sent.

use std::fs;

use roster_tests::{
    drive::{Rctl, is_running},
    lab::cluster::TestCluster,
    wait,
};

use super::{inside, with_machines};

const VOLUME: &str = "shop_data";

/// At SIGTERM it writes a file without syncing, which only the last pass of a move can copy.
const SPEC: &str = "name: shop
x-send: true
services:
  db:
    image: roster-hello
    network_mode: none
    command: [sh, -c, 'trap \"cp /data/fresh /data/at-stop; exit\" TERM; sleep inf & wait']
    volumes: ['data:/data', './settings:/settings:ro']
volumes: {data: {}}
";

fn shell(cluster: &TestCluster, script: &str) -> String {
    cluster.ok(&["exec", "db", "sh", "-ec", script])
}

/// Replaces the volume's files with random data, and returns their checksum.
fn rewrite(cluster: &TestCluster) -> String {
    shell(cluster, "cd /data; head -c 4000000 /dev/urandom > fresh; rm -rf small; mkdir small");
    shell(cluster, "cd /data/small; for n in $(seq 50); do echo $n $RANDOM > $n; done");
    checksum(cluster, "fresh")
}

fn checksum(cluster: &TestCluster, large_file: &str) -> String {
    shell(cluster, &format!("cat /data/{large_file} /data/small/* | sha256sum"))
}

fn cut_power(cluster: &TestCluster, hosts: &[&str]) {
    hosts.iter().for_each(|host| cluster.kill(host));
    cluster.until_nodes("Down", hosts);
    hosts.iter().for_each(|host| cluster.start(host));
    cluster.until_nodes("Ready", &["h1", "h2", "h3"]);
}

#[track_caller]
fn assert_complete_on(cluster: &TestCluster, host: &str, expected: &str) {
    cluster.until_tasks(&format!("db to run on {host}"), 1, |task| is_running(task) && task["node"] == host);
    assert_eq!(checksum(cluster, "fresh"), expected);
    assert_eq!(shell(cluster, "cat /settings/db.conf"), "port = 5432");
}

/// Begins a slow move, and waits until the new node has written a part of the data.
fn begin_move(cluster: &TestCluster, to: &str) {
    cluster.ok(&["volume", "move", VOLUME, "--to", to, "--rate=2mbit", "--detach"]);
    let volumes = cluster.host(to).agent_data().join("volumes");
    let script = format!("find {} -name fresh -size +1000k -newer /tmp/before-move", volumes.display());
    wait::until("a part of the data", || Some(inside(cluster, to, &script)).filter(|it| !it.is_empty()).ok_or(()));
}

fn start_on_h2(cluster: &TestCluster) {
    let project = tempfile::tempdir().unwrap();
    fs::create_dir(project.path().join("settings")).unwrap();
    fs::write(project.path().join("settings/db.conf"), "port = 5432").unwrap();
    fs::write(project.path().join("compose.yaml"), SPEC).unwrap();
    cluster.ok(&["node", "pause", "h1", "h3"]);
    cluster.ok(&["apply", "--settle=1s", &project.path().join("compose.yaml").to_string_lossy()]);
    cluster.ok(&["node", "activate", "h1", "h3"]);
}

#[test]
fn volumes_and_sent_files_survive_power_cuts() {
    with_machines(|cluster| {
        start_on_h2(cluster);

        // A move that is reported as done is on the new node's disk, including its last pass.
        let expected = rewrite(cluster);
        cluster.ok(&["volume", "move", VOLUME, "--to", "h3"]);
        cut_power(cluster, &["h3", "h2"]);
        assert_complete_on(cluster, "h3", &expected);
        assert_eq!(checksum(cluster, "at-stop"), expected);

        // An interrupted move continues, and does not trust what the new node had not synced.
        for (from, to, victim) in [("h3", "h2", "h2"), ("h2", "h3", "h2")] {
            let expected = rewrite(cluster);
            inside(cluster, from, "sync");
            inside(cluster, to, "touch /tmp/before-move");
            begin_move(cluster, to);
            cut_power(cluster, &[victim]);
            assert_complete_on(cluster, to, &expected);
        }

        // An import that is reported as done is on disk too.
        let (expected, directory) = (checksum(cluster, "fresh"), tempfile::tempdir().unwrap());
        let archive = directory.path().join("data.tar").to_string_lossy().into_owned();
        cluster.ok(&["volume", "export", VOLUME, "-o", &archive]);
        cluster.ok(&["volume", "import", "--node", "h2", "imported", &archive]);
        cut_power(cluster, &["h2"]);
        let imported = cluster.host("h2").agent_data().join("volumes/imported/data");
        assert_eq!(
            inside(cluster, "h2", &format!("cd {}; cat fresh small/* | sha256sum", imported.display())),
            expected
        );
    });
}

#[test]
fn a_snapshot_survives_the_power_cut_of_both_hosts() {
    with_machines(|cluster| {
        start_on_h2(cluster);
        cluster.ok(&["node", "drain", "h1"]);
        let expected = rewrite(cluster);
        // Without the freeze, a last pass would fail on this file.
        cluster.ok(&["exec", "--detach", "db", "sh", "-c", "while :; do echo row >> /data/busy; done"]);
        cluster.ok(&["volume", "snapshot", VOLUME]);
        cluster.kill("h3");
        shell(cluster, "echo thawed > /data/fresh");
        cluster.kill("h2");
        cluster.until_nodes("Down", &["h2", "h3"]);
        cluster.start("h3");
        cluster.until_nodes("Ready", &["h1", "h3"]);
        cluster.ok(&["node", "fence", "h2"]);
        cluster.ok(&["volume", "revert", VOLUME, "--yes"]);
        assert_complete_on(cluster, "h3", &expected);
    });
}
