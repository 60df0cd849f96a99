//! The host's routes to the router, one per network subnet.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use netlink_packet_route::route::RouteType;
use roster_model::{
    collect::CollectBTree,
    id::NetworkName,
    network::NetworkSettings,
    subnet6::{Route6, Subnet6},
};
use rtnetlink::RouteMessageBuilder;

use super::{OpenRouter, Router, Unrouted};
use crate::{
    NetworkError, host,
    host_routes::{self, Overridden},
    ipv6,
    subnet::{self, Subnet},
};

/// Each check takes a socket, and a host routes the subnets of all stacks that publish a port.
const CHECKS_PER_ROUND: usize = 8;

fn sample<T>(subnets: &BTreeSet<T>, round: usize) -> impl Iterator<Item = &T> {
    let rounds = subnets.len().div_ceil(CHECKS_PER_ROUND).max(1);
    subnets.iter().skip(round % rounds).step_by(rounds)
}

impl Router {
    /// Checks some of the host's routes to the router, and others in the next round. Routes usually vanish all at once,
    /// which every round notices.
    pub(super) async fn has_host_routes(&self, router: &OpenRouter, round: usize) -> Result<bool, NetworkError> {
        let v6 = router.v6.iter().flat_map(|v6| sample(v6, round));
        let subnets = host_routes::unreachable(router.uplink.host, sample(&router.subnets, round), v6);
        Ok(Overridden::find(&self.netlink, &self.config.bridge, &subnets).await?.count() == subnets.len())
    }

    /// Checks the host's routes to the bridge's subnet and to all networks.
    pub(crate) async fn route_warnings(&self) -> Result<Vec<String>, NetworkError> {
        let host = self.config.subnet.gateway();
        let mut subnets = host_routes::unreachable(host, [&self.config.subnet], []);
        if let Some(router) = &self.routing.lock().await.router {
            let uplink = router.v6.as_ref().map(|_| &ipv6::UPLINK);
            subnets.extend(host_routes::unreachable(host, &router.subnets, router.v6.iter().flatten().chain(uplink)));
        }
        Ok(Overridden::find(&self.netlink, &self.config.bridge, &subnets).await?.warnings())
    }

    /// Routes these networks to the router. Returns the subnets that conflict with an address or route of this host;
    /// the others are routed regardless.
    pub(super) async fn route_networks(
        &self,
        router: &mut OpenRouter,
        networks: &BTreeMap<NetworkName, NetworkSettings>,
    ) -> Result<Unrouted, NetworkError> {
        let mut unrouted = Unrouted::new();
        let subnets: BTreeSet<Subnet> = networks.values().flat_map(|settings| &settings.subnets).copied().collect_set();
        for subnet in subnets.difference(&router.subnets.clone()) {
            match self.route(router, *subnet).await {
                Ok(()) => _ = router.subnets.insert(*subnet),
                Err(error) => unrouted.push((*subnet, error)),
            }
        }
        let mut v6 = BTreeSet::new();
        for network in networks.values() {
            let Some(subnet) = network.ipv6 else { continue };
            let is_known = router.v6.as_ref().is_some_and(|known| known.contains(&subnet));
            match if is_known { None } else { self.ipv6_conflict(subnet)? } {
                None => _ = v6.insert(subnet),
                Some(taken) => unrouted.extend(network.subnets.first().map(|own| (*own, taken))),
            }
        }
        if !v6.is_empty() || router.v6.is_some() {
            self.route_ipv6(router, &v6).await?;
        }
        Ok(unrouted)
    }

    /// The destinations of the host's routes through the bridge, except the bridge's own subnet.
    pub(super) async fn routed_by(&self, bridge: u32) -> Result<BTreeSet<Subnet>, NetworkError> {
        let routes = self.netlink.routes().await.map_err(NetworkError::netlink("list the host's routes"))?;
        let routes = routes.iter().filter(|route| route.interface == bridge);
        let subnets = routes.filter_map(|route| Subnet::new(route.address, route.prefix).ok());
        Ok(subnets.filter(|subnet| *subnet != self.config.subnet).collect_set())
    }

