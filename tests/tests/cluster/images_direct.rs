//! Image transfers between nodes, with failures during the transfer.

use std::{fs, io::Write, os::unix::fs::FileExt, path::Path};

use nix::sys::signal::Signal;
use roster_tests::{
    cluster::IMAGE,
    drive::{Rctl, is_running},
    lab::{Daemon, Slowness, cluster::TestCluster},
    tmpfs::SmallDirectory,
    wait,
};

/// Size of the file `/data`.
const DATA: usize = 24 << 20;
const DIRECT: &str = "got the image from another node reference=";
const BY_CONTROLLER: &str = "got the image from another node, through the controller";
const TROUBLE: &str = "cannot fetch the image from another node";

/// Loads a large image onto these nodes only.
fn load(cluster: &TestCluster, nodes: &[&str]) {
    let directory = tempfile::tempdir().expect("a directory");
    let mut data = fs::File::create(directory.path().join("data")).expect("ours");
    let random = fs::read("/proc/sys/kernel/random/uuid").expect("a kernel");
    data.write_all(&random.iter().copied().cycle().take(DATA).collect::<Vec<_>>()).expect("written");
    fs::write(directory.path().join("Dockerfile"), format!("FROM {IMAGE}\nCOPY data /data\n")).expect("ours");
    cluster.ok(&["build", "-t", "data:1", &directory.path().to_string_lossy()]);
    let archive = directory.path().join("data.tar").to_string_lossy().into_owned();
    cluster.ok(&["image", "save", "-o", &archive, "data:1"]);
    cluster.ok(&["image", "rm", "data:1"]);
    cluster.ok(&["image", "prune", "--all"]);
    let named = nodes.iter().flat_map(|node| ["--node", node]);
    cluster.ok(&["image", "load"].into_iter().chain(named).chain([&*archive]).collect::<Vec<_>>());
}

const EVERYWHERE: &str = "name: data\nservices:\n  data:\n    image: data:1\n    init: true\n    \
                          command: [sleep, '1000']\n    stop_grace_period: 1s\n    deploy: {mode: global}\n";

fn logged(cluster: &TestCluster, hosts: &[&str], text: &str) -> usize {
    hosts.iter().map(|host| cluster.host(host).log(Daemon::Agent).matches(text).count()).sum()
}

/// Finds the files named `data` below `dir`, with their sizes.
fn find(dir: &Path, found: &mut Vec<(std::path::PathBuf, u64)>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(meta) if meta.is_dir() => find(&entry.path(), found),
            Ok(meta) if entry.file_name() == "data" => found.push((entry.path(), meta.len())),
            _ => {}
        }
    }
}

fn data(cluster: &TestCluster, host: &str, below: &str) -> Vec<(std::path::PathBuf, u64)> {
    let mut found = Vec::new();
    find(&cluster.host(host).agent_data().join("images").join(below), &mut found);
    found
}

#[test]
#[ignore = "needs root"]
fn a_node_that_sends_wrong_bytes_is_replaced_by_another() {
    let cluster = TestCluster::up(4, 1);
    load(&cluster, &["h2", "h3"]);
    for (path, _) in data(&cluster, "h2", "layers") {
        let file = fs::File::options().write(true).open(path).expect("there");
        file.write_all_at(b"wrong", DATA as u64 / 2).expect("written");
    }
    cluster.apply(EVERYWHERE);
    cluster.until_running(4);
    let needy = ["h1", "h4"];
    assert!(logged(&cluster, &needy, TROUBLE) >= 1, "nobody asked h2");
    assert_eq!((logged(&cluster, &needy, DIRECT), logged(&cluster, &needy, BY_CONTROLLER)), (2, 0));
    let sums = ["h1", "h3", "h4"].map(|host| cluster.ok(&["exec", &format!("data.{host}"), "md5sum", "/data"]));
    assert!(sums.iter().all(|sum| *sum == sums[0]), "{sums:?}");
    cluster.down();
}

