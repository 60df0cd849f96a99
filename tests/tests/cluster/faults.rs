//! Fault injection with the real programs: each fault takes effect, is reported, and expires even if no daemon runs.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use nix::sys::signal::Signal;
use roster_tests::{
    drive::Rctl,
    lab::{Daemon, cluster::TestCluster},
    netns::Netns,
    wait,
};

const SHOP: &str = "
name: shop
services:
  web:
    image: roster-hello
    init: true
    stop_grace_period: 1s
    ports: ['8080:8080']
    deploy: {mode: global}
";

const HOSTS: [&str; 3] = ["h1", "h2", "h3"];

/// Whether the host responds to a client on the network. The timeout is short, because packets may be dropped.
fn answers(cluster: &TestCluster, host: &str) -> bool {
    asked(&cluster.done(cluster.lab.operator()), &cluster.host(host).address().to_string())
}

/// The same check from the host itself.
fn answers_at_home(cluster: &TestCluster, host: &str) -> bool {
    asked(&cluster.done(cluster.host(host).here()), "127.0.0.1")
}

fn asked(from: &Netns, address: &str) -> bool {
    let mut curl = from.command("curl");
    curl.args(["--silent", "--fail", "--max-time", "1", "--output", "/dev/null"]);
    curl.arg(format!("http://{address}:8080/")).status().expect("curl is there").success()
}

#[track_caller]
fn refused(cluster: &TestCluster, arguments: &[&str], why: &str) {
    let output = cluster.rctl(arguments);
    assert!(output.code != 0 && output.stderr.contains(why), "{arguments:?}: {output:?}");
}

