//! The rtnetlink(7) requests that set up the network.
//!
//! A [`Netlink`] operates in the network namespace of the thread that opened it, whichever thread uses it later.
//! Requests succeed if the desired state already exists. Nothing is cached.

mod fdb;
mod filters;
mod removals;
mod routes;
pub(crate) mod synchronous;
mod tunnel;

use std::{
    future, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::fd::{AsRawFd, BorrowedFd},
    sync::Arc,
    time::Duration,
};

use futures::{Stream, StreamExt, TryStreamExt};
use netlink_packet_route::{
    AddressFamily,
    address::{AddressAttribute, AddressHeaderFlags},
    link::{
        InfoData, InfoKind, InfoPortKind, InfoVeth, InfoVxlan, LinkAttribute, LinkExtMask, LinkFlags, LinkInfo,
        LinkMessage, State,
    },
    neighbour::{NeighbourFlags, NeighbourState},
    route::{RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteType},
};
use nix::{
    errno::Errno,
    sys::socket::{setsockopt, sockopt::RcvBufForce},
};
use rtnetlink::{
    Error, Handle, LinkBridge, LinkBridgePort, LinkMessageBuilder, LinkUnspec, LinkVeth, NeighbourMessageBuilder,
    RouteMessageBuilder, proto::NetlinkProtoError, sys::AsyncSocket,
};
use tokio::sync::Mutex;

pub(super) use self::{
    fdb::TunnelEntries, filters::Direction, removals::Removals, routes::MAIN_TABLE, tunnel::NETWORK_ID,
};
use super::{
    ifname,
    subnet::{Claim, ClaimKind},
};

/// The index of `lo` in every network namespace.
pub(super) const LOOPBACK_INDEX: u32 = 1;

/// The link group (ip-link(8)) of interfaces about to be deleted. Any other interface in it has been marked for
/// deletion too.
const DELETION_GROUP: u32 = 0x726f_7374;

/// The limit for unread replies, in bytes. The kernel drops those beyond it, and their requests then wait for ever. The
/// default is exceeded when a hundred containers start at once.
const RECEIVE_BUFFER: usize = 32 << 20;

/// How often, and at what interval, to check for a change that the kernel completes in a background task.
const BACKGROUND_CHECKS: u32 = 10_000;
const BACKGROUND_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Clone, Debug)]
pub(super) struct Netlink(
    Handle,
    /// Serializes dumps: the kernel rejects a dump (EBUSY) while another is in progress on the same socket.
    Arc<Mutex<()>>,
    /// The socket's port ID, by which kernel notifications identify the originator of a change.
    u32,
);

#[derive(Clone, Debug)]
pub(super) struct Link {
    pub(super) index: u32,
    pub(super) name: String,
    pub(super) is_bridge: bool,
    pub(super) is_up: bool,
    pub(super) mtu: Option<u32>,
    /// Maximum number of GSO segments per packet.
    pub(super) segments: Option<u32>,
    pub(super) mac: Option<[u8; 6]>,
    pub(super) alias: Option<String>,
    pub(super) controller: Option<u32>,
    /// The UDP port, for a VXLAN device.
    pub(super) port: Option<u16>,
}

/// A veth pair: one end in this namespace, the other in a container's.
pub(super) struct VethPair<'a> {
    pub(super) name: &'a str,
    /// The bridge to attach the host's end to.
    pub(super) bridge: Option<u32>,
    pub(super) address: Ipv4Addr,
    pub(super) netns: BorrowedFd<'a>,
    /// The MTU of both ends. The bridge uses the smallest MTU of its ports.
    pub(super) mtu: u32,
}

impl Netlink {
    /// Must be called within a tokio runtime, which then drives the socket until the last clone is dropped.
    pub(super) fn open() -> io::Result<Self> {
        let (connection, handle, _) = rtnetlink::new_connection()?;
        let socket = connection.socket_ref().socket_ref();
        setsockopt(socket, RcvBufForce, &RECEIVE_BUFFER)?;
        let number = socket.bind_auto()?.port_number();
        tokio::spawn(connection);
        Ok(Self(handle, Arc::default(), number))
    }

