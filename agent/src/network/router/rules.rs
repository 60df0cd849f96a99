//! The router's packet filter, as text for `nft -f -`. Pure.
//!
//! One table for each version of IP in the router's own namespace, where nobody else has rules:
//!
//! - `guard`: whoever sends is known by its address. For IPv4 the kernel checks that by itself (`rp_filter`).
//! - `choose`: what is sent to a service's virtual address goes to one of its containers, each in its turn, or always the
//!   same for one client, whatever the port or protocol. The gateway of a network stands for the host; to the host itself
//!   it is the DNS server. The containers' default gateway stands for the host too, as in Docker.
//! - `refuse`: a virtual address behind which nobody is refuses at once.
//! - `zones`: one client may ask two hosts from the same port, and both lead to the same container: their connections are
//!   told apart by the host that they came through, and the second gets another port.
//! - `way_back`: a connection that came through another host, by the tunnel, is answered through that host, which alone
//!   knows what the client had asked for. The mark comes from a map of the hosts' MAC addresses. It cannot be copied from
//!   the packet, because nft 1.0.8 changed the byte order of such a copy. A connection from a host that is not in the map
//!   yet is dropped, so that its client retransmits: without a mark it would hang.
//! - `forward`: containers reach each other where they share a network, and the world unless all their networks are
//!   internal. From outside come answers, published ports and the host itself. What comes by the tunnel has passed these
//!   rules on the host that sent it. Busy connections are offered to the [fast path](super::fast_path).
//! - `input`: of the router itself containers reach the name server.
//! - `postrouting`: what leaves gets the router's address on the host's bridge, so that the host's firewall needs to know
//!   no other; what a container sends to itself by a virtual address gets the router's too, for else the answer would not
//!   come back this way. Hosts have the same address on all their bridges: by the tunnel they go by the one among hosts.

mod edit;
mod text;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, Ipv4Addr},
};

use roster_model::{network::NetworkSettings, subnet6::Subnet6};

pub(in crate::network) use self::{
    edit::{Edit, apply},
    text::TABLE,
};
use super::GATEWAY;
use crate::network::{
    directory::{Beyond, Targets},
    flows::Flow,
    names, six,
    subnet::Subnet,
};

/// Where the router stands on the host's bridge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::network) struct Uplink {
    pub(in crate::network) host: Ipv4Addr,
    pub(in crate::network) subnet: Subnet,
}

