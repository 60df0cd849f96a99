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

#[test]
#[ignore = "needs root"]
fn a_node_without_memory_spares_reservations_and_names_its_largest_container() {
    let cluster = Cluster::start();
    cluster.apply(&stack("first", "sleep 1000", ""));
    let total = parent_cgroup_file(&cluster, "memory", ["memory.limit_in_bytes", "memory.max"]);
    fs::write(total, "200M").expect("root may set limits");
    let no_restart = "mem_limit: 1g\n    deploy: {restart_policy: {condition: none}}";
    let run_hog = |name: &str| {
        let spec = cluster.spec(&stack(name, "exec tail /dev/zero", no_restart));
        cluster.ok(&["apply", "--detach", &spec.to_string_lossy()]);
        wait::until("the OOM kill", || {
            let tasks = cluster.json(&["ps", "-o", "json", name]);
            match tasks.first() {
                Some(task) if task["state"] == "Failed" => Ok(task["cause"]["message"].clone()),
                _ => Err(tasks),
            }
        })
    };
    let message = "killed by the kernel: the host is out of memory, and its largest container is";
    assert_eq!(run_hog("alone"), format!("{message} alone/s.1"));

    // dd keeps its buffer while the pipe is full.
    let hold = "dd if=/dev/zero bs=130M count=1 | (head -c 1 > /dev/null; echo allocated; sleep 1000)";
    cluster.apply(&stack("reserved", hold, "mem_reservation: 150m\n    mem_limit: 150m"));
    wait::until("the allocation", || {
        let log = cluster.ok(&["logs", "reserved/s"]);
        if log.contains("allocated") { Ok(()) } else { Err(log) }
    });
    assert_eq!(run_hog("second"), format!("{message} reserved/s.1"));
    cluster.ok(&["exec", "reserved/s", "--", "pidof", "dd"]);
    cluster.down();
}