    pub(super) async fn link(&self, name: &str) -> Result<Option<Link>, Error> {
        let found = self.0.link().dump().match_name(name).execute().try_next().await;
        Ok(absent_as_none(found)?.flatten().map(Link::from))
    }

    pub(super) async fn link_at(&self, index: u32) -> Result<Option<Link>, Error> {
        let found = self.0.link().dump().match_ifindex(index).execute().try_next().await;
        Ok(absent_as_none(found)?.flatten().map(Link::from))
    }

    /// Collects the messages of a dump. Repeats the dump if it is interrupted by a change, and skips messages that
    /// cannot be decoded, so that an unusual interface of another program does not hide the rest.
    async fn dump<T, S: Stream<Item = Result<T, Error>>>(&self, start: impl Fn(&Handle) -> S) -> Result<Vec<T>, Error> {
        let _turn = self.1.lock().await;
        for _ in 0..BACKGROUND_CHECKS {
            let decoded = start(&self.0).filter(|message| {
                let Err(Error::NetlinkProtoError(error @ NetlinkProtoError::MalformedMessage { .. })) = message else {
                    return future::ready(true);
                };
                tracing::warn!(%error, "skipping a message of a netlink dump");
                future::ready(false)
            });
            match decoded.try_collect().await {
                Err(Error::IncompleteDump) => {}
                // The rest of an interrupted dump has not been read yet.
                Err(error) if errno(&error) == Some(Errno::EBUSY) => {}
                result => return result,
            }
            tokio::time::sleep(BACKGROUND_INTERVAL).await;
        }
        Err(Error::IncompleteDump)
    }

    async fn dump_routes(&self, family: AddressFamily) -> Result<Vec<RouteMessage>, Error> {
        self.dump(|handle| handle.route().dump().match_family(family).execute()).await
    }

    /// Every interface of the namespace.
    pub(super) async fn links(&self) -> Result<Vec<Link>, Error> {
        let request =
            |handle: &Handle| handle.link().dump().set_filter_mask(AddressFamily::Unspec, LinkExtMask::SkipStats);
        self.dump(|handle| request(handle).execute().map_ok(Link::from)).await
    }

    pub(super) async fn add_bridge(&self, name: &str, address: Ipv4Addr) -> Result<(), Error> {
        let bridge = LinkBridge::new(name).address(ifname::container_mac(address).to_vec()).up().build();
        present(self.0.link().add(bridge).execute().await)
    }

    /// Creates both ends in their namespaces in one request, so neither is ever in the wrong namespace. The host's end
    /// is up; the other cannot be yet (ENOTCONN). Unlike the other requests, this one fails with EEXIST.
    pub(super) async fn add_pair(&self, pair: VethPair<'_>) -> Result<(), Error> {
        let peer = LinkMessageBuilder::<LinkUnspec>::new()
            .name(ifname::CONTAINER_INTERFACE)
            .address(ifname::container_mac(pair.address).to_vec())
            .mtu(pair.mtu)
            .append_attribute(LinkAttribute::NetNsFd(pair.netns.as_raw_fd()))
            .build();
        let host = LinkMessageBuilder::<LinkVeth>::new_with_info_kind(InfoKind::Veth)
            .name(pair.name)
            .address(ifname::host_mac(pair.address).to_vec())
            .mtu(pair.mtu)
            .set_info_data(InfoData::Veth(vec![InfoVeth::Peer(peer)]))
            .up();
        let host = match pair.bridge {
            Some(bridge) => host.controller(bridge),
            None => host,
        };
        self.0.link().add(host.build()).execute().await
    }

    /// Sets a bridge port's alias and enables hairpin mode. A container that reaches itself through a published port
    /// needs hairpin mode when bridged packets pass through netfilter (br_netfilter).
    pub(super) async fn set_port(&self, name: &str, alias: &str) -> Result<(), Error> {
        let port = LinkMessageBuilder::<LinkBridgePort>::default()
            .name(name)
            .append_attribute(LinkAttribute::IfAlias(alias.to_owned()))
            .set_port_kind(InfoPortKind::Bridge)
            .hairpin(true);
        self.0.link().set_port(port.build()).execute().await
    }

