//! IP address allocation for containers: the next free address, round robin.
//!
//! [`Pool`] is pure and only holds reservations; the existing interfaces are the source of truth. The pool is refreshed from
//! them when it is opened, and again before it reports exhaustion. Round robin delays the reuse of a released address
//! as long as possible, so that a peer's stale connection does not reach a new container.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use parking_lot::{Mutex, MutexGuard};
use roster_model::collect::CollectBTree;

use super::{
    conntrack::{self, Flow},
    delete_flows, ipv6_addresses,
    netfilter::Netfilter,
    subnet::Subnet,
};

#[derive(Debug)]
pub(super) struct Pool {
    subnet: Subnet,
    taken: BTreeMap<Ipv4Addr, Since>,
    /// Where the search begins.
    next: Ipv4Addr,
    reading: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Since {
    /// The address's interface existed during this scan of the interfaces, or was created after the scan began.
    Reading(u64),
    /// The address's interface is being created.
    Pending,
}

impl Pool {
    pub(super) fn new(subnet: Subnet) -> Self {
        Self { subnet, taken: BTreeMap::new(), next: subnet.first(), reading: 0 }
    }

    /// Reserves the next free address until [`settle`](Self::settle) or [`release`](Self::release).
    pub(super) fn take(&mut self) -> Option<Ipv4Addr> {
        if self.taken.len() >= self.subnet.capacity() {
            return None;
        }
        while self.taken.contains_key(&self.next) {
            self.next = self.after(self.next);
        }
        let address = self.next;
        self.taken.insert(address, Since::Pending);
        self.next = self.after(address);
        Some(address)
    }

    /// Records that the address is now assigned to an interface.
    pub(super) fn settle(&mut self, address: Ipv4Addr) {
        if self.is_usable(address) {
            self.taken.insert(address, Since::Reading(self.reading));
        }
    }

    pub(super) fn release(&mut self, address: Ipv4Addr) {
        self.taken.remove(&address);
    }

    pub(super) fn in_use(&self) -> BTreeSet<Ipv4Addr> {
        self.taken.keys().copied().collect_set()
    }

    pub(super) fn used(&self) -> usize {
        self.taken.len()
    }

    /// Call this before scanning the interfaces. Addresses settled from now on survive [`observe`](Self::observe).
    pub(super) fn begin_reading(&mut self) -> u64 {
        self.reading += 1;
        self.reading
    }

    /// Replaces all addresses settled before the scan `reading` began with those that the scan found.
    pub(super) fn observe(&mut self, reading: u64, found: impl IntoIterator<Item = Ipv4Addr>) {
        self.taken.retain(|_, since| *since >= Since::Reading(reading));
        for address in found {
            if self.is_usable(address) {
                self.taken.entry(address).or_insert(Since::Reading(reading));
            }
        }
    }

    /// Resumes allocation after the highest address in use, which is most likely where the previous agent's pool stood.
    pub(super) fn begin_after_highest(&mut self) {
        if let Some((&highest, _)) = self.taken.last_key_value() {
            self.next = self.after(highest);
        }
    }

    fn is_usable(&self, address: Ipv4Addr) -> bool {
        (self.subnet.first()..=self.subnet.last()).contains(&address)
    }

    fn after(&self, address: Ipv4Addr) -> Ipv4Addr {
        if address >= self.subnet.last() { self.subnet.first() } else { Ipv4Addr::from(u32::from(address) + 1) }
    }
}

/// The [`Pool`] as concurrent tasks use it, with the cleanup of addresses that are reused.
#[derive(Debug)]
pub(super) struct Ipam {
    pool: Mutex<Pool>,
    /// Released addresses that may still appear in conntrack entries of earlier containers.
    returned: Mutex<BTreeSet<Ipv4Addr>>,
    deleting_flows: tokio::sync::Mutex<()>,
}

impl Ipam {
    pub(super) fn new(subnet: Subnet) -> Self {
        Self { pool: Mutex::new(Pool::new(subnet)), returned: Mutex::default(), deleting_flows: Default::default() }
    }

    pub(super) fn pool(&self) -> MutexGuard<'_, Pool> {
        self.pool.lock()
    }

    /// Releases an address that a container has used.
    pub(super) fn release_used(&self, address: Ipv4Addr) {
        self.returned.lock().insert(address);
        self.pool().release(address);
    }

    /// Returns an address that was taken from the pool, once it is safe to use. Releases it if the caller is cancelled.
    pub(super) async fn prepare_for_reuse(&self, address: Ipv4Addr) -> Ipv4Addr {
        let reserved = Reserved { ipam: self, address };
        self.delete_flows_of(address).await;
        reserved.keep()
    }

    /// Deletes the conntrack entries of a reused address, so that the new container gets no packets meant for the old
    /// one. This scans the whole table, so it is done for all released addresses when the first is reused: once per
    /// cycle through the subnet.
    async fn delete_flows_of(&self, address: Ipv4Addr) {
        let _turn = self.deleting_flows.lock().await;
        let returned = {
            let mut returned = self.returned.lock();
            if !returned.contains(&address) {
                return;
            }
            std::mem::take(&mut *returned)
        };
        let is_returned = move |flow: &Flow| flow.touches(|address| returned.contains(&address));
        delete_flows(move || conntrack::end(&Netfilter::open()?, ipv6_addresses::has_ipv6(), is_returned)).await;
    }
}

/// An address reservation that is released on drop, for example when the caller is cancelled.
struct Reserved<'n> {
    ipam: &'n Ipam,
    address: Ipv4Addr,
}

impl Reserved<'_> {
    fn keep(self) -> Ipv4Addr {
        let address = self.address;
        std::mem::forget(self);
        address
    }
}

impl Drop for Reserved<'_> {
    fn drop(&mut self) {
        self.ipam.pool().release(self.address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(subnet: &str) -> Pool {
        Pool::new(subnet.parse().unwrap())
    }

    fn ip(last: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 0, last)
    }

    #[test]
    fn an_address_given_back_is_the_last_to_be_used_again() {
        let mut pool = pool("10.0.0.0/29");
        assert_eq!(pool.take(), Some(ip(2)));
        pool.release(ip(2));
        let rest: Vec<_> = std::iter::from_fn(|| pool.take()).collect();
        assert_eq!(rest, [ip(3), ip(4), ip(5), ip(6), ip(2)]);
        assert_eq!(pool.used(), 5);
        pool.release(ip(5));
        assert_eq!(pool.take(), Some(ip(5)));
    }

    #[test]
    fn a_scan_frees_vanished_addresses_and_keeps_concurrent_ones() {
        let mut pool = pool("10.0.0.0/29");
        let (gone, stays) = (pool.take().unwrap(), pool.take().unwrap());
        pool.settle(gone);
        pool.settle(stays);
        let pending = pool.take().unwrap();
        let reading = pool.begin_reading();
        let meanwhile = pool.take().unwrap();
        pool.settle(meanwhile);
        pool.observe(reading, [stays, Ipv4Addr::new(192, 0, 2, 1)]);
        assert_eq!(pool.taken.keys().copied().collect::<Vec<_>>(), [stays, pending, meanwhile]);
    }

    #[test]
    fn an_adopted_pool_resumes_after_the_highest_address() {
        let mut pool = pool("10.0.0.0/29");
        let reading = pool.begin_reading();
        pool.observe(reading, [ip(3), ip(6)]);
        pool.begin_after_highest();
        assert_eq!(pool.take(), Some(ip(2)));
        assert_eq!(pool.take(), Some(ip(4)));
    }
}
