//! The rtnetlink requests that set up the tunnel to other hosts: a VXLAN device and the entries for the hosts behind
//! it.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::fd::{AsRawFd, BorrowedFd},
};

use netlink_packet_route::{
    AddressFamily,
    link::{LinkAttribute, VxlanDf},
    neighbour::NeighbourFlags,
    rule::{RuleAction, RuleAttribute, RuleMessage},
};
use nix::errno::Errno;
use rtnetlink::{Error, LinkVxlan, LinkWireguard, RouteMessageBuilder, RuleMessageBuilder};

use super::{Netlink, errno, fdb_entry, neighbour, present};
use crate::{
    ifname,
    ipv6_addresses::{self, INSIDE},
};

/// The VXLAN network identifier (VNI). It distinguishes Roster's tunnels if others use the same port.
pub(crate) const NETWORK_ID: u32 = 0x72_6f_73;
/// Routing rule priorities. The kernel's local table comes before these, and the main table after.
pub(super) const UNMARKED: u32 = 1;
pub(super) const MARKED: u32 = 2;
/// RT_TABLE_MAIN of linux/rtnetlink.h.
const MAIN_TABLE: u32 = 254;
/// The priority of the rule for the main table, the same in every namespace.
const MAIN: u32 = 32766;

impl Netlink {
    /// Creates a WireGuard device in another namespace. Its encrypted packets travel through this namespace.
    pub(crate) async fn add_wireguard(&self, name: &str, mtu: u32, netns: BorrowedFd<'_>) -> Result<(), Error> {
        let device = LinkWireguard::new(name).mtu(mtu);
        let device = device.append_attribute(LinkAttribute::NetNsFd(netns.as_raw_fd()));
        self.0.link().add(device.build()).execute().await
    }

    /// Creates a VXLAN device in another namespace. Its packets travel through this namespace, with `end` as their
    /// source. Fails with EEXIST or EADDRINUSE if the port is taken.
    pub(crate) async fn add_tunnel(
        &self,
        name: &str,
        (own, end): (Ipv4Addr, IpAddr),
        port: u16,
        mtu: u32,
        netns: BorrowedFd<'_>,
    ) -> Result<(), Error> {
        // No outer checksums: they are wrong when offloading meets NAT. Oversized packets cause an ICMP error instead
        // of being fragmented.
        let device = LinkVxlan::new(name, NETWORK_ID).port(port).learning(false).udp_csum(false);
        let device = match end {
            IpAddr::V4(end) => device.local(end).df(VxlanDf::Set),
            IpAddr::V6(end) => device.local6(end),
        };
        let device = device.address(ifname::tunnel_mac(own).to_vec()).mtu(mtu);
        let device = device.append_attribute(LinkAttribute::NetNsFd(netns.as_raw_fd()));
        self.0.link().add(device.build()).execute().await
    }

    /// Adds rules that send unmarked packets straight to the main table, skipping the per-host rules. The same goes for
    /// packets to be encrypted, which inherit the mark of the inner packet.
    pub(crate) async fn spare_unmarked(&self) -> Result<(), Error> {
        if ipv6_addresses::has_ipv6() {
            let rule = RuleMessageBuilder::<Ipv6Addr>::new().destination_prefix(INSIDE.network(), INSIDE.prefix());
            let rule = rule.priority(UNMARKED).action(RuleAction::ToTable).table_id(MAIN_TABLE);
            present(self.0.rule().add(rule.build()).execute().await)?;
        }
        for family in families() {
            let everything = [RuleAttribute::FwMark(0), RuleAttribute::FwMask(u32::MAX), RuleAttribute::Goto(MAIN)];
            present(self.add_rule(family, UNMARKED, RuleAction::Goto, everything).await)?;
        }
        Ok(())
    }

    async fn add_rule(
        &self,
        family: AddressFamily,
        priority: u32,
        action: RuleAction,
        attributes: impl IntoIterator<Item = RuleAttribute>,
    ) -> Result<(), Error> {
        let mut rule = RuleMessageBuilder::<IpAddr>::new().priority(priority).action(action).build();
        rule.header.family = family;
        rule.attributes.extend(attributes);
        self.0.rule().add(rule).execute().await
    }