    pub(super) async fn set_controller(&self, name: &str, bridge: u32) -> Result<(), Error> {
        let link = LinkMessageBuilder::<LinkUnspec>::new().name(name).controller(bridge).up();
        self.0.link().set(link.build()).execute().await
    }

    pub(super) async fn set_up(&self, index: u32) -> Result<(), Error> {
        self.0.link().set(LinkUnspec::new_with_ifindex(index).up().build()).execute().await
    }

    /// Raises an interface's MTU, unless it is already as large or the interface is gone.
    pub(super) async fn raise_mtu(&self, name: &str, mtu: u32) -> Result<(), Error> {
        let Some(link) = self.link(name).await?.filter(|link| link.mtu < Some(mtu)) else { return Ok(()) };
        self.0.link().set(LinkUnspec::new_with_ifindex(link.index).mtu(mtu).build()).execute().await
    }

    /// Waits until a veth whose peer was just set up can send. The kernel activates its queue in a background task, and
    /// drops its packets until then.
    pub(super) async fn await_carrier(&self, name: &str) -> Result<(), Error> {
        poll(|| async {
            let link = self.0.link().dump().match_name(name).execute().try_next().await?;
            Ok(link.is_some_and(|link| link.attributes.contains(&LinkAttribute::OperState(State::Up))))
        })
        .await
    }

    /// Waits until a new IPv6 address can receive. The kernel adds its local route in a background task, even without
    /// duplicate address detection.
    pub(super) async fn await_local_route(&self, address: Ipv6Addr) -> Result<(), Error> {
        poll(|| async {
            let query = RouteMessageBuilder::<Ipv6Addr>::new().destination_prefix(address, 128).build();
            let route = self.0.route().lookup(query)?.execute().try_next().await?;
            Ok(route.is_some_and(|route| route.header.kind == RouteType::Local))
        })
        .await
    }

    pub(super) async fn set_loopback_up(&self) -> Result<(), Error> {
        self.set_up(LOOPBACK_INDEX).await
    }

    pub(super) async fn delete_link(&self, name: &str) -> Result<(), Error> {
        let link = LinkMessageBuilder::<LinkUnspec>::new().name(name).build();
        absent_as_none(self.0.link().del(link).execute().await).map(drop)
    }

    /// Marks an interface for [`delete_marked`](Self::delete_marked); one that is gone already needs no mark.
    pub(super) async fn mark_for_deletion(&self, name: &str) -> Result<(), Error> {
        let link = LinkMessageBuilder::<LinkUnspec>::new().name(name).link_group(DELETION_GROUP);
        absent_as_none(self.0.link().set(link.build()).execute().await).map(drop)
    }

    /// Deletes all marked interfaces at once. This is as fast as deleting one, because the kernel spends most of the
    /// time waiting for RCU grace periods.
    pub(super) async fn delete_marked(&self) -> Result<(), Error> {
        let group = LinkMessageBuilder::<LinkUnspec>::new().link_group(DELETION_GROUP).build();
        absent_as_none(self.0.link().del(group).execute().await).map(drop)
    }

    /// Returns false if the interface already had the address.
    pub(super) async fn add_address(&self, index: u32, address: impl Into<IpAddr>, prefix: u8) -> Result<bool, Error> {
        let mut request = self.0.address().add_ip(index, address.into(), prefix);
        // Skip duplicate address detection: the address is unique, so it can be used immediately.
        request.message_mut().header.flags |= AddressHeaderFlags::NoDad;
        match request.execute().await {
            Err(error) if errno(&error) == Some(Errno::EEXIST) => Ok(false),
            result => result.map(|()| true),
        }
    }

