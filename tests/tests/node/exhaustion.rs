//! Containers that exhaust a node's resources harm neither the daemons nor their neighbours.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use roster_tests::{cluster::Cluster, drive::Rctl, processes::run, wait};

fn stack(name: &str, command: &str, extra: &str) -> String {
    format!(
        "name: {name}\nservices:\n  s:\n    image: roster-hello\n    network_mode: none\n    init: true\n    \
         stop_grace_period: 1s\n    command: ['sh', '-c', '{command}']\n    {extra}\n"
    )
}

/// Also returns the controller's directory.
fn daemons_on_one_disk(size: &str) -> (Cluster, PathBuf) {
    let mut cluster = Cluster::start_on_a_small_disk("agent", size);
    let directory = cluster.path("agent").with_file_name("controller");
    cluster.stop_controller();
    run(Command::new("mv").arg(cluster.path("controller")).arg(&directory)).expect("the disk has space");
    std::os::unix::fs::symlink(&directory, cluster.path("controller")).expect("the directory has moved");
    cluster.start_controller();
    (cluster, directory)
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
fn a_pids_limit_of_minus_one_leaves_only_the_limit_of_the_node() {
    let cluster = Cluster::start();
    cluster.apply(&stack("pool", "sleep 1000", ""));
    fs::write(parent_cgroup_file(&cluster, "pids", ["pids.max"; 2]), "100").expect("root may set limits");
    // Earlier releases stored the same spec with and without the key.
    let pid = || cluster.json(&["ps", "-o", "json"])[0]["pid"].as_u64().expect("the replica runs");
    let before = pid();
    cluster.apply(&stack("pool", "sleep 1000", "pids_limit: -1"));
    assert_eq!(pid(), before);

    cluster.ok(&["restart", "--settle=1s", "pool/s"]);
    let fork = "for i in $(seq 60); do sleep 1000 > /dev/null 2>&1 & done";
    cluster.ok(&["run", "pool/s", "sh", "-c", fork]);
    cluster.ok(&["exec", "pool/s", "--", "sh", "-c", fork]);
    let beyond = cluster.rctl(&["exec", "pool/s", "--", "sh", "-c", &format!("{fork}; {fork}")]);
    assert!(beyond.stderr.contains("fork"), "{beyond:?}");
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

#[test]
#[ignore = "needs root"]
fn a_reservation_protects_a_worker_pool_only_while_the_pool_is_within_it() {
    let mut cluster = Cluster::start();
    cluster.apply(&stack("small", "sleep 1000", ""));
    let total = parent_cgroup_file(&cluster, "memory", ["memory.limit_in_bytes", "memory.max"]);
    fs::write(total, "300M").expect("root may set limits");
    let worker = "dd if=/dev/zero bs=16M count=1 | (head -c 1 > /dev/null; echo >> /started; sleep 1000)";
    cluster.apply(&stack("modest", "sleep 1000", "mem_reservation: 32m"));
    cluster.apply(&stack("explicit", worker, "mem_reservation: 8m\n    oom_score_adj: 333"));
    let pool = format!(
        "mkfifo /grow; for n in 5 20; do cat /grow; for i in $$(seq $$n); do {worker} & done; done; sleep 1000"
    );
    cluster.apply(&stack("pool", &pool, "mem_reservation: 60m"));
    let pids =
        ["small", "modest", "explicit", "pool"].map(|name| cluster.json(&["ps", "-o", "json", name])[0]["pid"].clone());
    let scores = || {
        pids.each_ref().map(|pid| fs::read_to_string(format!("/proc/{pid}/oom_score_adj")).expect("the container runs"))
    };
    let until_scores = |expected: &[String; 4]| {
        wait::until("the scores to change", || if scores() == *expected { Ok(()) } else { Err(scores()) });
    };
    let within = scores();
    let mut beyond = within.clone();
    beyond[3].clone_from(&within[0]);
    assert_ne!(within, beyond);

    // The next agent must take over the running containers.
    cluster.kill_agent();
    cluster.start_agent();
    let pool_root = PathBuf::from(format!("/proc/{}/root", pids[3]));
    wait::until("the pool to start", || fs::metadata(pool_root.join("grow")));
    for workers in [5, 25] {
        fs::write(pool_root.join("grow"), "").expect("the pool runs");
        wait::until("the workers to allocate or be killed", || match fs::read(pool_root.join("started")) {
            Ok(lines) if lines.len() == workers => Ok(()),
            other => Err(other),
        });
        until_scores(&beyond);
    }
    wait::until("the workers to be stopped", || {
        let output = cluster.rctl(&["exec", "pool/s", "--", "sh", "-c", "kill $(pidof dd)"]);
        if output.code == 0 { Ok(()) } else { Err(output) }
    });
    until_scores(&within);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_container_that_fills_the_disk_of_both_daemons_can_be_removed() {
    let (mut cluster, directory) = daemons_on_one_disk("200m");
    let until_full = |expected: bool| {
        wait::until("the free space to change", || {
            let is_full = roster_util::disk_space::is_full(&directory).expect("the disk is mounted");
            if is_full == expected { Ok(()) } else { Err(is_full) }
        });
    };
    let fill = "sleep 2; for i in $$(seq 3000); do cat /dev/zero >> /filler; sleep 0.1; done 2> /dev/null";
    cluster.apply(&stack("writer", fill, ""));
    until_full(true);
    for number in 0..12 {
        cluster.apply(&stack("large", "true", &format!("scale: 0\n    environment: {{A: x{number:060000}}}")));
        // A controller with space makes a checkpoint after each idle second.
        std::thread::sleep(std::time::Duration::from_millis(1100));
    }
    assert!(!cluster.keep_controller(), "{}", cluster.log("roster-controller"));

    wait::until("the warning to name the writer", || {
        let nodes = cluster.ok(&["node", "ls", "-o", "json"]);
        if nodes.contains("the largest part of Roster's data is container writer/s.1 (") { Ok(()) } else { Err(nodes) }
    });

    cluster.ok(&["pause", "writer/s"]);
    cluster.kill_controller();
    cluster.start_controller();
    assert!(cluster.ok(&["ps"]).contains("writer"));
    cluster.ok(&["stop", "writer"]);
    cluster.ok(&["rm", "writer"]);
    until_full(false);
    cluster.apply(&stack("later", "sleep 1000", ""));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn both_prunes_remove_finished_one_offs() {
    let cluster = Cluster::start();
    cluster.apply(&stack("shop", "sleep 1000", ""));
    cluster.ok(&["run", "-d", "--name", "unfinished", "shop/s"]);
    for (kind, command, code) in [("container", "true", 0), ("system", "false", 1)] {
        assert_eq!(cluster.rctl(&["run", "--name", kind, "shop/s", command]).code, code);
        wait::until("the one-off to be pruned", || {
            let output = cluster.ok(&[kind, "prune", "-f"]);
            if output.contains(&format!("removed container shop/{kind}")) { Ok(()) } else { Err(output) }
        });
        cluster.until_running(2);
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_log_of_a_failed_container_names_the_process_limit_that_was_reached() {
    let cluster = Cluster::start();
    let fork = |count: u32| format!("for i in $$(seq {count}); do sleep 1000 & done; wait");
    let until_logged = |name: &str, limit: u32, expected: &str| {
        let spec = cluster.spec(&stack(name, &fork(30), &format!("pids_limit: {limit}\n    restart: 'no'")));
        cluster.ok(&["apply", "--detach", &spec.to_string_lossy()]);
        wait::until(expected, || {
            let log = cluster.rctl(&["logs", &format!("{name}/s")]);
            if log.stdout.contains(expected) || log.stderr.contains(expected) { Ok(()) } else { Err(log) }
        });
    };
    cluster.apply(&stack("large", &fork(40), ""));
    let large = cluster.tasks()[0]["id"].as_str().unwrap().to_owned();
    until_logged("limited", 10, "the container reached its limit of 10 processes");
    fs::write(parent_cgroup_file(&cluster, "pids", ["pids.max"; 2]), "55").expect("root may set limits");
    until_logged("starved", 50, &format!("the container with the most has 42: see `rctl why {large}`"));
    assert!(cluster.ok(&["why", &large]).contains("s.1"));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_contexts_of_finished_builds_do_not_fill_the_disk() {
    let cluster = Cluster::start_on_a_small_disk("agent", "64m");
    let context = tempfile::tempdir().unwrap();
    fs::write(
        context.path().join("Dockerfile"),
        "FROM roster-hello\nRUN --mount=target=/context test -s /context/large\n",
    )
    .unwrap();
    for number in 1..=14 {
        fs::write(context.path().join("large"), vec![number; 6 << 20]).unwrap();
        cluster.ok(&["build", "--tag=app", &context.path().to_string_lossy()]);
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn both_daemons_restart_on_a_disk_without_free_inodes() {
    let (mut cluster, directory) = daemons_on_one_disk("200m,nr_inodes=3000");
    cluster.apply(&stack("writer", "seq 4000 | xargs touch 2> /dev/null; exec sleep 1000", ""));
    wait::until("the last inode to be used", || {
        match roster_util::disk_space::available_to_root(&directory).unwrap().inodes {
            Some(0) => Ok(()),
            free => Err(free),
        }
    });
    cluster.stop_agent();
    cluster.kill_controller();
    cluster.start_controller();
    cluster.start_agent();
    cluster.ok(&["rm", "writer"]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_container_that_keeps_writing_cannot_take_the_space_for_checkpoints() {
    let (mut cluster, directory) = daemons_on_one_disk("600m");
    fs::write(cluster.path("content"), vec![b'x'; 400_000]).unwrap();
    // The first config also creates the file of the encryption key.
    cluster.ok(&["config", "create", "first", &cluster.path("content").to_string_lossy()]);
    cluster.apply(&stack(
        "writer",
        "sleep 2; for i in $$(seq 30000); do cat /dev/zero >> /filler; sleep 0.01; done 2> /dev/null",
        "",
    ));
    wait::until("a full disk", || {
        roster_util::disk_space::is_full(&directory).unwrap().then_some(()).ok_or("it has space")
    });
    let db_size = || fs::metadata(directory.join("log/db")).unwrap().len();
    let before = db_size();
    // More than the journal holds, of which a part stays in the state.
    for number in 0..70 {
        let name = format!("config{number}");
        cluster.ok(&["config", "create", &name, &cluster.path("content").to_string_lossy()]);
        if number % 7 != 0 {
            cluster.ok(&["config", "rm", &name]);
        }
    }
    assert!(db_size() > before && !cluster.keep_controller(), "{}", cluster.log("roster-controller"));
    cluster.ok(&["rm", "writer"]);
    cluster.down();
}
