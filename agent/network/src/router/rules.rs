//! Generates the router's nftables rules, as text for `nft -f -`. Pure.
//!
//! There is one table per IP version in the router's namespace, where no other program has rules:
//!
//! - `guard`: drops packets with a spoofed source address. For IPv4 the kernel does that itself (`rp_filter`).
//! - `choose`: load-balances a service's virtual address across its containers, round robin or by client affinity, for
//!   all ports and protocols. A network's gateway is DNATed to the host; for the host itself it is the DNS server. As
//!   in Docker, the containers' default gateway is DNATed to the host too. `udp_flows` counts the UDP flows to
//!   addresses on networks; without any, a change of backends needs no scan of conntrack. With `x-balance`, TCP
//!   connections go to the [HTTP proxy](crate::http) instead, if `forward` would allow them and the address is served.
//! - `refuse`: immediately rejects traffic to a virtual address that has no backends. TCP gets a reset, because the kernel
//!   limits the rate of ICMP errors. A new connection to an address that has backends gets here only at the moment
//!   when the table is replaced. It is dropped, so that its client retransmits. A connection to an address without a
//!   container is reset too, but only on the client's host, which knows whether another backend can take it.
//! - `prohibit`: rejects what `forward` does not allow, again with a reset for TCP.
//! - `zones`: a client may connect to two hosts from the same port, and both may forward to the same container.
//!   Conntrack zones distinguish these connections by the host that they came through, and the second gets another
//!   port.
//! - `way_back`: replies on a connection that came through the tunnel return through the same host, because only that
//!   host knows the original destination. The mark comes from a map of the hosts' MAC addresses. It cannot be copied
//!   from the packet, because nft 1.0.8 changed the byte order of such a copy. A connection from a host that is not in
//!   the map yet is dropped, so that its client retransmits: without a mark it would hang.
//! - `forward`: containers reach each other if they share a network, and the outside unless all their networks are
//!   internal. From outside, only replies, published ports and the host itself are allowed. Traffic from the tunnel has
//!   passed these rules on the sending host. Busy connections are offered to the [fast path](super::fast_path).
//!   The kernel activates the intervals of a recreated set slightly later than the rules. A packet whose own network is
//!   not in `together` is therefore dropped instead of rejected.
//! - `input`: on the router itself, containers can reach the DNS server, and redirected connections the proxy.
//! - `postrouting`: outbound traffic is masqueraded to the router's address on the host's bridge, so that the host's
//!   firewall needs to know only that address. Hairpin traffic from a container to itself through a virtual address is
//!   masqueraded too, because the reply would otherwise bypass the router. All hosts have the same bridge address, so a
//!   host's own traffic into the tunnel is SNATed to its tunnel address.

mod edit;
mod family;
mod text;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use roster_model::{collect::CollectBTree, network::NetworkSettings, spec::RequestBalancing};

use self::family::Range;
pub(crate) use self::{
    edit::{Edit, apply},
    family::TABLE,
};
use super::GATEWAY;
use crate::{
    conntrack::Flow,
    directory::{RemoteHosts, Targets},
    dns,
    http::Redirects,
    ipv6,
    nft::nat,
    subnet::Subnet,
};

/// The host's address and subnet on the bridge that the router is attached to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Uplink {
    pub host: Ipv4Addr,
    pub subnet: Subnet,
}

/// The rules of both IP versions, as data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rules {
    v4: Table,
    /// `None`: no network has IPv6.
    v6: Option<Table>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Table {
    spelling: &'static family::IpFamily,
    host: IpAddr,
    /// The subnet between the host and the router.
    uplink: Range,
    /// Pairs of subnets that may communicate.
    together: BTreeSet<(Range, Range)>,
    internal: BTreeSet<Range>,
    /// The gateway addresses to which the host sends DNS queries. Empty for IPv6.
    gateways: BTreeSet<Ipv4Addr>,
    /// The backends of each virtual address.
    targets: BTreeMap<IpAddr, Target>,
    /// This host's tunnel address.
    own: Option<IpAddr>,
    /// The other hosts.
    hosts: BTreeSet<Ipv4Addr>,
    /// A change takes effect when an address's chain is next written.
    start_position: nat::StartPosition,
    /// `None`: nothing is redirected.
    proxy: Option<Proxy>,
}

