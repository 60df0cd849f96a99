//! IPv6 support for the networks that enable it.
//!
//! Every IPv6 address is derived from an IPv4 address: containers use their network's IPv6 subnet, the host and its
//! router a dedicated subnet, and the hosts among themselves another. So no IPv6 address has to be allocated, stored or
//! looked up.

use std::{
    fs::{self, File},
    io,
    net::{Ipv4Addr, Ipv6Addr, UdpSocket},
    path::Path,
};

use roster_model::subnet6::Subnet6;
use rtnetlink::RouteMessageBuilder;

use super::{NetworkError, ifname, netlink::Netlink, netns};
use crate::ipv6_addresses::SETTINGS;

/// The subnet between a host and its router. It is the same on all hosts, because outbound traffic is masqueraded.
pub(super) const UPLINK: Subnet6 =
    Subnet6::new_unchecked(Ipv6Addr::new(0xfd52, 0x6f73, 0x7465, 0x7200, 0, 0, 0, 0), 96);
/// The subnet of the hosts' addresses as containers on other hosts see them.
pub(super) const HOSTS: Subnet6 = Subnet6::new_unchecked(Ipv6Addr::new(0xfd52, 0x6f73, 0x7465, 0x7201, 0, 0, 0, 0), 96);
/// The containers' IPv6 gateway, which is the router.
pub(super) const GATEWAY: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);

/// The minimum MTU for IPv6 (RFC 8200).
pub(super) const MIN_MTU: u32 = 1280;

/// Enables IPv6 on interfaces of the namespace, without address autoconfiguration. `all` also covers future interfaces.
pub(super) fn enable(netns: &File, interfaces: &[&str]) -> io::Result<()> {
    netns::within(netns, || enable_here(interfaces))?
}

/// Enables IPv6 on the tunnel, without an automatic link-local address: its neighbours know only `next_hop`.
pub(super) fn enable_tunnel(netns: &File, tunnel: &str) -> io::Result<()> {
    netns::within(netns, || {
        fs::write(Path::new(SETTINGS).join(tunnel).join("addr_gen_mode"), "1")?;
        enable_here(&[tunnel])
    })?
}

fn enable_here(interfaces: &[&str]) -> io::Result<()> {
    let settings = [("accept_dad", "0"), ("accept_ra", "0"), ("autoconf", "0"), ("disable_ipv6", "0")];
    for interface in interfaces {
        for (setting, value) in settings {
            fs::write(Path::new(SETTINGS).join(interface).join(setting), value)?;
        }
    }
    Ok(())
}

/// Enables IPv6 forwarding. The kernel then ignores router advertisements unless `accept_ra` is 2 (see ip-sysctl), so
/// that is set first.
fn forward() -> io::Result<()> {
    let forwarding = Path::new(SETTINGS).join("all/forwarding");
    if fs::read_to_string(&forwarding)?.trim() != "0" {
        return Ok(());
    }
    for interface in fs::read_dir(SETTINGS)? {
        let accepts = interface?.path().join("accept_ra");
        if fs::read_to_string(&accepts).is_ok_and(|value| value.trim() == "1") {
            fs::write(accepts, "2")?;
        }
    }
    fs::write(forwarding, "1")
}

/// The bridge, and the addresses of the host and its router on it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Uplinked {
    pub(super) bridge: u32,
    pub(super) host: Ipv4Addr,
    pub(super) router: Ipv4Addr,
}

/// Sets up IPv6 between the host and its router. `interface` is the bridge's name.
pub(super) async fn connect(
    netlink: &Netlink,
    interface: &str,
    inside: &netns::Netns,
    uplinked: Uplinked,
) -> Result<(), NetworkError> {
    let Uplinked { bridge, host, router } = uplinked;
    let enabled = forward()
        .and_then(|()| enable_here(&[interface]))
        .and_then(|()| enable(&inside.file, &["lo", ifname::CONTAINER_INTERFACE]))
        .and_then(|()| netns::within(&inside.file, forward)?);
    enabled.map_err(NetworkError::file("turn on IPv6 in", SETTINGS))?;
    let steps = async {
        let own = inside.netlink.link(ifname::CONTAINER_INTERFACE).await?.ok_or(rtnetlink::Error::RequestFailed)?;
        let _is_new = netlink.add_address(bridge, UPLINK.of(host), UPLINK.prefix()).await?;
        let _is_new = inside.netlink.add_address(own.index, UPLINK.of(router), UPLINK.prefix()).await?;
        if let Some(mac) = netlink.link_at(bridge).await?.and_then(|link| link.mac) {
            inside.netlink.add_neighbour(own.index, UPLINK.of(host), mac).await?;
        }
        netlink.add_neighbour(bridge, UPLINK.of(router), ifname::container_mac(router)).await?;
        inside.netlink.set_route(RouteMessageBuilder::<Ipv6Addr>::new_static().gateway(UPLINK.of(host))).await
    };
    steps.await.map_err(NetworkError::netlink("connect the containers' router by IPv6"))
}

/// Whether the host routes this subnet over the bridge to its router.
pub(super) fn leads_to_router(subnet: &Subnet6, host: Ipv4Addr) -> bool {
    const ANY_PORT: u16 = 9;
    const ANYBODY: Ipv4Addr = Ipv4Addr::new(0, 0, 0, 1);
    let source = || {
        let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?;
        socket.connect((subnet.of(ANYBODY), ANY_PORT))?;
        socket.local_addr()
    };
    source().is_ok_and(|source| source.ip() == UPLINK.of(host))
}

pub(super) fn destination(subnet: Subnet6) -> RouteMessageBuilder<Ipv6Addr> {
    RouteMessageBuilder::<Ipv6Addr>::new_static().destination_prefix(subnet.network(), subnet.prefix())
}

pub(super) fn host(address: Ipv6Addr) -> RouteMessageBuilder<Ipv6Addr> {
    RouteMessageBuilder::<Ipv6Addr>::new_static().destination_prefix(address, 128)
}
