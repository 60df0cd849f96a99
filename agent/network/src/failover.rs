//! Moves clients away from unresponsive hosts and removed containers.
//!
//! Conntrack binds a connection to its backend at the first SYN, so a change of the rules helps only later connections.
//! Once its entry is deleted, a connection is load-balanced again: a retransmitted SYN reaches another replica, and any
//! other packet causes a reset. The fast path follows within 100 ms, when its cached entry expires.
//!
//! * An unresponsive host may come back, so only pending connections to it are deleted.
//! * After some seconds, the host has failed. Replicas that cannot be replaced keep their addresses, but their
//!   load-balanced connections are deleted if the service has other backends.
//! * All connections of an address are deleted when no container has it any more. If another container takes it over,
//!   on any host, they stay: that container's kernel resets the old ones.
//! * An end that only waits, such as a database that holds a client's locks, is made to send: see [`keepalive`].

mod keepalive;

use std::{collections::BTreeSet, convert::Infallible, io, net::Ipv4Addr, time::Duration};

use futures::{StreamExt, stream};
use roster_util::error::Chain;
use roster_util::task::blocking;
use tokio::time::sleep;
use tracing::{debug, warn};

use self::keepalive::Connection;
use crate::{
    Network, NetworkError, Publication, backends,
    conntrack::{self, Entry, Filter, Flow},
    netfilter::Netfilter,
    netns,
};

/// A host is unresponsive four to five intervals after it fails, well before a client retransmits its SYN after 1 s.
const PROBE_INTERVAL: Duration = Duration::from_millis(125);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long conntrack entries outlive their container, so that its last packets still arrive. Containers that stop
/// within this time also share one scan.
const GRACE_PERIOD: Duration = Duration::from_millis(500);
/// The seconds before each round of keepalive probes. A probe may be lost, and a container that takes over an address
/// resets its old connections only once it has started.
const KEEPALIVE_DELAYS: [u64; 8] = [0, 1, 2, 4, 8, 15, 15, 15];

impl Network {
    /// Probes other hosts, and updates load balancing when one stops or resumes responding. Also sends this host's
    /// withdrawals.
    pub async fn avoid_unresponsive_hosts(&self) -> Infallible {
        let (mut applied, mut reported) = (Some(BTreeSet::new()), None);
        loop {
            if applied.as_ref().is_some_and(BTreeSet::is_empty) {
                self.router.wait_for_peers().await;
            }
            // Not a tokio interval: after a stall, each probe must still get its full time.
            sleep(PROBE_INTERVAL).await;
            let round = async {
                let unresponsive = self.router.probe_peers().await?;
                if applied.take().as_ref() != Some(&unresponsive) {
                    self.update_backends().await?;
                }
                applied = Some(unresponsive);
                Ok::<_, NetworkError>(())
            };
            let error = round.await.err().map(|error| Chain(&error).to_string());
            if let Some(text) = &error {
                if reported != error {
                    warn!("cannot keep unresponsive hosts out of load balancing: {text}; trying again");
                }
                sleep(RETRY_DELAY).await;
            }
            reported = error;
        }
    }

    /// Publishes the ports without their unresponsive backends, and returns those.
    pub(crate) async fn publish_responsive(&self, ports: &[Publication]) -> Result<BTreeSet<Ipv4Addr>, NetworkError> {
        let (mut ports, removed) = backends::filter_ports(ports, &self.router.unresponsive_addresses().await);
        let redirects = self.router.redirects().await;
        if !redirects.ports.is_empty() {
            redirects.forward(ports.to_mut());
        }
        self.firewall.publish(&ports).await.map(|()| removed)
    }

    /// [`Self::publish_responsive`] for the last published ports.
    pub(crate) async fn publish_again(&self) -> Result<BTreeSet<Ipv4Addr>, NetworkError> {
        match &*self.ports.lock().await {
            Some(ports) => self.publish_responsive(ports).await,
            None => Ok(BTreeSet::new()),
        }
    }

    /// Changes the rules before it deletes pending connections, so that those cannot get the same backend again.
    pub(crate) async fn update_backends(&self) -> Result<(), NetworkError> {
        let mut removed = self.router.update_backends().await?;
        removed.extend(self.publish_again().await?);
        if removed.is_empty() {
            return Ok(());
        }
        let pending = self.scan(Filter::PendingTcp, removed, Flow::is_balanced_to).await?;
        delete(pending).await
    }

    /// Deletes the connections of containers as they are removed, or as their host fails.
    pub(crate) async fn delete_stale_connections(&self) -> Infallible {
        let batches = stream::repeat(()).then(|()| async {
            let released = self.router.take_released().await;
            sleep(GRACE_PERIOD).await;
            self.delete_connections(released).await
        });
        let probes = batches.for_each_concurrent(None, |survivors| async {
            if let Err(error) = async { self.trigger_keepalives(survivors?).await }.await {
                warn!("{}; connections of removed containers may hang until they time out", Chain(&error));
            }
        });
        probes.await;
        unreachable!("the stream of batches has no end")
    }