/// Applies a fault to the first source halfway through the transfer.
fn replaced_after(what: impl FnOnce(&TestCluster)) -> TestCluster {
    let cluster = TestCluster::up_with_short_heartbeat(4, 1);
    load(&cluster, &["h2", "h3"]);
    let slow = Slowness { delay: None, rate: Some("20mbit".to_owned()), loss: None };
    cluster.done(cluster.lab.slow(cluster.host("h2"), &slow));
    cluster.ok(&["apply", "--detach", &cluster.spec(EVERYWHERE).to_string_lossy()]);
    // The first node is directed to h2, from which the transfer takes ten seconds.
    wait::until("a part of the image", || {
        let begun =
            ["h1", "h4"].iter().flat_map(|host| data(&cluster, host, "staging")).any(|(_, size)| size > 1 << 20);
        if begun { Ok(()) } else { Err("nothing") }
    });
    what(&cluster);
    cluster.until_tasks("the others to run", 4, |task| is_running(task) || task["node"] == "h2");
    assert!(logged(&cluster, &["h1", "h4"], TROUBLE) >= 1);
    cluster
}

#[test]
#[ignore = "needs root"]
fn a_node_that_dies_on_the_way_is_replaced_by_another() {
    replaced_after(|cluster| cluster.kill("h2")).down();
}

#[test]
#[ignore = "needs root"]
fn a_node_that_stalls_on_the_way_is_replaced_by_another() {
    let cluster = replaced_after(|cluster| cluster.signal("h2", Daemon::Agent, Signal::SIGSTOP));
    cluster.signal("h2", Daemon::Agent, Signal::SIGCONT);
    cluster.until_running(4);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn wrong_bytes_never_run_also_where_nobody_has_the_right_ones() {
    let cluster = TestCluster::up(3, 1);
    load(&cluster, &["h2"]);
    for (path, _) in data(&cluster, "h2", "layers") {
        let file = fs::File::options().write(true).open(path).expect("there");
        file.write_all_at(b"wrong", DATA as u64 / 2).expect("written");
    }
    // The transfer goes through the controller, because the nodes cannot reach each other.
    cluster.cut_between("h2", "h3");
    let only = EVERYWHERE.replace("{mode: global}", "{placement: {constraints: [node.hostname == h3]}}");
    cluster.ok(&["apply", "--detach", &cluster.spec(&only).to_string_lossy()]);
    cluster.until_tasks("the cause", 1, |task| {
        task["cause"]["message"].as_str().is_some_and(|cause| cause.contains("has changed on the disk), and registry "))
    });
    cluster.heal();
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn nodes_that_cannot_reach_each_other_get_images_by_the_controller() {
    let cluster = TestCluster::up(3, 1);
    load(&cluster, &["h2"]);
    cluster.cut_between("h2", "h3");
    cluster.apply(&EVERYWHERE.replace("{mode: global}", "{placement: {constraints: [node.hostname == h3]}}"));
    cluster.until_running(1);
    assert_eq!((logged(&cluster, &["h3"], DIRECT), logged(&cluster, &["h3"], BY_CONTROLLER)), (0, 1));
    cluster.heal();
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_disk_that_fills_up_during_a_transfer_damages_no_existing_image() {
    let cluster = TestCluster::up(2, 1);
    load(&cluster, &["h2"]);
    cluster.ok(&["image", "load", "--node", "h1", &cluster.image()]);
    let disk = SmallDirectory::mount(&cluster.host("h1").agent_data().join("images/staging"), "8m");
    let there = cluster.ok(&["image", "ls", "--quiet"]);
    cluster.ok(&["apply", "--detach", &cluster.spec(EVERYWHERE).to_string_lossy()]);
    wait::until("the cause", || {
        let tasks = cluster.ok(&["ps", "--all", "-o", "json"]);
        if tasks.contains("not enough disk space: the image needs") { Ok(()) } else { Err(tasks) }
    });
    cluster.ok(&["rm", "data"]);
    wait::until("what had arrived to be gone", || {
        let left = data(&cluster, "h1", "staging");
        if left.is_empty() { Ok(()) } else { Err(left) }
    });
    assert_eq!(cluster.ok(&["image", "ls", "--quiet"]), there);
    drop(disk);
    cluster.apply(EVERYWHERE);
    cluster.until_running(2);
    cluster.down();
}
