//! New addresses, clock steps, suspends and long breaks. None of these functions waits for the cluster to recover.

use std::{net::Ipv4Addr, thread, time::Duration};

use roster_tests::{
    lab::{Host, Offset, cluster::TestCluster},
    rng::Rng,
};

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
