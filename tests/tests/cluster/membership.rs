//! Cluster membership: joining, leaving, permanent loss of quorum, and restoring from a backup.

use std::{collections::BTreeSet, fs};

use nix::sys::signal::Signal;
use roster_tests::{
    drive::{Rctl, is_running},
    heartbeat,
    lab::{Daemon, cluster::TestCluster},
    wait,
};
use serde_json::Value;

use super::{node, pids, sleepers};

/// Names of the controllers with this role.
fn controllers(status: &Value, role: &str) -> BTreeSet<String> {
    let all = status["controllers"].as_array().cloned().unwrap_or_default();
    let wanted = all.iter().filter(|controller| controller["role"] == role);
    wanted.filter_map(|controller| controller["name"].as_str().map(str::to_owned)).collect()
}

#[track_caller]
fn until_voters(cluster: &impl Rctl, names: &[&str]) {
    let wanted: BTreeSet<String> = names.iter().map(|name| (*name).to_owned()).collect();
    wait::until(&format!("{names:?} to be the voters"), || {
        let answer = cluster.rctl(&["cluster", "status", "-o", "json"]);
        let status: Value = serde_json::from_str(&answer.stdout).unwrap_or_default();
        if controllers(&status, "voter") == wanted { Ok(()) } else { Err(answer) }
    });
}

#[test]
#[ignore = "needs root"]
fn a_node_that_joins_gets_its_part() {
    let mut cluster = TestCluster::up(3, 1);
    let global = "name: everywhere\nservices:\n  s:\n    image: roster-hello\n    init: true\n    command: sleep inf\n    \
                  network_mode: none\n    deploy: {mode: global}\n";
    cluster.apply(global);
    cluster.until_running(3);
    cluster.grow(4, 1);
    let tasks = cluster.until_running(4);
    assert!(tasks.iter().any(|task| node(task) == "h4"), "{tasks:#?}");
    cluster.down();
}

