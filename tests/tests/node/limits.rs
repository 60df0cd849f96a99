//! Resource limits are enforced, and their effects are reported.

use std::{
    os::unix::fs::MetadataExt,
    time::{Duration, Instant},
};

use roster_tests::{
    cluster::Cluster,
    drive::{Rctl, pid},
    wait,
};
use serde_json::Value;

/// One service of the example image without network.
fn service(command: &str, extra: &str) -> String {
    format!(
        "name: limits\nservices:\n  s:\n    image: roster-hello\n    network_mode: none\n    stop_grace_period: 1s\n    \
         command: ['sh', '-c', '{command}']\n    {extra}\n"
    )
}

fn apply_detached(cluster: &Cluster, spec: &str) {
    cluster.ok(&["apply", "--detach", &cluster.spec(spec).to_string_lossy()]);
}

#[test]
#[ignore = "needs root"]
fn a_memory_hog_is_killed_and_says_so() {
    let cluster = Cluster::start();
    apply_detached(
        &cluster,
        &service("tail /dev/zero", "deploy: {resources: {limits: {memory: 32M}}, restart_policy: {condition: none}}"),
    );
    let task = wait::until("the hog's end", || {
        let tasks = cluster.tasks();
        tasks.iter().find(|task| task["state"] == "Failed").cloned().ok_or(tasks)
    });
    assert_eq!(task["cause"]["kind"], "oom_killed", "{task:#}");
    assert_eq!(task["cause"]["message"], "killed by the kernel: out of memory (limit 32 MiB)");
    assert!(cluster.ok(&["ps"]).contains("out of memory (limit 32 MiB)"));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_oom_kill_of_a_child_process_is_an_event() {
    let cluster = Cluster::start();
    cluster.apply(&service("tail /dev/zero; sleep 1000", "mem_limit: 32m"));
    // The agent reads the counter every 30 seconds.
    wait::within(Duration::from_secs(90), "the event", || {
        let events = cluster.ok(&["events"]);
        if events.contains("a process of s.1 was killed") { Ok(()) } else { Err(events) }
    });
    assert_eq!(cluster.until_running(1)[0]["restarts"], 0);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_cpu_limit_is_kept() {
    let cluster = Cluster::start();
    cluster.apply(&service("while :; do :; done", "init: true\n    deploy: {resources: {limits: {cpus: 0.2}}}"));
    let busy = cluster.until_running(1).remove(0);
    // The container's CPU time equals that of the loop's shell, which is the only busy process.
    let ticks = || -> u64 {
        let children = format!("/proc/{0}/task/{0}/children", pid(&busy));
        let child = std::fs::read_to_string(children).expect("init has a child");
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", child.trim())).expect("the loop runs");
        let fields: Vec<&str> = stat.rsplit_once(')').expect("a stat line").1.split_whitespace().collect();
        // proc_pid_stat(5): utime and stime are fields 14 and 15, counted from the pid.
        fields[11].parse::<u64>().expect("utime") + fields[12].parse::<u64>().expect("stime")
    };
    let per_second = 100.0; // USER_HZ of x86-64 and arm64.
    let (began, first) = (Instant::now(), ticks());
    let used = wait::until("half a second of processor time", || {
        let used = (ticks() - first) as f64 / per_second;
        if used >= 0.5 { Ok(used) } else { Err(used) }
    });
    let share = used / began.elapsed().as_secs_f64();
    assert!(share < 0.3, "limited to 0.2 cores but used {share:.2}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_fork_bomb_is_stopped_by_the_pids_limit() {
    let cluster = Cluster::start();
    apply_detached(
        &cluster,
        &service(
            "while :; do sleep 1000 & done 2>/dev/null; sleep 1000",
            "deploy: {resources: {limits: {pids: 20}}, restart_policy: {condition: none}}",
        ),
    );
    // The shell can no longer fork, so it either waits or exits. There are never more than 20 processes.
    let most = wait::until("the bomb to meet its limit", || {
        let count = processes_in_cgroups(&cluster.name);
        assert!(count <= 20, "{count} processes despite a limit of 20");
        let ended = cluster.tasks().iter().all(|task| task["state"] == "Failed");
        if count >= 19 || ended { Ok(count) } else { Err(count) }
    });
    assert!(most <= 20);
    cluster.ok(&["rm", "limits"]);
    cluster.down();
}

fn processes_in_cgroups(parent: &str) -> usize {
    let mut pids = std::collections::BTreeSet::new();
    for entry in std::fs::read_dir("/proc").expect("proc is mounted").flatten() {
        let groups = std::fs::read_to_string(entry.path().join("cgroup")).unwrap_or_default();
        let shim = std::fs::read_to_string(entry.path().join("comm")).unwrap_or_default().starts_with("roster-shim");
        // cgroup v1 has a line for the pids controller. cgroup v2 has a single line, which names no controller.
        let v1 = groups.lines().find(|line| line.contains("pids"));
        let group = v1.or_else(|| groups.lines().find(|line| line.starts_with("0::")));
        if !shim && group.is_some_and(|line| line.contains(&format!("/{parent}/"))) {
            pids.insert(entry.file_name());
        }
    }
    pids.len()
}

#[test]
#[ignore = "needs root"]
fn each_failure_is_reported_as_data_and_as_text() {
    let cluster = Cluster::start();
    let none = "restart_policy: {condition: none}";
    let cases = [
        ("image", format!("image: sha256:{:064}\n    deploy: {{{none}}}", 0), "image_unavailable"),
        ("program", format!("image: roster-hello\n    command: [/no/such/program]\n    deploy: {{{none}}}"), "not_run"),
        ("user", format!("image: roster-hello\n    user: nobody-here\n    deploy: {{{none}}}"), "impossible"),
        (
            "source",
            format!(
                "image: roster-hello\n    volumes: [{{type: bind, source: /no/such/folder, target: /x, \
                 bind: {{create_host_path: false}}}}]\n    deploy: {{{none}}}"
            ),
            "impossible",
        ),
        (
            "code",
            format!("image: roster-hello\n    command: [sh, -c, 'echo last words; exit 7']\n    deploy: {{{none}}}"),
            "exited",
        ),
        (
            "signal",
            format!(
                "image: roster-hello\n    init: true\n    command: [sh, -c, 'kill -SEGV $$$$']\n    deploy: {{{none}}}"
            ),
            "signaled",
        ),
        ("place", "image: roster-hello\n    deploy: {resources: {reservations: {memory: 900G}}}".to_owned(), "no_node"),
    ];
    let mut spec = "name: wrong\nservices:\n".to_owned();
    for (name, body, _) in &cases {
        spec += &format!("  {name}:\n    network_mode: none\n    {body}\n");
    }
    apply_detached(&cluster, &spec);
    for (name, _, kind) in &cases {
        wait::until(&format!("{name} to be told as {kind}"), || {
            let task = cluster.tasks().into_iter().find(|task| task["service"] == *name);
            let rests = |task: &Value| *kind == "no_node" || task["state"] == "Failed" || task["state"] == "Rejected";
            let reported = task.as_ref().is_some_and(|task| rests(task) && is_kind(&task["cause"], kind));
            if reported { Ok(()) } else { Err(task) }
        });
    }
    let text = cluster.ok(&["ps"]);
    insta::assert_snapshot!("what_cannot_be", tidy(&text));
    cluster.down();
}

/// Matches the cause itself, or the one that a `GaveUp` or `Backoff` wraps.
fn is_kind(cause: &Value, kind: &str) -> bool {
    cause["kind"] == kind || cause["last"]["kind"] == kind
}

/// Keeps only the columns that are the same in each run: task, state and reason.
fn tidy(table: &str) -> String {
    let mut out = String::new();
    for line in table.lines().skip(1) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let reason = words[7..].join(" ");
        let reason = match reason.split_once("vm1 has ") {
            Some((before, after)) => {
                format!("{before}vm1 has … {}", after.split_once(" memory ").map_or("", |part| part.1))
            }
            None => reason,
        };
        out += &format!("{} {}: {reason}\n", words[1], words[4]);
    }
    out
}

#[test]
#[ignore = "needs root"]
fn a_container_that_fills_its_disk_affects_no_other() {
    let cluster = Cluster::start();
    cluster.apply(
        "name: limits\nservices:\n  \
           greedy: {image: roster-hello, network_mode: none, stop_grace_period: 1s, storage_opt: {size: 32M}, \
             command: ['sh', '-c', 'dd if=/dev/zero of=/big bs=1M count=100 2>&1; echo ended with $$?; exec sleep 1000']}\n  \
           other: {image: roster-hello, network_mode: none, init: true, command: [sleep, '1000']}\n",
    );
    let output = wait::until("the disk to be full", || {
        let output = cluster.ok(&["logs", "greedy"]);
        if output.contains("ended with") { Ok(output) } else { Err(output) }
    });
    assert!(output.contains("No space left on device") && output.contains("ended with 1"), "{output}");
    let stats = cluster.json(&["stats", "--no-stream", "-o", "json"]);
    let of = |name: &str| stats.iter().find(|one| one["name"] == name).expect("listed");
    let (used, limit) = (of("greedy.1")["files_size"].as_u64(), of("greedy.1")["files_limit"].as_u64());
    assert!(limit.is_some_and(|limit| limit <= 32 << 20 && limit > 28 << 20), "{stats:#?}");
    assert!(used > limit.map(|limit| limit / 10 * 9), "{stats:#?}");
    assert!(of("other.1")["files_limit"].is_null(), "{stats:#?}");
    // The host's disk usage stays within the limit, whatever the files' apparent sizes.
    let files = std::fs::read_dir(cluster.path("agent/disks")).expect("a directory").flatten();
    let taken: u64 = files.map(|file| file.metadata().expect("a file").blocks() * 512).sum();
    assert!(taken <= 33 << 20, "{taken} bytes are taken of the host's disk");
    cluster.ok(&["exec", "other", "--", "dd", "if=/dev/zero", "of=/big", "bs=1M", "count=40"]);
    assert!(cluster.ok(&["diff", "greedy"]).contains("/big"));
    assert!(cluster.ok(&["inspect", "greedy"]).contains("32 MiB disk"));
    cluster.ok(&["rm", "limits"]);
    cluster.until_no_traces();
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_container_that_floods_its_log_neither_fills_the_disk_nor_blocks_others() {
    const PRINTED: u64 = 300 << 20;
    let cluster = Cluster::start();
    let line = "x".repeat(1023);
    cluster.apply(&format!(
        "name: limits\nservices:\n  \
           quiet: {{image: roster-hello, network_mode: none, init: true, \
             command: ['sh', '-c', 'while :; do echo tick; sleep 0.1; done']}}\n  \
           loud: {{image: roster-hello, network_mode: none, init: true, \
             command: ['sh', '-c', 'yes {line} | head -c {PRINTED}; echo; echo all is said; exec sleep 1000']}}\n"
    ));
    let ticks = || cluster.ok(&["logs", "quiet"]).lines().count();
    let before = ticks();
    let logs = |name: &str| {
        let id = cluster.tasks().into_iter().find(|task| task["name"] == name).expect("listed")["id"].clone();
        let directory = cluster.path("agent/logs").join(id.as_str().expect("an id"));
        // A file may be rotated in the meantime.
        let sizes = std::fs::read_dir(directory).expect("its logs").flatten().filter_map(|file| file.metadata().ok());
        sizes.map(|file| file.len()).sum::<u64>()
    };
    // roster_agent::runtime::linux::logs: three files of ten megabytes.
    let most = 31 << 20;
    // An emulated CPU takes minutes to write that much.
    wait::within(Duration::from_secs(1200), "the loud one to come to its end", || {
        let size = logs("loud.1");
        assert!(size <= most, "{size} bytes of log");
        let output = cluster.ok(&["logs", "--tail", "1", "loud"]);
        if output.contains("all is said") { Ok(()) } else { Err(size) }
    });
    assert!(logs("loud.1") > 20 << 20, "nothing was thrown away: the test printed too little");
    wait::until("the other's log to go on", || {
        let now = ticks();
        if now > before + 2 { Ok(()) } else { Err((before, now)) }
    });
    assert!(cluster.tasks().iter().all(|task| task["state"] == "Running" && task["restarts"] == 0));
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn why_names_no_new_privileges_when_a_setuid_program_fails() {
    let cluster = Cluster::start();
    let spec = cluster.spec(
        "name: setuid\nservices: {s: {image: roster-hello, user: '1000', restart: 'no', command: [busybox, su]}}",
    );
    cluster.ok(&["apply", "--detach", &spec.to_string_lossy()]);
    wait::until("the hint", || {
        let text = cluster.ok(&["why", "setuid/s"]);
        if text.contains("no-new-privileges:false") { Ok(()) } else { Err(text) }
    });
    cluster.down();
}
