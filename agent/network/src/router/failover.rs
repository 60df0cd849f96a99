//! The router's part of [`crate::failover`]: which hosts are unresponsive, and which addresses were released.
//!
//! | term | meaning |
//! |---|---|
//! | *peer* | another host with containers to which this host has routes |
//! | *round* | one call of `probe_peers`, which reads the replies to earlier probes and sends the next |
//! | *unresponsive* | a peer has not replied for a few rounds, so new connections prefer other replicas |
//! | *failed* | a peer has not replied for many rounds, so its established connections may be ended too |
//! | *released* | an address whose container is gone or replaced, or on a failed host. Its connections are checked |
//! | *withdrawn*, *announced* | a container that does not serve, or does, according to its own host |
//!
//! Normally the leader tells each host which containers serve. While there is no leader, the hosts send each other
//! withdrawals and announcements instead, on the socket of the probes.

use std::{collections::BTreeSet, fs::File, io, net::Ipv4Addr};

use roster_model::collect::CollectBTree;
use tokio::sync::watch;
use tracing::{info, warn};

use super::{OpenRouter, Router, Routing, arp::Received, failover_rules};
use crate::{
    NetworkError, backends,
    directory::{Announcements, RemoteHosts},
    netfilter::Netfilter,
    netns,
};

/// Announcements do not expire, so they are repeated only in one of this many rounds of probes.
const ANNOUNCEMENT_ROUNDS: usize = 4;

impl Router {
    /// Records how the directory's remote containers differ from the `previous` ones.
    pub(super) fn track_remote_containers(&self, routing: &mut Routing, previous: &RemoteHosts) {
        let routes = &routing.directory.remote_hosts.container_routes;
        let tasks = &routing.directory.remote_hosts.tasks;
        let is_released =
            |address: &Ipv4Addr| !routes.contains_key(address) || tasks.get(address) != previous.tasks.get(address);
        self.release(previous.container_routes.keys().copied().filter(is_released));
        let peers = routes.values().copied().collect_set();
        let down = routing
            .directory
            .remote_hosts
            .hosts
            .iter()
            .filter(|(address, host)| host.silent && peers.contains(address));
        let down = down.map(|(address, _)| *address).collect_set();
        routing.liveness.set_peers(peers, down);
        // There is a leader, whose information replaces what the hosts have announced.
        if routing.directory.remote_hosts.announced.is_none() {
            self.announcements.send_if_modified(|known| !std::mem::take(known).is_empty());
        }
        if routing.needs_probes() {
            self.has_peers.notify_one();
        }
    }

    /// Waits until this host has routes to containers on other hosts, or has to tell them about its own.
    pub(crate) async fn wait_for_peers(&self) {
        while !self.routing.lock().await.needs_probes() {
            self.has_peers.notified().await;
        }
    }

    /// Reads the replies to earlier probes and sends the next ones. Returns the containers to avoid.
    pub(crate) async fn probe_peers(&self) -> Result<BTreeSet<Ipv4Addr>, NetworkError> {
        let mut routing = self.routing.lock().await;
        let (before, failed_before) = (routing.liveness.unresponsive(), routing.liveness.failed().clone());
        routing.exchange_probes(&self.announcements).map_err(NetworkError::Probe)?;
        self.release(routing.addresses_on(&(routing.liveness.failed() - &failed_before)).into_iter());
        if *routing.liveness.failed() != failed_before {
            self.update_table(&mut routing).await;
        }
        let after = routing.liveness.unresponsive();
        for address in before.symmetric_difference(&after) {
            let Some(node) = routing.directory.remote_hosts.hosts.get(address).map(|host| &host.node) else { continue };
            match after.contains(address) {
                true => warn!("{node} ({address}) does not respond; new connections prefer replicas on other hosts"),
                false => info!("{node} ({address}) responds again"),
            }
        }
        Ok(routing.unresponsive_addresses())
    }

    pub(crate) async fn unresponsive_addresses(&self) -> BTreeSet<Ipv4Addr> {
        self.routing.lock().await.unresponsive_addresses()
    }

    /// Updates virtual IPs and DNS records. Returns the unresponsive backends that they omit.
    pub(crate) async fn update_backends(&self) -> Result<BTreeSet<Ipv4Addr>, NetworkError> {
        let mut routing = self.routing.lock().await;
        if routing.router.is_some() {
            // Subnet conflicts have already been reported.
            self.reconcile(&mut routing).await?;
        }
        Ok(backends::replaceable(&routing.directory, &routing.unresponsive_addresses()))
    }

    /// Queues the addresses for `take_released`.
    pub(super) fn release(&self, addresses: impl Iterator<Item = Ipv4Addr>) {
        self.released.send_if_modified(|released| {
            released.extend(addresses);
            !released.is_empty()
        });
    }

    /// Waits for containers to be removed or their host to fail, and returns their addresses.
    pub(crate) async fn take_released(&self) -> BTreeSet<Ipv4Addr> {
        self.released.subscribe().wait_for(|released| !released.is_empty()).await.expect("the router owns the sender");
        self.released.send_replace(BTreeSet::new())
    }