/// The agent may connect to its host's controller before the cluster exists, or just as it is created.
#[test]
#[ignore = "needs root"]
fn a_cluster_begins_under_the_agent_of_its_first_host() {
    let mut cluster = TestCluster::hosts(1, 1);
    cluster.configure(heartbeat::SETTING, heartbeat::DEFAULT);
    let (host, here) = (cluster.host("h1"), cluster.on("h1"));
    let until_ready = || {
        wait::until("the node to be Ready", || {
            let nodes = here.rctl(&["node", "ls"]);
            if nodes.stdout.contains("Ready") { Ok(()) } else { Err(nodes) }
        });
    };
    let controller = format!("--controller=unix://{}", host.socket().display());
    for round in 0..6 {
        let alone = round % 2 == 1;
        cluster.done(host.start(Daemon::Controller, if alone { &[] } else { &["--wait"] }));
        cluster.done(host.start(Daemon::Agent, &[&controller]));
        match alone {
            true => until_ready(),
            // `init` only enrolls an agent that has run before.
            false => wait::until("the agent's folder", || if host.agent_data().is_dir() { Ok(()) } else { Err(()) }),
        }
        if round < 4 {
            let output = here.ok(&["cluster", "init", "--name", "h1"]);
            assert!(output.contains("This host's agent joins as node h1"), "{output}");
        } else {
            here.ok(&["cluster", "init", "--name", "h1", "--no-agent"]);
            until_ready();
            let token = here.ok(&["token", "create", "--role", "agent", "--quiet"]);
            here.ok(&["cluster", "join", token.trim(), "--agent"]);
        }
        let by_its_certificate = format!("session with the controller controller=\"{}\"", host.peer_address());
        wait::until("the agent to come back as who it is", || {
            let log = host.log(Daemon::Agent);
            if log.contains(&by_its_certificate) { Ok(()) } else { Err(log) }
        });
        until_ready();
        let events = here.ok(&["events"]);
        assert!(!events.contains("Down") && !events.contains("Lost"), "{events}");

        for daemon in [Daemon::Agent, Daemon::Controller] {
            cluster.signal("h1", daemon, Signal::SIGTERM);
            fs::remove_file(host.log_file(daemon)).expect("it wrote a log");
        }
        for directory in [host.data.join("controller"), host.agent_data()] {
            fs::remove_dir_all(directory).expect("it was there");
        }
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn one_controller_becomes_three_and_a_dead_one_is_removed() {
    let mut cluster = TestCluster::up_with_short_heartbeat(3, 1);
    cluster.apply(&sleepers("a", 3));
    let before = pids(&cluster.until_running(3));
    cluster.grow(3, 3);
    until_voters(&cluster, &["h1", "h2", "h3"]);

    cluster.kill("h3");
    cluster.ok(&["cluster", "remove", "h3", "--yes"]);
    until_voters(&cluster, &["h1", "h2"]);
    // The leader can be removed too. It transfers leadership first.
    let leader = cluster.leader();
    let other = if leader == "h1" { "h2" } else { "h1" };
    cluster.on(&leader).ok(&["cluster", "leave", "--yes"]);
    // The controller that left has no state and waits for init or join.
    let stays = cluster.on(other);
    until_voters(&stays, &[other]);
    let after = wait::until("the dead host's task to run elsewhere", || {
        let tasks = stays.tasks();
        let right = |task: &Value| is_running(task) && node(task) != "h3";
        if tasks.len() == 3 && tasks.iter().all(right) { Ok(pids(&tasks)) } else { Err(tasks) }
    });
    assert_eq!(before.intersection(&after).count(), 2, "only the dead host's task was replaced");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_survivor_goes_on_alone_when_the_majority_is_lost() {
    let cluster = TestCluster::up_with_short_heartbeat(4, 3);
    cluster.apply(&sleepers("a", 4));
    let before = pids(&cluster.until_running(4));
    cluster.kill("h2");
    cluster.kill("h3");
    let refused = cluster.on("h1").rctl(&["scale", "--detach", "s=5"]);
    let says_why = refused.stderr.contains("no controller leads") || refused.stderr.contains("the leadership");
    assert!(refused.code != 0 && says_why, "without a majority nothing is taken: {refused:?}");

    cluster.on("h1").ok(&["cluster", "recover", "--lost", "h2", "--lost", "h3", "--yes"]);
    cluster.on("h1").ok(&["scale", "--detach", "s=5"]);
    wait::until("five tasks on the two hosts that are left", || {
        let running = cluster.running();
        if running.len() == 5 { Ok(()) } else { Err(running) }
    });
    until_voters(&cluster, &["h1"]);
    let after = pids(&cluster.until_running(5));
    assert!(before.intersection(&after).count() >= 2, "what ran on the hosts that are left runs on");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_backup_brings_a_lost_cluster_back_under_the_running_tasks() {
    let cluster = TestCluster::up(4, 3);
    cluster.apply(&sleepers("a", 8));
    let before = pids(&cluster.until_running(8));
    let file = cluster.spec_file().with_file_name("cluster.backup");
    let file = file.to_str().expect("a path of ours");
    cluster.ok(&["cluster", "backup", file]);
    assert_eq!(fs::metadata(file).expect("it is written").len().min(1), 1);

    // Every controller's disk is lost. The agents and their tasks keep running.
    for name in ["h1", "h2", "h3"] {
        cluster.signal(name, Daemon::Controller, Signal::SIGKILL);
        fs::remove_dir_all(cluster.host(name).data.join("controller")).expect("it was there");
    }
    for name in ["h1", "h2", "h3"] {
        cluster.start_daemon(name, Daemon::Controller);
    }
    wait::until("h1 to take the backup", || {
        let restored = cluster.on("h1").rctl(&["cluster", "restore", file]);
        if restored.code == 0 { Ok(()) } else { Err(restored) }
    });
    cluster.until_nodes("Ready", &["h1", "h2", "h3", "h4"]);
    assert_eq!(pids(&cluster.until_running(8)), before, "no task was touched");

    // The other controllers join again.
    cluster.done(cluster.lab.up(|what| eprintln!("lab: {what}")));
    until_voters(&cluster, &["h1", "h2", "h3"]);
    cluster.apply(&sleepers("b", 1));
    cluster.until_running(9);
    cluster.down();
}

/// One controller's entry in `rctl cluster status`.
fn controller(cluster: &TestCluster, name: &str) -> Value {
    let status = cluster.status().unwrap_or_default();
    let all = status["controllers"].as_array().cloned().unwrap_or_default();
    all.into_iter().find(|controller| controller["name"] == name).unwrap_or_default()
}

#[test]
#[ignore = "needs root"]
fn a_spare_takes_the_place_of_a_dead_controller() {
    let mut cluster = TestCluster::up(4, 3);
    cluster.lab.hosts[3].has_controller = true;
    cluster.start_daemon("h4", Daemon::Controller);
    let token = cluster.ok(&["token", "create", "--role", "controller", "--quiet"]);
    let unused = cluster.ok(&["token", "ls", "--quiet"]).lines().count();
    wait::until("h4 to join", || {
        let join = ["cluster", "join", token.trim(), "--controller", "--spare", "--name", "h4"];
        let joined = cluster.on("h4").rctl(&join);
        if joined.code == 0 { Ok(()) } else { Err(joined) }
    });
    wait::until("h4 to stand by", || {
        let h4 = controller(&cluster, "h4");
        if h4["role"] == "spare" { Ok(()) } else { Err(h4) }
    });
    until_voters(&cluster, &["h1", "h2", "h3"]);
    assert_eq!(
        cluster.ok(&["token", "ls", "--quiet"]).lines().count(),
        unused - 1,
        "one that is used up is not listed"
    );

    cluster.ok(&["cluster", "set", "replace-controller-after=10s"]);
    let leader = cluster.leader();
    let dead = if leader == "h2" { "h3" } else { "h2" };
    cluster.signal(dead, Daemon::Controller, Signal::SIGKILL);
    let left: Vec<&str> = ["h1", "h2", "h3", "h4"].into_iter().filter(|name| *name != dead).collect();
    until_voters(&cluster, &left);
    cluster.apply(&sleepers("a", 2));
    cluster.start_daemon(dead, Daemon::Controller);
    wait::until("the dead one to be back, without a vote", || {
        let back = controller(&cluster, dead);
        if back["role"] == "spare" && back["reachable"] == true { Ok(()) } else { Err(back) }
    });
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_controller_with_another_address_is_found_again() {
    let mut cluster = TestCluster::up_with_short_heartbeat(3, 3);
    cluster.signal("h3", Daemon::Controller, Signal::SIGKILL);
    let new = std::net::Ipv4Addr::new(10, 77, 0, 103);
    cluster.set_address("h3", new);
    cluster.lab.hosts[2].settings.push(("ROSTER_CONTROLLER_ADVERTISE", format!("{new}:7640").into()));
    cluster.start_daemon("h3", Daemon::Controller);
    wait::until("h3 to be found at its new address", || {
        let h3 = controller(&cluster, "h3");
        let right = h3["address"] == format!("{new}:7640") && h3["reachable"] == true && h3["role"] == "voter";
        if right { Ok(()) } else { Err(h3) }
    });
    // Its vote counts: with another controller down, the two still form a quorum.
    cluster.signal("h1", Daemon::Controller, Signal::SIGKILL);
    cluster.on("h3").ok(&["apply", "--detach", &cluster.spec(&sleepers("a", 1)).to_string_lossy()]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn the_controller_of_a_removed_node_is_reported_until_it_is_removed_too() {
    let cluster = TestCluster::up(4, 3);
    let remove = |node| cluster.rctl(&["node", "rm", "--force", node]);
    let without_controller = remove("h4");
    assert_eq!((without_controller.code, without_controller.stderr.as_str()), (0, ""));
    let removed = remove("h3");
    assert!(removed.code == 0 && removed.stderr.contains("`rctl cluster remove h3`"), "{removed:?}");
    cluster.kill("h3");
    let until_warning = |expected: bool| {
        wait::until("the warning to change", || {
            let nodes = cluster.rctl(&["node", "ls"]);
            let warns = nodes.stderr.contains("controller h3 is unreachable");
            if nodes.code == 0 && warns == expected { Ok(()) } else { Err(nodes) }
        });
    };
    until_warning(true);
    cluster.ok(&["cluster", "remove", "--yes", "h3"]);
    until_warning(false);
    cluster.down();
}