    pub(super) async fn add_default_route(&self, gateway: Ipv4Addr) -> Result<(), Error> {
        let route = RouteMessageBuilder::<Ipv4Addr>::new_static().gateway(gateway).build();
        present(self.0.route().add(route).execute().await)
    }

    /// Adds a route, replacing any existing route to the same destination.
    pub(super) async fn set_route<A>(&self, route: RouteMessageBuilder<A>) -> Result<(), Error> {
        self.0.route().replace(route.build()).execute().await
    }

    pub(super) async fn delete_route<A>(&self, route: RouteMessageBuilder<A>) -> Result<(), Error> {
        match self.0.route().del(route.build()).execute().await {
            Err(error) if errno(&error) == Some(Errno::ESRCH) => Ok(()),
            result => result,
        }
    }

    /// Adds a permanent neighbour entry. This avoids ARP and NDP lookups, and keeps the kernel's neighbour table, which
    /// all namespaces share, from filling up.
    pub(super) async fn add_neighbour(
        &self,
        interface: u32,
        address: impl Into<IpAddr>,
        mac: [u8; 6],
    ) -> Result<(), Error> {
        self.0.neighbour().replace(neighbour(interface, address.into(), mac).build()).execute().await
    }

    /// Deletes the permanent IPv4 and IPv6 neighbours of an interface.
    pub(super) async fn delete_permanent_neighbours(&self, interface: u32) -> Result<(), Error> {
        for neighbour in self.dump(|handle| handle.neighbour().dump().execute()).await? {
            if neighbour.header.ifindex == interface && neighbour.header.state == NeighbourState::Permanent {
                self.0.neighbour().del(neighbour).execute().await?;
            }
        }
        Ok(())
    }

    /// Pins a MAC address to a bridge port, so that no other port can take it over (bridge(8), `static sticky`).
    pub(super) async fn pin(&self, port: u32, mac: [u8; 6]) -> Result<(), Error> {
        let entry = fdb_entry(port, mac)
            .state(NeighbourState::NoArp)
            .flags(NeighbourFlags::Controller | NeighbourFlags::Sticky);
        self.0.neighbour().replace(entry.build()).execute().await
    }

    /// The IPv4 addresses of all interfaces.
    pub(super) async fn addresses(&self) -> Result<Vec<Claim>, Error> {
        let messages = self.dump(|handle| handle.address().dump().execute()).await?;
        let claims =
            messages.into_iter().filter(|message| message.header.family == AddressFamily::Inet).filter_map(|message| {
                let local = message.attributes.iter().find_map(|attribute| match attribute {
                    AddressAttribute::Local(IpAddr::V4(address)) => Some(*address),
                    _ => None,
                });
                let (prefix, interface) = (message.header.prefix_len, message.header.index);
                local.map(|address| Claim { what: ClaimKind::Address, address, prefix, interface })
            });
        Ok(claims.collect())
    }

    /// The IPv4 and IPv6 addresses of all interfaces, without further details.
    pub(super) async fn local_addresses(&self) -> Result<Vec<IpAddr>, Error> {
        let messages = self.dump(|handle| handle.address().dump().execute()).await?;
        let address = |attribute| match attribute {
            AddressAttribute::Local(address) | AddressAttribute::Address(address @ IpAddr::V6(_)) => Some(address),
            _ => None,
        };
        Ok(messages.into_iter().flat_map(|message| message.attributes).filter_map(address).collect())
    }

    /// The interface of the default route that the kernel prefers.
    pub(super) async fn uplink(&self) -> Result<Option<u32>, Error> {
        let messages = self.dump_routes(AddressFamily::Inet).await?;
        let default = messages.into_iter().filter(|message| {
            let header = &message.header;
            (header.table, header.kind, header.destination_prefix_length)
                == (RouteHeader::RT_TABLE_MAIN, RouteType::Unicast, 0)
        });
        let ranked = default.filter_map(|message| {
            let (mut metric, mut interface) = (0, None);
            for attribute in &message.attributes {
                match attribute {
                    RouteAttribute::Priority(priority) => metric = *priority,
                    RouteAttribute::Oif(index) => interface = Some(*index),
                    _ => {}
                }
            }
            Some((metric, interface?))
        });
        Ok(ranked.min().map(|(_, interface)| interface))
    }

