//! Operator actions on a cluster that keeps serving.

use std::{
    io::{BufRead, BufReader, Write},
    process::Stdio,
};

use nix::sys::signal::Signal;
use roster_tests::{
    drive::{Rctl, is_running},
    lab::{Daemon, cluster::TestCluster},
    wait,
};

use super::{by_node, node, pids, sleepers, until_running_elsewhere};

#[test]
#[ignore = "needs root"]
fn a_drained_node_is_emptied_and_an_active_one_filled() {
    let cluster = TestCluster::up(3, 1);
    cluster.apply(&sleepers("a", 6));
    cluster.until_running(6);
    cluster.ok(&["node", "drain", "h2"]);
    until_running_elsewhere(&cluster, 6, &["h2"]);
    wait::until("h2 to be empty", || {
        let left = cluster.done(cluster.host("h2").running());
        if left.is_empty() { Ok(()) } else { Err(left) }
    });

    cluster.ok(&["node", "pause", "h3"]);
    cluster.ok(&["node", "activate", "h2"]);
    cluster.ok(&["scale", "--detach", "s=9"]);
    let count = by_node(&cluster.until_running(9));
    assert_eq!((count["h2"], count["h3"]), (3, 3), "a paused node keeps what it has and gets no more: {count:?}");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn every_daemon_is_restarted_in_turn_and_no_task_notices() {
    let cluster = TestCluster::up_with_short_heartbeat(5, 3);
    cluster.apply(&sleepers("a", 10));
    let before = pids(&cluster.until_running(10));
    for (number, host) in cluster.lab.hosts.iter().enumerate() {
        if host.has_controller {
            cluster.signal(&host.name, Daemon::Controller, Signal::SIGTERM);
            cluster.start_daemon(&host.name, Daemon::Controller);
        }
        cluster.signal(&host.name, Daemon::Agent, Signal::SIGTERM);
        cluster.start_daemon(&host.name, Daemon::Agent);
        // The cluster keeps accepting changes during the restarts.
        let file = cluster.spec(&sleepers(&format!("turn{number}"), 1));
        cluster.ok(&["apply", "--detach", &file.to_string_lossy()]);
        wait::until(&format!("{} to be back", host.name), || {
            let status = cluster.status().unwrap_or_default();
            let all = status["controllers"].as_array().cloned().unwrap_or_default();
            let reachable = all.len() == 3 && all.iter().all(|controller| controller["reachable"] == true);
            let ready = cluster.nodes("Ready").len();
            if reachable && ready == 5 { Ok(()) } else { Err((status, ready)) }
        });
    }
    let tasks = cluster.until_running(15);
    let first: Vec<_> = tasks.iter().filter(|task| task["stack"] == "a").cloned().collect();
    assert_eq!(pids(&first), before);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn any_controller_takes_any_request() {
    let cluster = TestCluster::up(3, 3);
    for (number, name) in ["h1", "h2", "h3"].into_iter().enumerate() {
        let file = cluster.spec(&sleepers(&format!("by-{name}"), 1));
        cluster.on(name).ok(&["apply", "--settle=1s", "--timeout=60s", &file.to_string_lossy()]);
        for other in ["h1", "h2", "h3"] {
            let tasks = cluster.on(other).tasks();
            assert_eq!(tasks.len(), number + 1, "{other} answers with what {name} acknowledged");
            assert!(tasks.iter().all(is_running) && tasks.iter().all(|task| !node(task).is_empty()));
        }
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn an_exec_through_a_follower_survives_a_pause_of_the_leader() {
    let cluster = TestCluster::up(3, 3);
    cluster.apply(&sleepers("shell", 1));
    let leader = cluster.leader();
    let followers: Vec<&str> = ["h1", "h2", "h3"].into_iter().filter(|host| *host != leader).collect();
    let follower = cluster.on(followers[0]);
    let mut command = follower.rctl_command(&["exec", "-i", "s.1", "cat"]);
    let mut exec = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("rctl can be started");
    let (mut input, mut output) = (exec.stdin.take().unwrap(), BufReader::new(exec.stdout.take().unwrap()).lines());
    let mut echo = |line: &str| {
        writeln!(input, "{line}").expect("rctl is still running");
        assert_eq!(output.next().expect("rctl is still running").unwrap(), line);
    };
    echo("before");

    // The remaining follower has no quorum, so it cannot win an election.
    cluster.signal(followers[1], Daemon::Controller, Signal::SIGKILL);
    cluster.signal(&leader, Daemon::Controller, Signal::SIGSTOP);
    wait::until("the follower to report no leader", || {
        let warning = follower.rctl(&["--stale", "node", "ls"]).stderr;
        if warning.contains("no leader") { Ok(()) } else { Err(warning) }
    });
    cluster.signal(&leader, Daemon::Controller, Signal::SIGCONT);

    echo("after");
    drop(input);
    assert!(exec.wait().unwrap().success());
    cluster.down();
}