    pub(super) async fn dump_rules(&self, family: AddressFamily) -> Result<Vec<RuleMessage>, Error> {
        self.dump(|handle| handle.rule().dump().match_family(family).execute()).await
    }

    /// Deletes the routing rules of one host or, with `None`, those of all hosts behind a deleted device.
    pub(crate) async fn forget_marks(&self, host: Option<Ipv4Addr>) -> Result<(), Error> {
        let is_of = |rule: &RuleMessage| {
            let mark = host.map(|host| RuleAttribute::FwMark(ifname::mark(host)));
            rule.attributes.contains(&RuleAttribute::Priority(MARKED))
                && mark.is_none_or(|mark| rule.attributes.contains(&mark))
        };
        for family in families() {
            for rule in self.dump_rules(family).await?.into_iter().filter(is_of) {
                absent(self.0.rule().del(rule).execute().await)?;
            }
        }
        Ok(())
    }

    /// Adds a host behind the device, and routes packets with its mark to it. `end` is the host's tunnel endpoint.
    pub(crate) async fn add_host(&self, tunnel: u32, host: Ipv4Addr, end: IpAddr, has_ipv6: bool) -> Result<(), Error> {
        let (mac, mark) = (ifname::tunnel_mac(host), ifname::mark(host));
        let forward = fdb_entry(tunnel, mac).destination(end).flags(NeighbourFlags::Own);
        self.0.neighbour().replace(forward.build()).execute().await?;
        let v4 = RouteMessageBuilder::<Ipv4Addr>::new_static().gateway(host);
        self.set_route(v4.output_interface(tunnel).onlink().table_id(mark)).await?;
        if has_ipv6 {
            self.add_neighbour(tunnel, ipv6_addresses::next_hop(host), mac).await?;
            let v6 = RouteMessageBuilder::<Ipv6Addr>::new_static().gateway(ipv6_addresses::next_hop(host));
            self.set_route(v6.output_interface(tunnel).table_id(mark)).await?;
        }
        for family in families() {
            let leads = [RuleAttribute::FwMark(mark), RuleAttribute::Table(mark)];
            present(self.add_rule(family, MARKED, RuleAction::ToTable, leads).await)?;
        }
        self.add_neighbour(tunnel, host, mac).await
    }

    pub(crate) async fn remove_host(&self, tunnel: u32, host: Ipv4Addr, end: IpAddr) -> Result<(), Error> {
        let (mac, mark) = (ifname::tunnel_mac(host), ifname::mark(host));
        for address in [IpAddr::from(host), ipv6_addresses::next_hop(host).into()] {
            absent(self.0.neighbour().del(neighbour(tunnel, address, mac).build()).execute().await)?;
        }
        self.forget_marks(Some(host)).await?;
        let v4 = RouteMessageBuilder::<Ipv4Addr>::new_static().gateway(host).output_interface(tunnel).table_id(mark);
        self.delete_route(v4).await?;
        if ipv6_addresses::has_ipv6() {
            let v6 = RouteMessageBuilder::<Ipv6Addr>::new_static().gateway(ipv6_addresses::next_hop(host));
            self.delete_route(v6.output_interface(tunnel).table_id(mark)).await?;
        }
        let forward = fdb_entry(tunnel, mac).destination(end).flags(NeighbourFlags::Own);
        absent(self.0.neighbour().del(forward.build()).execute().await)
    }
}

pub(super) fn families() -> Vec<AddressFamily> {
    if ipv6_addresses::has_ipv6() { vec![AddressFamily::Inet, AddressFamily::Inet6] } else { vec![AddressFamily::Inet] }
}

fn absent(result: Result<(), Error>) -> Result<(), Error> {
    match result {
        Err(error) if matches!(errno(&error), Some(Errno::ENOENT | Errno::ESRCH)) => Ok(()),
        other => other,
    }
}