#[test]
#[ignore = "needs root"]
fn every_fault_expires_even_without_daemons() {
    // All checks up to the killing of the daemons must fit into this time, also on a busy machine.
    const LASTS: Duration = Duration::from_secs(40);
    let lasts = format!("{}s", LASTS.as_secs());
    let cluster = TestCluster::up_with_short_heartbeat(3, 1);
    cluster.apply(SHOP);
    for host in HOSTS {
        wait::until("each host to answer", || if answers(&cluster, host) { Ok(()) } else { Err(host) });
    }
    refused(&cluster, &["fault", "cut", "h9", "--for", "1s"], "there is no node h9");
    refused(&cluster, &["fault", "cut", "h3", "--for", "11m"], "--long");
    refused(&cluster, &["fault", "slow", "h3", "--delay", "9ms", "--for", "1s"], "netem");
    assert_eq!(cluster.ok(&["fault", "ls", "-q"]), "");

    // Freeze the container on the controller's host, and cut the other hosts off the network.
    cluster.ok(&["fault", "squeeze", "web.h1", "--freeze", "--for", &lasts]);
    cluster.ok(&["fault", "squeeze", "web.h2", "--cpus", "0.2", "--for", &lasts]);
    cluster.ok(&["fault", "slow", "h2", "--loss", "100%", "--for", &lasts]);
    let begun = Instant::now();
    cluster.ok(&["fault", "cut", "h3", "--for", &lasts]);
    for host in HOSTS {
        wait::until("each fault to bite", || if answers(&cluster, host) { Err(host) } else { Ok(()) });
    }
    assert!(!answers_at_home(&cluster, "h1"), "it is frozen");
    wait::until("h3 to answer locally", || answers_at_home(&cluster, "h3").then_some(()).ok_or("no response"));

    let faults = cluster.json(&["fault", "ls", "-o", "json"]);
    let whats: BTreeSet<&str> = faults.iter().filter_map(|fault| fault["what"].as_str()).collect();
    let cut = "h3 cut off from everybody";
    let expected = [cut, "h2 slowed down (loss 100 %)", "web.h1 frozen", "web.h2 limited to 0.2 CPUs"];
    assert_eq!(whats, expected.into());
    for listing in [&["ps"][..], &["node", "ls"]] {
        let output = cluster.rctl(listing);
        assert!(expected.iter().all(|what| output.stderr.contains(what)), "{output:?}");
    }
    let events = cluster.ok(&["events"]);
    assert!(events.contains(&format!("begins: {cut} until 20")) && events.contains("(by "), "{events}");

    // From here on, only the kernel and the shims can end the faults.
    cluster.signal("h1", Daemon::Controller, Signal::SIGKILL);
    HOSTS.iter().for_each(|host| cluster.signal(host, Daemon::Agent, Signal::SIGKILL));
    assert!(HOSTS.iter().all(|host| !answers(&cluster, host)), "the faults outlast the daemons");
    for host in HOSTS {
        wait::until("each fault to end", || if answers(&cluster, host) { Ok(()) } else { Err(host) });
    }
    assert!(begun.elapsed() >= LASTS - Duration::from_secs(2), "they ended after {:?}", begun.elapsed());

    // The restarted daemons report that the faults have ended.
    cluster.start_daemon("h1", Daemon::Controller);
    HOSTS.iter().for_each(|host| cluster.start_daemon(host, Daemon::Agent));
    wait::until("the end of each fault to be told", || {
        let events = cluster.ok(&["events"]);
        let is_told = |what: &&str| events.contains(&format!("has ended: {what}"));
        if expected.iter().all(is_told) { Ok(()) } else { Err(events) }
    });
    assert_eq!(cluster.ok(&["fault", "ls", "-q"]), "");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_cut_locks_nobody_out_and_daemons_can_be_killed() {
    let cluster = TestCluster::up_with_short_heartbeat(2, 1);
    cluster.apply(SHOP);
    cluster.ok(&["fault", "cut", "h1", "--for", "60s"]);
    wait::until("the controller's host to be cut off", || if answers(&cluster, "h1") { Err(()) } else { Ok(()) });
    // On the host itself, everything keeps working.
    let home = cluster.on("h1");
    wait::until("the other node to be missed", || {
        let nodes = home.ok(&["node", "ls"]);
        if nodes.contains("Down") { Ok(()) } else { Err(nodes) }
    });
    let ended = home.ok(&["fault", "end", "--all"]);
    assert!(ended.contains("ended: h1 cut off from everybody"), "{ended}");
    cluster.until_nodes("Ready", &["h1", "h2"]);
    let events = cluster.ok(&["events"]);
    assert!(events.contains("was ended early by"), "{events}");

    // A partition between two hosts only.
    cluster.ok(&["fault", "cut", "h2", "h1", "--for", "60s"]);
    wait::until("them to miss each other", || {
        let nodes = cluster.nodes("Down");
        if nodes.contains("h2") { Ok(()) } else { Err(nodes) }
    });
    wait::until("others to still reach h2", || answers(&cluster, "h2").then_some(()).ok_or("no response"));
    let listed = cluster.ok(&["fault", "ls"]);
    assert!(listed.contains("h2 does not respond"), "{listed}");
    refused(&cluster, &["fault", "end", "--all"], "expires at");
    // Simulate a reboot.
    cluster.kill("h2");
    cluster.start("h2");
    cluster.until_nodes("Ready", &["h1", "h2"]);
    wait::until("the reboot to have ended it", || {
        let events = cluster.ok(&["events"]);
        if events.contains("its node has it no longer") { Ok(()) } else { Err(events) }
    });

    for (host, daemon, name) in [("h2", Daemon::Agent, "agent"), ("h1", Daemon::Controller, "controller")] {
        let before = cluster.done(cluster.host(host).pid(daemon)).expect("it runs");
        assert_eq!(cluster.ok(&["fault", "kill", host, name]), format!("{name} of {host} killed\n"));
        wait::until("it to end", || match cluster.done(cluster.host(host).pid(daemon)) {
            Some(pid) if pid == before => Err(pid),
            _ => Ok(()),
        });
        cluster.start_daemon(host, daemon);
    }
    wait::until("the node to say that it has no controller", || {
        let output = cluster.rctl(&["fault", "kill", "h2", "controller"]);
        if output.stderr.contains("no controller runs on this node") { Ok(()) } else { Err(output) }
    });
    cluster.ok(&["fault", "kill", "web.h2"]);
    cluster.down();
}
