//! Reads the kernel's routes, neighbours and FDB entries for the hosts and containers behind the tunnel.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use netlink_packet_route::{
    AddressFamily,
    neighbour::{NeighbourAddress, NeighbourAttribute},
    route::{RouteAddress, RouteAttribute, RouteFlags, RouteMessage},
    rule::RuleAttribute,
};
use rtnetlink::Error;

use super::{
    Netlink,
    tunnel::{MARKED, UNMARKED, families},
};
use crate::{
    ifname,
    ipv6_addresses::{self, INSIDE},
};

#[derive(Debug, Default)]
pub(crate) struct TunnelEntries {
    /// Hosts that have every entry that [`Netlink::add_host`] creates.
    pub hosts: BTreeSet<Ipv4Addr>,
    /// Hosts that have only some of those entries.
    pub broken: BTreeSet<Ipv4Addr>,
    /// Maps a container's address to its next hop.
    pub container_routes: BTreeMap<IpAddr, IpAddr>,
}

impl Netlink {
    pub(crate) async fn behind(&self, tunnel: u32, has_ipv6: bool) -> Result<TunnelEntries, Error> {
        let (container_routes, return_routes) = self.routes_by(tunnel).await?;
        let (neighbours, forwarded) = self.neighbours_on(tunnel).await?;
        let marks = self.marks().await?;
        let is_next_hop = |address: IpAddr| neighbours.contains(&address) && return_routes.contains(&address);
        let is_whole = |host: &Ipv4Addr| {
            is_next_hop((*host).into())
                && (!has_ipv6 || is_next_hop(ipv6_addresses::next_hop(*host).into()))
                && forwarded.contains(&ifname::tunnel_mac(*host)[..])
                && marks.iter().all(|marks| marks.contains(&ifname::mark(*host)) && marks.contains(&0))
        };
        let hosts = neighbours.union(&return_routes).filter_map(|address| match address {
            IpAddr::V4(host) => Some(*host),
            IpAddr::V6(_) => None,
        });
        let (hosts, broken) = hosts.partition(is_whole);
        Ok(TunnelEntries { hosts, broken, container_routes })
    }

    /// The destinations of the IPv6 routes through a device, including the device's own addresses.
    pub(crate) async fn destinations_by(&self, device: u32) -> Result<BTreeSet<Ipv6Addr>, Error> {
        let mut destinations = BTreeSet::new();
        for route in self.dump_routes(AddressFamily::Inet6).await? {
            let own = route.attributes.iter().filter(|_| is_by(&route, device));
            destinations.extend(own.filter_map(|attribute| match attribute {
                RouteAttribute::Destination(RouteAddress::Inet6(address)) => Some(*address),
                _ => None,
            }));
        }
        Ok(destinations)
    }

    /// The routes to containers through the tunnel, and the next hops of the default routes through it.
    async fn routes_by(&self, tunnel: u32) -> Result<(BTreeMap<IpAddr, IpAddr>, BTreeSet<IpAddr>), Error> {
        let address = |address: &RouteAddress| match address {
            RouteAddress::Inet(address) => Some(IpAddr::from(*address)),
            RouteAddress::Inet6(address) => Some(IpAddr::from(*address)),
            _ => None,
        };
        let (mut container_routes, mut return_routes) = (BTreeMap::new(), BTreeSet::new());
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            for route in self.dump_routes(family).await? {
                if !is_by(&route, tunnel) {
                    continue;
                }
                let (mut container, mut next) = (None, None);
                for attribute in &route.attributes {
                    match attribute {
                        RouteAttribute::Destination(to) => container = address(to),
                        RouteAttribute::Gateway(by) => next = address(by),
                        _ => {}
                    }
                }
                match container {
                    Some(_) => container_routes.extend(container.zip(next)),
                    None => return_routes.extend(next),
                }
            }
        }
        Ok((container_routes, return_routes))
    }

    /// The IP addresses of the tunnel's neighbours, and the MAC addresses in its FDB.
    async fn neighbours_on(&self, tunnel: u32) -> Result<(BTreeSet<IpAddr>, BTreeSet<Vec<u8>>), Error> {
        let (mut neighbours, mut forwarded) = (BTreeSet::new(), BTreeSet::new());
        for family in [AddressFamily::Unspec, AddressFamily::Bridge] {
            let all = self.dump(|handle| handle.neighbour().dump().match_family(family).execute()).await?;
            let own = all.into_iter().filter(|neighbour| neighbour.header.ifindex == tunnel);
            for attribute in own.flat_map(|neighbour| neighbour.attributes) {
                match (family == AddressFamily::Bridge, attribute) {
                    (true, NeighbourAttribute::LinkLayerAddress(mac)) => forwarded.insert(mac),
                    (false, NeighbourAttribute::Destination(NeighbourAddress::Inet(ip))) => {
                        neighbours.insert(ip.into())
                    }
                    (false, NeighbourAttribute::Destination(NeighbourAddress::Inet6(ip))) => {
                        neighbours.insert(ip.into())
                    }
                    _ => continue,
                };
            }
        }
        Ok((neighbours, forwarded))
    }

    /// For each IP version, the marks that have a routing rule. 0 stands for all rules that [`Netlink::spare_unmarked`]
    /// creates.
    async fn marks(&self) -> Result<Vec<BTreeSet<u32>>, Error> {
        let mut all = Vec::new();
        for family in families() {
            let mut marks = BTreeSet::new();
            let mut spares_encrypted = family == AddressFamily::Inet;
            for rule in self.dump_rules(family).await? {
                let is_at = |priority| rule.attributes.contains(&RuleAttribute::Priority(priority));
                spares_encrypted |= is_at(UNMARKED) && rule.header.dst_len == INSIDE.prefix();
                marks.extend(rule.attributes.iter().filter_map(|attribute| match attribute {
                    RuleAttribute::FwMark(mark) if is_at(MARKED) => Some(*mark),
                    RuleAttribute::Goto(_) if is_at(UNMARKED) => Some(0),
                    _ => None,
                }));
            }
            if !spares_encrypted {
                marks.remove(&0);
            }
            all.push(marks);
        }
        Ok(all)
    }
}

/// Whether the route uses the device. Skips cached per-destination entries, such as a path MTU, which dumps include.
fn is_by(route: &RouteMessage, device: u32) -> bool {
    route.attributes.contains(&RouteAttribute::Oif(device)) && !route.header.flags.contains(RouteFlags::Cloned)
}
