//! A container's process 1 inherits nothing that Roster cancels. PostgreSQL would take it for a crashed backend.

use std::{
    fs,
    process::{Child, Stdio},
};

use nix::sys::signal::Signal;
use roster_tests::{
    cluster::{Cluster, signal},
    drive::{Rctl, pid},
    wait,
};

/// Process 1 starts no child after its trap, so every SIGCHLD is for an unknown one. The probe succeeds once, and then hangs with a
/// child. After its stop signal, process 1 stays until the end of the grace period.
const SPEC: &str = r#"
name: shop
services:
  db:
    image: roster-hello
    network_mode: none
    stop_grace_period: 3s
    entrypoint: [sh, -c]
    command:
      - |
        mkfifo /tmp/requests
        exec 3<> /tmp/requests
        trap 'echo unknown child' CHLD
        trap 'echo stopping' TERM
        : > /tmp/started
        echo started
        while :; do read -r request <&3 && echo "$$request"; done
    healthcheck:
      test: "if [ -e /tmp/probed ]; then sleep 1001 | cat; fi; test -e /tmp/started && touch /tmp/probed"
      interval: 100ms
      timeout: 10m
      retries: 1000
"#;
const PROBE: &str = "sleep 1001";

fn started() -> Cluster {
    let cluster = Cluster::start();
    cluster.apply(SPEC);
    cluster
}

/// The host's IDs of the processes in the cluster's containers that have this command line.
fn processes(cluster: &Cluster, command: &str) -> Vec<u32> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let cgroups = fs::read_to_string(entry.path().join("cgroup")).unwrap_or_default();
        let line = fs::read_to_string(entry.path().join("cmdline")).unwrap_or_default();
        if cgroups.contains(&format!("/{}/", cluster.name)) && line.replace('\0', " ").trim() == command {
            found.extend(entry.file_name().to_string_lossy().parse::<u32>());
        }
    }
    found
}

#[track_caller]
fn until_started(cluster: &Cluster, command: &str) -> u32 {
    wait::until(command, || processes(cluster, command).pop().ok_or("it does not run"))
}

#[track_caller]
fn until_reaped(process: u32) {
    wait::until("the process to be reaped", || match fs::read_to_string(format!("/proc/{process}/stat")) {
        Ok(stat) => Err(stat),
        Err(_) => Ok(()),
    });
}

/// Whether process 1 has reported an unknown child, by the time that it has echoed `request`.
#[track_caller]
fn has_unknown_child(cluster: &Cluster, request: &str) -> bool {
    let init = pid(&cluster.tasks()[0]);
    let log = wait::until("the response of process 1", || {
        fs::write(format!("/proc/{init}/root/tmp/requests"), format!("{request}\n")).unwrap();
        let log = cluster.ok(&["logs", "shop/db"]);
        if log.contains(request) { Ok(log) } else { Err(log) }
    });
    log.contains("unknown child")
}

fn exec(cluster: &Cluster, script: &str) -> Child {
    let mut command = cluster.rctl_command(&["exec", "shop/db", "sh", "-c", script]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
}

#[test]
#[ignore = "needs root"]
fn process_1_inherits_no_cancelled_probe() {
    let mut cluster = started();
    let probe = until_started(&cluster, PROBE);
    cluster.ok(&["pause", "shop/db"]);
    cluster.ok(&["unpause", "shop/db"]);
    assert!(!has_unknown_child(&cluster, "unpaused"));
    until_reaped(probe);
    assert!(!has_unknown_child(&cluster, "after a pause"));

    for (request, end) in [("after SIGTERM", Cluster::stop_agent as fn(&mut _)), ("after SIGKILL", Cluster::kill_agent)]
    {
        let probe = until_started(&cluster, PROBE);
        end(&mut cluster);
        until_reaped(probe);
        cluster.start_agent();
        until_started(&cluster, PROBE);
        wait::until("the agent's session", || {
            let output = cluster.rctl(&["logs", "shop/db"]);
            if output.stdout.contains("started") { Ok(()) } else { Err(output) }
        });
        assert!(!has_unknown_child(&cluster, request), "{request}");
    }

    cluster.ok(&["stop", "shop/db"]);
    let log = cluster.ok(&["logs", "shop/db"]);
    assert!(log.contains("stopping") && !log.contains("unknown child"), "{log}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn process_1_inherits_no_cancelled_exec() {
    let cluster = started();
    assert_ne!(cluster.rctl(&["exec", "--user=nobody-here", "shop/db", "true"]).code, 0);
    assert!(!has_unknown_child(&cluster, "after an unknown user"));

    for (request, sent) in [("after a signal", Signal::SIGTERM), ("after a disconnect", Signal::SIGKILL)] {
        // Like pg_dump, the inner shell cleans up before it exits.
        let mut client = exec(&cluster, r#"sh -c 'trap "usleep 200000; exit 3" TERM; sleep 1002' & wait"#);
        let program = until_started(&cluster, "sleep 1002");
        signal(client.id(), sent);
        client.wait().unwrap();
        until_reaped(program);
        assert!(!has_unknown_child(&cluster, request), "{request}");
    }

    // A program's own background process belongs to the container, as in Docker. This shows that process 1 reports.
    cluster.ok(&["exec", "shop/db", "sh", "-c", "sleep 1003 > /dev/null 2>&1 &"]);
    signal(until_started(&cluster, "sleep 1003"), Signal::SIGKILL);
    wait::until("the report", || {
        let log = cluster.ok(&["logs", "shop/db"]);
        if log.contains("unknown child") { Ok(()) } else { Err(log) }
    });
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn process_1_inherits_no_cancelled_hook() {
    let mut cluster = Cluster::start();
    let hook =
        "    post_start: [{command: [sh, -c, 'test -e /tmp/hooked || { touch /tmp/hooked; sleep 1004 | cat; }']}]\n";
    cluster.ok(&["apply", "--detach", &cluster.spec(&format!("{SPEC}{hook}")).to_string_lossy()]);
    let program = until_started(&cluster, "sleep 1004");
    // Only one probe succeeds. Once the next one runs, the agent has recorded that result.
    until_started(&cluster, PROBE);
    cluster.stop_agent();
    until_reaped(program);
    cluster.start_agent();
    cluster.until_running(1);
    assert!(!has_unknown_child(&cluster, "after the hook"));
    cluster.down();
}