    async fn trigger_keepalives(&self, survivors: Survivors) -> Result<(), NetworkError> {
        if survivors.on_host.is_empty() && survivors.in_router.is_empty() {
            return Ok(());
        }
        for delay in KEEPALIVE_DELAYS {
            sleep(Duration::from_secs(delay)).await;
            let Some(router) = self.router.open_namespace().await? else { break };
            let Survivors { on_host, in_router } = survivors.clone();
            let send = move || {
                keepalive::trigger(&on_host)?;
                netns::within(&router, || keepalive::trigger(&in_router))?
            };
            blocking(send).await.map_err(NetworkError::Keepalive)?;
        }
        Ok(())
    }

    /// Deletes the connections of those addresses that no container has, or that are on a failed host.
    pub(crate) async fn delete_connections(&self, released: BTreeSet<Ipv4Addr>) -> Result<Survivors, NetworkError> {
        // The original destination does not count, because a released address may become a virtual IP.
        let involves = |flow: &Flow, addresses: &BTreeSet<Ipv4Addr>| {
            [flow.from, flow.answers].iter().any(|(address, _)| addresses.contains(&conntrack::v4(*address)))
        };
        let mut scans = self.scan(Filter::Tcp, released.clone(), involves).await?;
        let survivors = Survivors::find(&scans, &released);
        if scans.iter().any(|scan| !scan.entries.is_empty()) {
            // Checked after the scan, so that no entry can belong to an address's next container.
            let unassigned = self.router.unassigned(released).await?;
            let mut failed = self.router.failed_addresses().await;
            let (unresponsive, ports) = (self.router.unresponsive_addresses().await, self.ports.lock().await);
            let (ports, _) = backends::filter_ports(ports.as_deref().unwrap_or_default(), &unresponsive);
            for (backend, _) in ports.iter().flat_map(|port| &port.backends) {
                failed.remove(backend);
            }
            for scan in &mut scans {
                scan.entries.retain(|entry| involves(&entry.flow, &unassigned) || entry.flow.is_balanced_to(&failed));
            }
        }
        delete(scans).await?;
        Ok(survivors)
    }

    /// Finds the host's entries that published ports have sent to these addresses, and the router's that `in_router`
    /// selects, in this order.
    async fn scan(
        &self,
        filter: Filter,
        addresses: BTreeSet<Ipv4Addr>,
        in_router: fn(&Flow, &BTreeSet<Ipv4Addr>) -> bool,
    ) -> Result<Vec<Scan>, NetworkError> {
        let Some((router, has_ipv6)) = self.router.open_conntrack().await? else { return Ok(Vec::new()) };
        let scans = blocking(move || {
            let host = Netfilter::open()?;
            let on_host = conntrack::scan(&host, filter, has_ipv6, |flow| flow.is_balanced_to(&addresses))?;
            let entries = conntrack::scan(&router, filter, has_ipv6, |flow| in_router(flow, &addresses))?;
            Ok(vec![Scan { socket: host, entries: on_host }, Scan { socket: router, entries }])
        });
        scans.await.map_err(NetworkError::Conntrack)
    }
}

/// The entries found in one network namespace.
struct Scan {
    socket: Netfilter,
    entries: Vec<Entry>,
}

/// The open connections of released addresses, by the network namespace that knows their surviving end's view.
#[derive(Clone, Debug, Default)]
pub(crate) struct Survivors {
    on_host: Vec<Connection>,
    in_router: Vec<Connection>,
}

impl Survivors {
    fn find(scans: &[Scan], released: &BTreeSet<Ipv4Addr>) -> Self {
        let [host, router] = scans else { return Self::default() };
        let open = |scan: &Scan| -> Vec<Flow> {
            scan.entries.iter().filter(|entry| entry.is_open).map(|entry| entry.flow).collect()
        };
        let connection = |flow: &Flow| {
            let is_released = |(address, _)| released.contains(&conntrack::v4(address));
            match (is_released(flow.from), is_released(flow.answers)) {
                (false, true) => Some(Connection { survivor: flow.from.into(), peer: flow.to.into() }),
                (true, false) => Some(Connection { survivor: flow.answers.into(), peer: flow.answered.into() }),
                _ => None,
            }
        };
        let (on_host, mut in_router) = (open(host), open(router));
        // The router sees the connections of published ports too, but not the addresses that their clients use.
        let published: BTreeSet<_> = on_host.iter().map(|flow| (flow.answered, flow.answers)).collect();
        in_router.retain(|flow| !published.contains(&(flow.from, flow.to)));
        Self {
            on_host: on_host.iter().filter_map(connection).collect(),
            in_router: in_router.iter().filter_map(connection).collect(),
        }
    }
}

async fn delete(scans: Vec<Scan>) -> Result<(), NetworkError> {
    let delete =
        move || scans.iter().map(|scan| conntrack::delete(&scan.socket, &scan.entries)).sum::<io::Result<usize>>();
    let count = blocking(delete).await.map_err(NetworkError::Conntrack)?;
    debug!(count, "deleted stale TCP conntrack entries");
    Ok(())
}
