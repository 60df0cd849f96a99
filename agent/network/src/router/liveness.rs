//! Decides which hosts to probe, and which are unresponsive. Pure.
//!
//! Probing starts with a new connection to a host, so an idle cluster sends no probes. Silence is counted in rounds
//! instead of time, so a stall of this host counts as one round at most. Any reply ends it, however late, so a slow link
//! is responsive from its first reply on.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter::repeat_n,
    net::Ipv4Addr,
};

use roster_model::collect::CollectBTree;

/// Rounds without a reply after which a host is unresponsive.
const UNRESPONSIVE: usize = 4;
/// Rounds without a reply after which all other peers are probed too. Hosts often fail together, and a pending
/// connection should not move from one failed host to the next.
const SUSPECT: usize = 2;
/// Rounds without a reply after which a host has failed, if the controllers do not expect a reply either.
const FAILED_IF_DOWN: usize = 16;
/// The same for any other host, because there may be no leader to mark it Down.
const FAILED: usize = 40;
/// Rounds for which a withdrawal holds. A host that shuts down is unresponsive before its last one expires.
const WITHDRAWN: usize = 2 * UNRESPONSIVE;

#[derive(Debug, Default)]
pub(super) struct Liveness {
    /// The hosts with containers that this host routes to.
    peers: BTreeSet<Ipv4Addr>,
    /// The peers that the controllers do not expect to respond.
    down: BTreeSet<Ipv4Addr>,
    /// The peers that had failed as of the last round.
    failed: BTreeSet<Ipv4Addr>,
    /// The peers with an unanswered probe, each with the number of rounds that it has missed.
    missed: BTreeMap<Ipv4Addr, usize>,
    /// The containers that their hosts have withdrawn, each with the number of rounds since.
    withdrawn: BTreeMap<Ipv4Addr, usize>,
}

impl Liveness {
    pub(super) fn set_peers(&mut self, peers: BTreeSet<Ipv4Addr>, down: BTreeSet<Ipv4Addr>) {
        self.missed.retain(|host, _| peers.contains(host));
        // A Down node gets no new connections that would start its probes.
        for host in down.difference(&self.down) {
            self.missed.entry(*host).or_default();
        }
        (self.peers, self.down) = (peers, down);
    }

    pub(super) fn failed(&self) -> &BTreeSet<Ipv4Addr> {
        &self.failed
    }

    pub(super) fn unresponsive(&self) -> BTreeSet<Ipv4Addr> {
        self.missed.iter().filter(|(_, missed)| **missed >= UNRESPONSIVE).map(|(host, _)| *host).collect_set()
    }

    pub(super) fn withdrawn(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.withdrawn.keys().copied()
    }

    /// Called once per round, with the withdrawals that have arrived in it.
    pub(super) fn renew_withdrawals(&mut self, containers: impl Iterator<Item = Ipv4Addr>) {
        self.withdrawn.values_mut().for_each(|age| *age += 1);
        self.withdrawn.extend(containers.map(|container| (container, 0)));
        self.withdrawn.retain(|_, age| *age < WITHDRAWN);
    }

    /// Returns the destination of each probe to send. `contacted`: the hosts that have recently got new connections.
    pub(super) fn next_round(&mut self, replied: &BTreeSet<Ipv4Addr>, contacted: &BTreeSet<Ipv4Addr>) -> Vec<Ipv4Addr> {
        self.missed.retain(|host, _| !replied.contains(host));
        self.missed.values_mut().for_each(|missed| *missed = FAILED.min(*missed + 1));
        let limit = |host| if self.down.contains(host) { FAILED_IF_DOWN } else { FAILED };
        self.failed =
            self.missed.iter().filter(|(host, missed)| **missed >= limit(*host)).map(|(host, _)| *host).collect_set();
        let has_suspect = self.missed.values().any(|missed| *missed == SUSPECT);
        for host in self.peers.intersection(if has_suspect { &self.peers } else { contacted }) {
            self.missed.entry(*host).or_default();
        }
        // More probes after each missed round, so that packet loss is rarely mistaken for a failure.
        let count = |missed| if missed >= UNRESPONSIVE { 1 } else { missed + 1 };
        self.missed.iter().flat_map(|(host, missed)| repeat_n(*host, count(*missed))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(numbers: impl IntoIterator<Item = u8>) -> BTreeSet<Ipv4Addr> {
        numbers.into_iter().map(|number| Ipv4Addr::new(192, 0, 2, number)).collect()
    }

    fn cluster(size: u8) -> Liveness {
        Liveness { peers: hosts(1..=size), ..Liveness::default() }
    }

    #[test]
    fn only_hosts_that_get_connections_are_probed() {
        let mut liveness = cluster(250);
        assert!(liveness.next_round(&hosts([]), &hosts([])).is_empty());
        assert_eq!(liveness.next_round(&hosts([]), &hosts([7, 251])), Vec::from_iter(hosts([7])));
        assert!(liveness.next_round(&hosts([7]), &hosts([])).is_empty());
    }

    #[test]
    fn a_host_is_unresponsive_from_ten_lost_probes_until_its_next_reply() {
        let mut liveness = cluster(1);
        let probes: usize = (0..UNRESPONSIVE).map(|_| liveness.next_round(&hosts([]), &hosts([1])).len()).sum();
        assert_eq!((probes, liveness.unresponsive()), (10, hosts([])));
        for _ in 0..3 {
            assert_eq!(liveness.next_round(&hosts([]), &hosts([])).len(), 1);
            assert_eq!(liveness.unresponsive(), hosts([1]));
        }
        liveness.next_round(&hosts([1]), &hosts([]));
        assert_eq!(liveness.unresponsive(), hosts([]));
    }

    #[test]
    fn an_unresponsive_host_has_failed_sooner_if_it_is_down() {
        let mut liveness = cluster(3);
        liveness.set_peers(hosts(1..=3), hosts([1, 2]));
        for _ in 0..2 * FAILED_IF_DOWN {
            liveness.next_round(&hosts([1]), &hosts([]));
        }
        assert_eq!((liveness.unresponsive(), liveness.failed()), (hosts([2, 3]), &hosts([2])));
        for _ in 0..FAILED {
            liveness.next_round(&hosts([1]), &hosts([]));
        }
        assert_eq!(liveness.failed(), &hosts([2, 3]));
    }

    #[test]
    fn one_connection_reveals_all_hosts_that_failed_together() {
        let mut liveness = cluster(3);
        for _ in 0..=SUSPECT + UNRESPONSIVE {
            liveness.next_round(&hosts([3]), &hosts([1]));
        }
        assert_eq!(liveness.unresponsive(), hosts([1, 2]));
        liveness.set_peers(hosts([3]), hosts([]));
        assert!(liveness.next_round(&hosts([3]), &hosts([1])).is_empty(), "hosts without containers are not probed");
    }
}