    /// Routes this subnet to the router, where addresses without a container are unreachable.
    async fn route(&self, router: &OpenRouter, subnet: Subnet) -> Result<(), NetworkError> {
        let bridge = self.bridge.ensure().await?;
        let claims = self.bridge.claims().await?;
        if let Some(claim) = subnet::collision(subnet, Some(bridge), &claims) {
            let interface = self.bridge.interface(claim).await?;
            return Err(NetworkError::NetworkTaken { subnet: subnet.to_string(), claim: claim.to_string(), interface });
        }
        let failed = || NetworkError::netlink(format!("route {subnet} to the containers"));
        let nowhere = destination(subnet).kind(RouteType::Unreachable);
        router.netns.netlink.set_route(nowhere).await.map_err(failed())?;
        let way = destination(subnet).gateway(router.address).output_interface(bridge);
        self.netlink.set_route(way).await.map_err(failed())
    }

    /// Routes exactly these IPv6 subnets to the router.
    pub(super) async fn route_ipv6(
        &self,
        router: &mut OpenRouter,
        wanted: &BTreeSet<Subnet6>,
    ) -> Result<(), NetworkError> {
        let bridge = self.bridge.ensure().await?;
        let known = match router.v6.take() {
            Some(known) => known,
            None => {
                let uplinked = ipv6::Uplinked { bridge, host: router.uplink.host, router: router.address };
                self.firewall.load_ipv6_rules().await?;
                ipv6::connect(&self.netlink, &self.config.bridge, &router.netns, uplinked).await?;
                BTreeSet::new()
            }
        };
        let way = |subnet: &Subnet6| ipv6::destination(*subnet).gateway(ipv6::UPLINK.of(router.address));
        let inside = &router.netns.netlink;
        let nowhere = |subnet: &Subnet6| ipv6::destination(*subnet).kind(RouteType::Unreachable);
        for subnet in wanted.difference(&known) {
            // Without this route, packets for unused addresses would loop between the host and the router.
            let routed = inside.set_route(nowhere(subnet)).await;
            routed.map_err(NetworkError::netlink(format!("route {subnet} to the containers")))?;
            let routed = self.netlink.set_route(way(subnet).output_interface(bridge)).await;
            routed.map_err(NetworkError::netlink(format!("route {subnet} to the containers")))?;
        }
        for subnet in known.difference(wanted) {
            let ended = self.netlink.delete_route(way(subnet)).await;
            ended.map_err(NetworkError::netlink(format!("remove the route to {subnet}")))?;
            let ended = inside.delete_route(nowhere(subnet)).await;
            ended.map_err(NetworkError::netlink(format!("remove the route to {subnet}")))?;
        }
        router.v6 = Some(wanted.clone());
        Ok(())
    }

    /// Returns an error value if another route of this host conflicts with the subnet.
    fn ipv6_conflict(&self, subnet: Subnet6) -> Result<Option<NetworkError>, NetworkError> {
        let routes = host::routes6(&self.config.bridge).map_err(NetworkError::Routes)?;
        let taken = |Route6 { address, prefix, device }| {
            let (subnet, claim) = (subnet.to_string(), format!("the route {address}/{prefix}"));
            NetworkError::NetworkTaken { subnet, claim, interface: device }
        };
        Ok(routes.into_iter().find(|route| route.takes_from(&subnet)).map(taken))
    }

    pub(super) async fn unroute(&self, router: &OpenRouter, subnet: Subnet) -> Result<(), NetworkError> {
        let failed = || NetworkError::netlink(format!("remove the route to {subnet}"));
        self.netlink.delete_route(destination(subnet).gateway(router.address)).await.map_err(failed())?;
        let nowhere = destination(subnet).kind(RouteType::Unreachable);
        router.netns.netlink.delete_route(nowhere).await.map_err(failed())
    }
}

pub(super) fn destination(subnet: Subnet) -> RouteMessageBuilder<Ipv4Addr> {
    RouteMessageBuilder::<Ipv4Addr>::new_static().destination_prefix(subnet.network(), subnet.prefix())
}