    /// The IPv4 routes of the main table that have an output interface.
    pub(super) async fn routes(&self) -> Result<Vec<Claim>, Error> {
        let messages = self.dump_routes(AddressFamily::Inet).await?;
        let claims = messages.into_iter().filter_map(|message| {
            let header = message.header;
            if header.table != RouteHeader::RT_TABLE_MAIN || header.kind != RouteType::Unicast {
                return None;
            }
            let (mut address, mut interface) = (Ipv4Addr::UNSPECIFIED, None);
            for attribute in &message.attributes {
                match attribute {
                    RouteAttribute::Destination(RouteAddress::Inet(destination)) => address = *destination,
                    RouteAttribute::Oif(index) => interface = Some(*index),
                    _ => {}
                }
            }
            let prefix = header.destination_prefix_length;
            interface.map(|interface| Claim { what: ClaimKind::Route, address, prefix, interface })
        });
        Ok(claims.collect())
    }
}

fn neighbour(interface: u32, address: IpAddr, mac: [u8; 6]) -> NeighbourMessageBuilder {
    NeighbourMessageBuilder::new().ifindex(interface).destination(address).link_layer_address(&mac)
}

fn fdb_entry(interface: u32, mac: [u8; 6]) -> NeighbourMessageBuilder {
    NeighbourMessageBuilder::new().family(AddressFamily::Bridge).ifindex(interface).link_layer_address(&mac)
}

/// Repeats a query until it returns true.
async fn poll<F: Future<Output = Result<bool, Error>>>(is_done: impl Fn() -> F) -> Result<(), Error> {
    for _ in 0..BACKGROUND_CHECKS {
        if is_done().await? {
            return Ok(());
        }
        tokio::time::sleep(BACKGROUND_INTERVAL).await;
    }
    Err(Error::RequestFailed)
}

impl From<LinkMessage> for Link {
    fn from(message: LinkMessage) -> Self {
        let index = message.header.index;
        let is_up = message.header.flags.contains(LinkFlags::Up);
        let mut link = Self {
            index,
            name: String::new(),
            is_bridge: false,
            is_up,
            mtu: None,
            segments: None,
            mac: None,
            alias: None,
            controller: None,
            port: None,
        };
        for attribute in message.attributes {
            match attribute {
                LinkAttribute::IfName(name) => link.name = name,
                LinkAttribute::Address(mac) => link.mac = mac.try_into().ok(),
                LinkAttribute::Mtu(mtu) => link.mtu = Some(mtu),
                LinkAttribute::GsoMaxSegs(most) => link.segments = Some(most),
                LinkAttribute::IfAlias(alias) => link.alias = Some(alias),
                LinkAttribute::Controller(index) => link.controller = Some(index),
                LinkAttribute::LinkInfo(infos) => {
                    link.is_bridge = infos.contains(&LinkInfo::Kind(InfoKind::Bridge));
                    link.port = infos.iter().find_map(tunnel_port);
                }
                _ => {}
            }
        }
        link
    }
}

fn tunnel_port(info: &LinkInfo) -> Option<u16> {
    let LinkInfo::Data(InfoData::Vxlan(attributes)) = info else { return None };
    attributes.iter().find_map(|attribute| match attribute {
        InfoVxlan::Port(port) => Some(*port),
        _ => None,
    })
}

pub(super) fn errno(error: &Error) -> Option<Errno> {
    match error {
        Error::NetlinkError(message) => Some(Errno::from_raw(message.code.abs())),
        _ => None,
    }
}

fn absent_as_none<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(errno(&error), Some(Errno::ENODEV)) => Ok(None),
        Err(error) => Err(error),
    }
}

fn present(result: Result<(), Error>) -> Result<(), Error> {
    match result {
        Err(error) if errno(&error) == Some(Errno::EEXIST) => Ok(()),
        other => other,
    }
}
