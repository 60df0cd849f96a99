//! Hosts get new addresses, with and without discovery.

use std::{thread, time::Duration};

use nix::sys::signal::Signal;
use roster_tests::lab::{Daemon, Offset, cluster::TestCluster, run};

use super::{
    commands::{Laptop, retry, until_prints},
    shop::{self, HOSTS, address},
};

with_one_and_three_controllers!(
    a_controller_moves_while_running,
    all_hosts_move_while_running,
    hosts_swap_addresses_during_a_long_break,
    join_repairs_addresses_without_discovery,
);

/// A daemon that searches sends several queries within this time. Tests that expect no query wait this long,
/// because there is no event to wait for.
const QUERY_WINDOW: Duration = Duration::from_secs(5);

/// Counts the datagrams that the host sends to the discovery ports, until it is switched off.
fn count_queries(cluster: &TestCluster, host: &str) {
    let rules = "add table ip queries; add chain ip queries sent { type filter hook output priority 0; }; \
                 add rule ip queries sent udp dport 7638-7639 counter";
    cluster.done(run(cluster.done(cluster.host(host).command("nft")).arg(rules)));
}

fn queries(cluster: &TestCluster, host: &str) -> u64 {
    let table = cluster.done(run(cluster.done(cluster.host(host).command("nft")).arg("list table ip queries")));
    table.split_whitespace().skip_while(|word| *word != "packets").nth(1).unwrap().parse().unwrap()
}

fn move_all(cluster: &TestCluster) {
    cluster.in_parallel(|cluster, host| cluster.set_address(host, address(20 + cluster.host(host).number)));
}

fn a_controller_moves_while_running(controllers: u8) {
    let cluster = shop::up(controllers);
    cluster.set_address(&cluster.leader(), address(21));
    shop::until_recovered(&cluster);
    cluster.down();
}

fn all_hosts_move_while_running(controllers: u8) {
    let cluster = shop::up(controllers);
    let laptop = Laptop::new(&cluster);
    cluster.in_parallel(count_queries);
    // The partition keeps a host from announcing its new address to one that has not moved yet.
    cluster.in_parallel(TestCluster::cut);
    move_all(&cluster);
    cluster.heal();
    shop::until_recovered(&cluster);
    assert_ne!(HOSTS.map(|host| queries(&cluster, host)), [0; 3]);

    until_prints(&laptop, &["ps"], "rctl context set lab --at ADDRESS --refresh");
    retry(&laptop, &["context", "set", "lab", "--at", &address(21).to_string(), "--refresh"]);
    if controllers > 1 {
        // The context must have learned the other controllers' addresses too.
        cluster.kill("h1");
    }
    retry(&laptop, &["ps"]);
    cluster.down();
}

fn hosts_swap_addresses_during_a_long_break(controllers: u8) {
    let cluster = shop::up(controllers);
    cluster.kill_all();
    cluster.set_address("h1", address(2));
    cluster.set_address("h2", address(1));
    cluster.set_all_clocks(Offset::days(180));
    shop::boot(&cluster, &HOSTS);
    shop::until_recovered(&cluster);
    cluster.down();
}

fn join_repairs_addresses_without_discovery(controllers: u8) {
    let cluster = shop::up_with(controllers, |cluster| cluster.configure("ROSTER_DISCOVERY", "off"));
    cluster.kill_all();
    move_all(&cluster);
    for host in HOSTS {
        cluster.done(cluster.lab.switch_on(cluster.host(host)));
        count_queries(&cluster, host);
        cluster.start(host);
    }
    for host in cluster.lab.controllers() {
        retry(&cluster.on(&host.name), &["--stale", "node", "ls"]);
    }
    thread::sleep(QUERY_WINDOW);
    assert!(cluster.done(cluster.host("h2").running()).is_empty(), "h2 has found a leader without discovery");

    let addresses: Vec<String> = cluster.lab.controllers().map(|host| host.address().to_string()).collect();
    for host in HOSTS {
        retry(&cluster.on(host), &["cluster", "join", "--at", &addresses.join(",")]);
    }
    shop::until_recovered(&cluster);
    assert_eq!(HOSTS.map(|host| queries(&cluster, host)), [0; 3]);
    cluster.down();
}

/// Neither before nor after `cluster init`, while each daemon misses the other at a new address.
#[test]
#[ignore = "needs root"]
fn a_standalone_host_sends_no_query() {
    let cluster = TestCluster::hosts(1, 1);
    let host = cluster.host("h1");
    count_queries(&cluster, "h1");
    cluster.done(host.start(Daemon::Controller, &[]));
    cluster.start_daemon("h1", Daemon::Agent);
    let restart_daemons_at = |number| {
        until_prints(&cluster, &["node", "ls"], " Ready ");
        cluster.signal("h1", Daemon::Controller, Signal::SIGKILL);
        cluster.set_address("h1", address(number));
        thread::sleep(QUERY_WINDOW);
        cluster.signal("h1", Daemon::Agent, Signal::SIGKILL);
        cluster.done(host.start(Daemon::Controller, &[]));
        until_prints(&cluster, &["node", "ls"], " Down ");
        thread::sleep(QUERY_WINDOW);
        cluster.start_daemon("h1", Daemon::Agent);
        until_prints(&cluster, &["node", "ls"], " Ready ");
        assert_eq!(queries(&cluster, "h1"), 0);
    };
    restart_daemons_at(21);
    cluster.done(cluster.lab.rctl(host, &["cluster", "init"]));
    restart_daemons_at(22);
    cluster.down();
}
