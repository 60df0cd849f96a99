//! New addresses, clock steps, suspends and long breaks.

use std::{net::Ipv4Addr, thread, time::Duration};

use roster_tests::{
    drive::Rctl,
    lab::{Host, Offset, cluster::TestCluster},
    rng::Rng,
};

use super::commands::{list, retry};
use crate::node;

/// Few enough that a host often gets another's previous address.
fn address_pool() -> Vec<Ipv4Addr> {
    (1..=8).map(|number| Ipv4Addr::new(10, 77, 0, number)).collect()
}

fn sleep_up_to(seconds: usize, rng: &mut Rng) {
    let duration = Duration::from_secs(1 + rng.roll(seconds) as u64);
    eprintln!("    waiting {duration:?}");
    thread::sleep(duration);
}

pub(super) fn change_address(cluster: &TestCluster, rng: &mut Rng) {
    let mut free = address_pool();
    free.retain(|address| cluster.lab.hosts.iter().all(|host| host.address() != *address));
    let (host, address) = (&rng.pick(&cluster.lab.hosts).name, *rng.pick(&free));
    eprintln!("    {host} moves to {address}");
    cluster.set_address(host, address);
}

/// Makes one host's clock wrong for a few seconds.
pub(super) fn step_clock(cluster: &TestCluster, rng: &mut Rng) {
    let host = &rng.pick(&cluster.lab.hosts).name;
    let offset = *rng.pick(&[Offset::hours(2), Offset::hours(-2), Offset::days(100), Offset::days(-365)]);
    eprintln!("    the clock of {host} is off by {offset}");
    cluster.set_clock(host, offset);
    sleep_up_to(8, rng);
    cluster.set_clock(host, Offset::ZERO);
}

/// All hosts together, because the singleton's process on a suspended host would count next to its replacement.
pub(super) fn suspend_all(cluster: &TestCluster, rng: &mut Rng) {
    cluster.in_parallel(TestCluster::suspend);
    sleep_up_to(20, rng);
    cluster.in_parallel(TestCluster::resume);
}

/// Switches all hosts off, and boots them 180 days later in a random order, with random addresses.
pub(super) fn long_break(cluster: &TestCluster, rng: &mut Rng) {
    cluster.kill_all();
    cluster.set_all_clocks(Offset::days(180));
    let (mut off, mut free): (Vec<&Host>, _) = (cluster.lab.hosts.iter().collect(), address_pool());
    while !off.is_empty() {
        let (host, address) = (&off.swap_remove(rng.roll(off.len())).name, free.swap_remove(rng.roll(free.len())));
        sleep_up_to(5, rng);
        eprintln!("    {host} boots at {address}");
        cluster.set_address(host, address);
        cluster.start(host);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Absence {
    /// Only one host is suspended.
    Stall,
    Suspend,
    Shutdown,
}

/// The hosts leave and return one after another, and every replica must still have its anonymous volume.
pub(super) fn leave_and_return(cluster: &TestCluster, absence: Absence, rng: &mut Rng) {
    cluster.apply(
        "name: notes
services:
  notes:
    image: roster-hello
    init: true
    command: [sh, -c, 'test -e /data/first || echo $$ROSTER_NODE > /data/first; exec sleep inf']
    volumes: [/data]
    deploy: {replicas: 3}",
    );
    let read =
        || ["notes.1", "notes.2", "notes.3"].map(|replica| retry(cluster, &["exec", replica, "cat", "/data/first"]));
    let (before, singleton) = (read(), node(&list(cluster, &["ps", "site/singleton"])[0]));
    let mut hosts: Vec<&str> = cluster.lab.hosts.iter().map(|host| host.name.as_str()).collect();
    // The singleton's process on a suspended host would count next to its replacement, so that host is last.
    hosts.sort_by_cached_key(|host| (absence != Absence::Shutdown && *host == singleton, rng.roll(1000)));
    if absence == Absence::Stall {
        hosts.truncate(1);
    }
    for host in &hosts {
        if absence == Absence::Shutdown {
            cluster.stop(host)
        } else {
            cluster.suspend(host)
        }
        sleep_up_to(20, rng);
    }
    for host in hosts.iter().rev() {
        if absence == Absence::Shutdown {
            cluster.start(host)
        } else {
            cluster.resume(host)
        }
        sleep_up_to(5, rng);
    }
    assert_eq!(read(), before);
    retry(cluster, &["rm", "--volumes", "notes"]);
}
