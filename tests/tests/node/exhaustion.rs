//! Containers that exhaust a node's resources harm neither the daemons nor their neighbours.

use std::{
    fs,
    path::{Path, PathBuf},
};

use roster_tests::{cluster::Cluster, drive::Rctl, wait};

fn stack(name: &str, command: &str, extra: &str) -> String {
    format!(
        "name: {name}\nservices:\n  s:\n    image: roster-hello\n    network_mode: none\n    init: true\n    \
         stop_grace_period: 1s\n    command: ['sh', '-c', '{command}']\n    {extra}\n"
    )
}

/// A file of the cgroup above all containers, by its names in cgroup v1 and v2.
fn parent_cgroup_file(cluster: &Cluster, controller: &str, [v1, v2]: [&str; 2]) -> PathBuf {
    let root = Path::new("/sys/fs/cgroup");
    if root.join("cgroup.controllers").exists() {
        root.join(&cluster.name).join(v2)
    } else {
        root.join(controller).join(&cluster.name).join(v1)
    }
}

#[test]
#[ignore = "needs root"]
fn a_container_without_a_pids_limit_leaves_processes_for_its_neighbours() {
    let cluster = Cluster::start();
    cluster.apply(&stack("quiet", "sleep 1000", ""));
    let total = parent_cgroup_file(&cluster, "pids", ["pids.max"; 2]);
    assert_ne!(fs::read_to_string(&total).expect("the cgroup exists").trim(), "max");
    fs::write(total, "100").expect("root may set limits");
    cluster.apply(&stack("greedy", "(for i in $$(seq 200); do sleep 1000 & done); exec sleep 1000", ""));
    wait::until("a fork to fail", || {
        let log = cluster.rctl(&["logs", "greedy/s"]);
        if log.stdout.contains("fork") || log.stderr.contains("fork") { Ok(()) } else { Err(log) }
    });
    assert_eq!(cluster.json(&["stats", "--no-stream", "-o", "json", "greedy/s"])[0]["pids_limit"], 25);
    cluster.ok(&["exec", "quiet/s", "--", "sh", "-c", "for i in $(seq 10); do sleep 1 & done; wait"]);
    cluster.down();
}