/// The connections that are redirected to the HTTP proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Proxy {
    /// The router's own address, on which the proxy listens.
    address: IpAddr,
    virtual_addresses: BTreeMap<IpAddr, RequestBalancing>,
    /// The host forwards published ports to `address`.
    has_ports: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Target {
    containers: Vec<IpAddr>,
    /// Session affinity: a client always reaches the same container.
    affinity: bool,
    is_held: bool,
}

impl Target {
    fn has_chain(&self) -> bool {
        self.is_held || !self.containers.is_empty()
    }
}

impl Rules {
    /// The rules for a router without networks, which let no container traffic pass.
    pub(crate) fn none(uplink: Uplink) -> Self {
        Self { v4: Table::v4(uplink, &RemoteHosts::default()), v6: None }
    }

    /// `targets` are the services' virtual addresses with their backends.
    pub(crate) fn new<'a>(
        uplink: Uplink,
        networks: impl IntoIterator<Item = &'a NetworkSettings>,
        targets: &Targets,
        remote_hosts: &RemoteHosts,
    ) -> Self {
        let (mut v4, mut v6) = (Table::v4(uplink, remote_hosts), Table::v6(uplink, remote_hosts));
        let target = |containers: Vec<IpAddr>| Target { containers, affinity: false, is_held: false };
        for (address, behind) in targets {
            let containers = behind.containers.iter().copied().map(IpAddr::from).collect();
            v4.targets
                .insert((*address).into(), Target { containers, affinity: behind.affinity, is_held: behind.is_held });
        }
        for network in networks {
            v4.gateways.insert(network.gateway);
            for subnet in &network.subnets {
                v4.together.extend(network.subnets.iter().map(|other| (Range::Four(*subnet), Range::Four(*other))));
            }
            match network.internal {
                true => v4.internal.extend(network.subnets.iter().copied().map(Range::Four)),
                false => v4.targets.extend([network.gateway, GATEWAY].map(|to| (to.into(), target(vec![v4.host])))),
            }
            let Some(range) = network.ipv6 else { continue };
            v6.together.insert((Range::Six(range), Range::Six(range)));
            match network.internal {
                true => _ = v6.internal.insert(Range::Six(range)),
                false => _ = v6.targets.insert(range.of(network.gateway).into(), target(vec![v6.host])),
            }
            for (address, behind) in targets.iter().filter(|(address, _)| network.has(**address)) {
                let containers = behind.containers.iter().map(|container| range.of(*container).into()).collect();
                v6.targets.insert(
                    range.of(*address).into(),
                    Target { containers, affinity: behind.affinity, is_held: behind.is_held },
                );
            }
        }
        let has_ipv6 = !v6.together.is_empty();
        Self { v4, v6: has_ipv6.then_some(v6) }
    }

    /// Adds the redirects. `router` is the router's address on the host's bridge.
    pub(crate) fn redirecting(mut self, redirects: &Redirects, router: Ipv4Addr) -> Self {
        let proxy = |address: IpAddr| {
            let mut virtual_addresses = redirects.virtual_addresses.clone();
            virtual_addresses.retain(|other, _| other.is_ipv4() == address.is_ipv4());
            let has_ports = !redirects.ports.is_empty();
            (has_ports || !virtual_addresses.is_empty()).then_some(Proxy { address, virtual_addresses, has_ports })
        };
        self.v4.proxy = proxy(router.into());
        if let Some(v6) = &mut self.v6 {
            v6.proxy = proxy(ipv6::UPLINK.of(router).into());
        }
        self
    }

    /// A batch that replaces all existing rules. `has_ipv6`: an IPv6 table exists and must be replaced or deleted.
    pub(crate) fn full(&self, has_ipv6: bool) -> String {
        let v6 = match &self.v6 {
            Some(v6) => v6.full(),
            None if has_ipv6 => text::removal(&family::SIX),
            None => String::new(),
        };
        self.v4.full() + &v6
    }

    /// A batch that turns these rules into `next`.
    pub(crate) fn to(&self, next: &Self) -> String {
        let v6 = match (&self.v6, &next.v6) {
            (Some(table), Some(next)) => table.to(next),
            (None, Some(next)) => next.full(),
            (Some(_), None) => text::removal(&family::SIX),
            (None, None) => String::new(),
        };
        self.v4.to(&next.v4) + &v6
    }

    /// The incremental change to `next`, as data. `None`: only [`to`](Self::to) can express it.
    pub(crate) fn edits(&self, next: &Self) -> Option<Vec<Edit>> {
        let edits = |table: &Table, next: &Table| table.differs_by_elements(next).then(|| table.edits(next));
        let v6 = match (&self.v6, &next.v6) {
            (Some(table), Some(next)) => edits(table, next)?,
            (None, None) => Vec::new(),
            _ => return None,
        };
        Some(edits(&self.v4, &next.v4)?.into_iter().chain(v6).collect())
    }

    /// Whether `next` may make existing flows stale: a container has left its service, or a new virtual address may
    /// have had another owner before.
    pub(crate) fn makes_flows_stale(&self, next: &Self) -> bool {
        let stranded = |next: &Table, known: Option<&Table>| {
            next.targets.iter().any(|(address, target)| match known.and_then(|table| table.targets.get(address)) {
                Some(known) => known.containers.iter().any(|container| !target.containers.contains(container)),
                None => true,
            })
        };
        stranded(&next.v4, Some(&self.v4)) || next.v6.as_ref().is_some_and(|next| stranded(next, self.v6.as_ref()))
    }

    /// Whether a UDP flow is stale: its packets do not go where a new flow's would.
    pub(crate) fn is_stale_flow(&self, flow: &Flow) -> bool {
        let mut tables = [Some(&self.v4), self.v6.as_ref()].into_iter().flatten();
        flow.answers.0 != dns::ADDRESS
            && tables.any(|table| {
                table.targets.get(&flow.to.0).is_some_and(|target| !target.containers.contains(&flow.answers.0))
            })
    }
}