    /// Those of the addresses that no container has, on any host.
    pub(crate) async fn unassigned(
        &self,
        mut addresses: BTreeSet<Ipv4Addr>,
    ) -> Result<BTreeSet<Ipv4Addr>, NetworkError> {
        let local = self
            .names()
            .clients()
            .map_err(NetworkError::file("read DNS settings from", self.config.router_directory()))?;
        let local = local.into_values().flat_map(|client| client.addresses).collect_set();
        let routing = self.routing.lock().await;
        addresses.retain(|address| {
            !local.contains(address) && !routing.directory.remote_hosts.container_routes.contains_key(address)
        });
        Ok(addresses)
    }

    /// The addresses on failed hosts, except those that a virtual IP still uses for lack of other backends.
    pub(crate) async fn failed_addresses(&self) -> BTreeSet<Ipv4Addr> {
        let routing = self.routing.lock().await;
        let directory = backends::filter_directory(&routing.directory, &routing.unresponsive_addresses());
        let backends = directory.targets().into_values().flat_map(|target| target.containers).collect_set();
        &routing.addresses_on(routing.liveness.failed()) - &backends
    }

    pub(crate) async fn open_namespace(&self) -> Result<Option<File>, NetworkError> {
        let routing = self.routing.lock().await;
        routing.router.as_ref().map(|router| router.netns.file.try_clone()).transpose().map_err(NetworkError::Socket)
    }

    /// A separate socket in the router, so that a long scan needs no lock, and whether the router has IPv6.
    pub(crate) async fn open_conntrack(&self) -> Result<Option<(Netfilter, bool)>, NetworkError> {
        let routing = self.routing.lock().await;
        let Some(router) = &routing.router else { return Ok(None) };
        let socket = netns::within(&router.netns.file, Netfilter::open).flatten().map_err(NetworkError::Socket)?;
        Ok(Some((socket, router.v6.is_some())))
    }
}

impl Routing {
    /// The addresses of the containers that are withdrawn, or on unresponsive hosts.
    pub(super) fn unresponsive_addresses(&self) -> BTreeSet<Ipv4Addr> {
        let mut addresses = self.addresses_on(&self.liveness.unresponsive());
        // A withdrawn address counts only while it belongs to another host. A local container may have got it since.
        addresses.extend(
            self.liveness
                .withdrawn()
                .filter(|address| self.directory.remote_hosts.container_routes.contains_key(address)),
        );
        addresses
    }

    fn needs_probes(&self) -> bool {
        let RemoteHosts { container_routes, withdrawn, announced, .. } = &self.directory.remote_hosts;
        !container_routes.is_empty()
            || !withdrawn.is_empty()
            || announced.as_ref().is_some_and(|announced| !announced.is_empty())
    }

    pub(super) fn addresses_on(&self, hosts: &BTreeSet<Ipv4Addr>) -> BTreeSet<Ipv4Addr> {
        if hosts.is_empty() {
            return BTreeSet::new();
        }
        let routes = self.directory.remote_hosts.container_routes.iter();
        routes.filter(|(_, host)| hosts.contains(host)).map(|(address, _)| *address).collect_set()
    }

    /// Runs one round: sends this host's withdrawals and announcements, reads those of the others and their replies,
    /// and sends the next probes.
    fn exchange_probes(&mut self, known_announcements: &watch::Sender<Announcements>) -> io::Result<()> {
        let Some(OpenRouter { netns, netfilter, v6, tunnel: Some(tunnel), .. }) = &mut self.router else {
            return Ok(());
        };
        let mut contacted = failover_rules::contacted_hosts(netfilter, v6.is_some())?;
        contacted.extend(&self.proxy.hosts);
        let socket = tunnel.arp(&netns.file)?;
        let RemoteHosts { hosts, container_routes: routes, withdrawn, announced, .. } = &self.directory.remote_hosts;
        hosts.keys().try_for_each(|host| socket.withdraw(*host, withdrawn))?;
        let Received { replies, mut withdrawals, announcements } = socket.receive()?;
        if let Some(announced) = announced {
            self.probe_rounds = self.probe_rounds.wrapping_add(1);
            if self.probe_rounds.is_multiple_of(ANNOUNCEMENT_ROUNDS) {
                hosts.keys().try_for_each(|host| socket.announce(*host, announced))?;
            }
            known_announcements.send_if_modified(|known| {
                let mut next = &*known | &announcements;
                next.retain(|entry| !withdrawals.contains(entry));
                std::mem::replace(known, next) != *known
            });
        }
        withdrawals.retain(|(host, container)| routes.get(container) == Some(host));
        // A host that withdraws containers is probed, because it may be shutting down. Its withdrawals then stop and
        // expire, and it must count as unresponsive by that time.
        contacted.extend(withdrawals.iter().map(|(host, _)| host));
        self.liveness.renew_withdrawals(withdrawals.into_iter().map(|(_, container)| container));
        self.liveness.next_round(&replies, &contacted).into_iter().try_for_each(|host| socket.probe(host))
    }
}