/// What the rules of both versions of IP say, as data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::network) struct Rules {
    four: Table,
    /// `None`: no network has IPv6.
    six: Option<Table>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Range {
    Four(Subnet),
    Six(Subnet6),
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Table {
    spelling: &'static text::Spelling,
    host: IpAddr,
    /// What the host and the router are on.
    uplink: Range,
    /// Pairs whose addresses may speak to each other.
    together: BTreeSet<(Range, Range)>,
    internal: BTreeSet<Range>,
    /// Where the host asks for names. None of IPv6.
    gateways: BTreeSet<Ipv4Addr>,
    /// By virtual address, who is behind it.
    targets: BTreeMap<IpAddr, Target>,
    /// This host's address among the others.
    own: Option<IpAddr>,
    /// The other hosts.
    hosts: BTreeSet<Ipv4Addr>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Target {
    containers: Vec<IpAddr>,
    /// One client is always led to the same.
    affinity: bool,
}

impl Rules {
    /// Nothing passes.
    pub(in crate::network) fn none(uplink: Uplink) -> Self {
        Self { four: Table::four(uplink, &Beyond::default()), six: None }
    }

    /// `targets` are those of the services.
    pub(in crate::network) fn new<'a>(
        uplink: Uplink,
        networks: impl IntoIterator<Item = &'a NetworkSettings>,
        targets: &Targets,
        beyond: &Beyond,
    ) -> Self {
        let (mut four, mut six) = (Table::four(uplink, beyond), Table::six(uplink, beyond));
        let target = |containers: Vec<IpAddr>| Target { containers, affinity: false };
        for (address, behind) in targets {
            let containers = behind.containers.iter().copied().map(IpAddr::from).collect();
            four.targets.insert((*address).into(), Target { containers, affinity: behind.affinity });
        }
        for network in networks {
            four.gateways.insert(network.gateway);
            for subnet in &network.subnets {
                four.together.extend(network.subnets.iter().map(|other| (Range::Four(*subnet), Range::Four(*other))));
            }
            match network.internal {
                true => four.internal.extend(network.subnets.iter().copied().map(Range::Four)),
                false => four.targets.extend([network.gateway, GATEWAY].map(|to| (to.into(), target(vec![four.host])))),
            }
            let Some(range) = network.ipv6 else { continue };
            six.together.insert((Range::Six(range), Range::Six(range)));
            match network.internal {
                true => _ = six.internal.insert(Range::Six(range)),
                false => _ = six.targets.insert(range.of(network.gateway).into(), target(vec![six.host])),
            }
            for (address, behind) in targets.iter().filter(|(address, _)| network.has(**address)) {
                let containers = behind.containers.iter().map(|container| range.of(*container).into()).collect();
                six.targets.insert(range.of(*address).into(), Target { containers, affinity: behind.affinity });
            }
        }
        let has_six = !six.together.is_empty();
        Self { four, six: has_six.then_some(six) }
    }

    /// Everything, in the place of whatever there is: `has_six`, rules of IPv6 too.
    pub(in crate::network) fn full(&self, has_six: bool) -> String {
        let six = match &self.six {
            Some(six) => six.full(),
            None if has_six => text::removal(&text::SIX),
            None => String::new(),
        };
        self.four.full() + &six
    }

    /// What makes `next` of these, where only containers and hosts differ; all of it where more does.
    pub(in crate::network) fn to(&self, next: &Self) -> String {
        let six = match (&self.six, &next.six) {
            (Some(table), Some(next)) => table.to(next),
            (None, Some(next)) => next.full(),
            (Some(_), None) => text::removal(&text::SIX),
            (None, None) => String::new(),
        };
        self.four.to(&next.four) + &six
    }

    /// The same as data; `None`: more differs.
    pub(in crate::network) fn edits(&self, next: &Self) -> Option<Vec<Edit>> {
        let edits = |table: &Table, next: &Table| table.differs_by_elements(next).then(|| table.edits(next));
        let six = match (&self.six, &next.six) {
            (Some(table), Some(next)) => edits(table, next)?,
            (None, None) => Vec::new(),
            _ => return None,
        };
        Some(edits(&self.four, &next.four)?.into_iter().chain(six).collect())
    }

    /// Whether flows that followed these may go astray by `next`: a container has left its service, or an address is a
    /// service's now that may have been somebody else's.
    pub(in crate::network) fn strand(&self, next: &Self) -> bool {
        let stranded = |next: &Table, known: Option<&Table>| {
            next.targets.iter().any(|(address, target)| match known.and_then(|table| table.targets.get(address)) {
                Some(known) => known.containers.iter().any(|container| !target.containers.contains(container)),
                None => true,
            })
        };
        stranded(&next.four, Some(&self.four))
            || next.six.as_ref().is_some_and(|next| stranded(next, self.six.as_ref()))
    }

    /// Whether a UDP flow's packets go elsewhere than a new flow's would.
    pub(in crate::network) fn leads_astray(&self, flow: &Flow) -> bool {
        let mut tables = [Some(&self.four), self.six.as_ref()].into_iter().flatten();
        flow.answers.0 != names::ADDRESS
            && tables.any(|table| {
                table.targets.get(&flow.to.0).is_some_and(|target| !target.containers.contains(&flow.answers.0))
            })
    }
}

impl Table {
    fn four(uplink: Uplink, beyond: &Beyond) -> Self {
        Self::of(&text::FOUR, uplink.host.into(), Range::Four(uplink.subnet), beyond.own.map(IpAddr::from), beyond)
    }

    fn six(uplink: Uplink, beyond: &Beyond) -> Self {
        let own = beyond.own.map(|own| six::HOSTS.of(own).into());
        Self::of(&text::SIX, six::UPLINK.of(uplink.host).into(), Range::Six(six::UPLINK), own, beyond)
    }

    fn of(
        spelling: &'static text::Spelling,
        host: IpAddr,
        uplink: Range,
        own: Option<IpAddr>,
        beyond: &Beyond,
    ) -> Self {
        let hosts = beyond.hosts.keys().copied().collect();
        let (together, internal, targets) = (BTreeSet::new(), BTreeSet::new(), BTreeMap::new());
        Self { spelling, host, uplink, together, internal, gateways: BTreeSet::new(), targets, own, hosts }
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Four(subnet) => subnet.fmt(f),
            Self::Six(subnet) => subnet.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests;
