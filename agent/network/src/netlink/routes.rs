//! Route queries for both IPv4 and IPv6.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use futures::TryStreamExt;
use netlink_packet_route::{
    AddressFamily,
    route::{RouteAddress, RouteAttribute, RouteFlags, RouteMessage},
};
use nix::errno::Errno;
use rtnetlink::{Error, RouteMessageBuilder};

use super::{Netlink, errno};

pub(crate) const MAIN_TABLE: u32 = 254;

#[derive(Debug, Default)]
pub(crate) struct Route {
    destination: Option<(IpAddr, u8)>,
    pub(crate) table: u32,
    pub(crate) interface: u32,
}

impl Netlink {
    /// The addresses and prefix lengths that the main table routes to an interface.
    pub(crate) async fn destinations(&self, interface: u32) -> Result<BTreeSet<(IpAddr, u8)>, Error> {
        let routes = self.dump_routes(AddressFamily::Unspec).await?.into_iter().map(Route::from);
        let own = routes.filter(|route| (route.table, route.interface) == (MAIN_TABLE, interface));
        Ok(own.filter_map(|route| route.destination).collect())
    }

    /// The route that the kernel selects, as in `ip route get`. `None` if it rejects packets for the address.
    pub(crate) async fn look_up_route(&self, address: IpAddr) -> Result<Option<Route>, Error> {
        let query = match address {
            IpAddr::V4(address) => {
                let mut query = RouteMessageBuilder::<Ipv4Addr>::new().destination_prefix(address, 32).build();
                // Otherwise the response always names the main table.
                query.header.flags |= RouteFlags::LookupTable;
                query
            }
            IpAddr::V6(address) => RouteMessageBuilder::<Ipv6Addr>::new().destination_prefix(address, 128).build(),
        };
        // The errors of the types unreachable, prohibit and blackhole in ip-route(8) and ip-rule(8).
        let rejections = [Errno::ENETUNREACH, Errno::EHOSTUNREACH, Errno::EACCES, Errno::EINVAL];
        match self.0.route().lookup(query)?.execute().try_next().await {
            Err(error) if errno(&error).is_some_and(|errno| rejections.contains(&errno)) => Ok(None),
            result => Ok(result?.map(Route::from)),
        }
    }
}

impl From<RouteMessage> for Route {
    fn from(message: RouteMessage) -> Self {
        let (mut route, prefix) = (Self::default(), message.header.destination_prefix_length);
        for attribute in message.attributes {
            match attribute {
                RouteAttribute::Destination(RouteAddress::Inet(to)) => route.destination = Some((to.into(), prefix)),
                RouteAttribute::Destination(RouteAddress::Inet6(to)) => route.destination = Some((to.into(), prefix)),
                RouteAttribute::Table(table) => route.table = table,
                RouteAttribute::Oif(index) => route.interface = index,
                _ => {}
            }
        }
        route
    }
}