impl Table {
    fn v4(uplink: Uplink, remote_hosts: &RemoteHosts) -> Self {
        Self::of(
            &family::FOUR,
            uplink.host.into(),
            Range::Four(uplink.subnet),
            remote_hosts.own.map(IpAddr::from),
            remote_hosts,
        )
    }

    fn v6(uplink: Uplink, remote_hosts: &RemoteHosts) -> Self {
        let own = remote_hosts.own.map(|own| ipv6::HOSTS.of(own).into());
        Self::of(&family::SIX, ipv6::UPLINK.of(uplink.host).into(), Range::Six(ipv6::UPLINK), own, remote_hosts)
    }

    fn of(
        spelling: &'static family::IpFamily,
        host: IpAddr,
        uplink: Range,
        own: Option<IpAddr>,
        remote_hosts: &RemoteHosts,
    ) -> Self {
        let hosts = remote_hosts.hosts.keys().copied().collect_set();
        let (together, internal, targets) = (BTreeSet::new(), BTreeSet::new(), BTreeMap::new());
        let (gateways, start_position) = (BTreeSet::new(), nat::StartPosition::new(remote_hosts));
        Self { spelling, host, uplink, together, internal, gateways, targets, own, hosts, start_position, proxy: None }
    }
}

#[cfg(test)]
mod tests;
