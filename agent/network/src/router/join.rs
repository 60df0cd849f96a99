//! Attaches a container to the router: a veth pair, and routes on both sides.

use std::{
    fs::File,
    net::{Ipv4Addr, Ipv6Addr},
    os::fd::AsFd,
};

use netlink_packet_route::route::RouteScope;
use nix::errno::Errno;
use roster_model::{
    collect::CollectBTree,
    id::{NetworkName, ServiceName, TaskId},
    network::NetworkSettings,
    spec::Names,
    subnet6::Subnet6,
};
use roster_util::task::blocking;
use rtnetlink::RouteMessageBuilder;

use super::{GATEWAY, Router, Routing, host, subnets::destination};
use crate::{
    Attachment, NetworkError,
    dns::{self, DnsClient, process},
    endpoints::NetworkEndpoint,
    ifname::{self, CONTAINER_INTERFACE},
    ipv6, ipv6_addresses,
    netlink::{self, Netlink, VethPair},
    netns,
    subnet::Subnet,
};

/// The routing table that the kernel consults first (RT_TABLE_LOCAL of linux/rtnetlink.h).
const LOCAL_TABLE: u32 = 255;

impl Router {
    /// Gives the task its own namespace with `lo` and `eth0`, which has an address on each of its networks. Leftovers
    /// of an earlier call are removed first.
    pub(crate) async fn join(
        &self,
        task: &TaskId,
        stack: &str,
        endpoints: &[NetworkEndpoint],
        names: &Names,
    ) -> Result<Attachment, NetworkError> {
        let Some(first) = endpoints.first() else { return Err(NetworkError::UnknownNetwork { task: task.clone() }) };
        self.disconnect(task).await?;
        let client = self.dns_client(stack, endpoints, names);
        let router = self.ensure_networks(task, &client.networks).await?;
        let written = self.names().write_client(task, &client);
        written.map_err(NetworkError::file("write DNS settings to", self.config.router_directory()))?;
        let path = self.config.netns_path(task);
        let opened = netns::open_or_create(path.clone(), netns::ON_NETWORKS).await;
        let netns = opened.map_err(NetworkError::file("create the network namespace", &path))?;
        let uplink_mtu = self.bridge.mtu().await?;
        let mtu = endpoints.iter().filter_map(|endpoint| endpoint.settings.mtu).fold(uplink_mtu, u32::min);
        let name = ifname::veth(&self.config.bridge, task);
        let pair = || VethPair { name: &name, bridge: None, address: first.address, netns: netns.file.as_fd(), mtu };
        let failed = || NetworkError::netlink(format!("connect task {task} to its networks"));
        connect_ipv4(&router, pair, &netns.netlink, endpoints).await.map_err(failed())?;
        let supports_ipv6 = ipv6_addresses::has_ipv6() && mtu >= ipv6::MIN_MTU;
        let ipv6_endpoints = if supports_ipv6 { to_ipv6_endpoints(endpoints) } else { Vec::new() };
        if !ipv6_endpoints.is_empty() {
            let enabled =
                ipv6::enable(&router.file, &[&name]).and_then(|()| ipv6::enable(&netns.file, &["all", "default"]));
            enabled.map_err(NetworkError::file("turn on IPv6 in", &path))?;
            let router_mac = ifname::host_mac(first.address);
            connect_ipv6(&router.netlink, &name, &netns.netlink, &ipv6_endpoints, router_mac).await.map_err(failed())?;
        }
        // An internal network has no route to the host either, so its gateway is unreachable.
        Ok(Attachment { netns: path, address: first.address, host: first.settings.gateway })
    }

    /// Lets a host-network task use this network's gateway as its DNS server.
    pub(crate) async fn join_dns(
        &self,
        task: &TaskId,
        stack: &str,
        endpoint: &NetworkEndpoint,
    ) -> Result<(), NetworkError> {
        let client =
            DnsClient { internal: false, ..self.dns_client(stack, std::slice::from_ref(endpoint), &Names::default()) };
        self.ensure_networks(task, &client.networks).await?;
        // All host-network containers that use a network write the same file.
        let _routing = self.routing.lock().await;
        let written = self.names().write_host_network_client(endpoint.address, &client);
        written.map_err(NetworkError::file("write DNS settings to", self.config.router_directory()))
    }

    fn dns_client(&self, stack: &str, endpoints: &[NetworkEndpoint], names: &Names) -> DnsClient {
        let link = |(alias, service): (&String, &ServiceName)| (alias.to_ascii_lowercase(), service.to_string());
        let settings = |endpoint: &NetworkEndpoint| NetworkSettings {
            ipv6: endpoint.settings.ipv6.filter(|_| ipv6_addresses::has_ipv6()),
            ..endpoint.settings.clone()
        };
        DnsClient {
            stack: stack.to_owned(),
            addresses: endpoints.iter().map(|endpoint| endpoint.address).collect(),
            networks: endpoints.iter().map(|endpoint| (endpoint.network.clone(), settings(endpoint))).collect(),
            internal: endpoints.iter().all(|endpoint| endpoint.settings.internal),
            links: names.links.iter().map(link).collect_map(),
            servers: match names.dns.is_empty() {
                true => self.config.dns.iter().copied().map(Into::into).collect(),
                false => names.dns.clone(),
            },
        }
    }

    /// Ensures that the task's networks are set up.
    async fn ensure_networks(
        &self,
        task: &TaskId,
        networks: &[(NetworkName, NetworkSettings)],
    ) -> Result<RouterNamespace, NetworkError> {
        if self.config.router_directory().join(process::NETNS).exists() {
            // Wait for the directory: loading only this container's rules would disconnect those that an earlier agent
            // attached.
            let mut has_directory = self.routing.lock().await.has_directory.subscribe();
            has_directory.wait_for(|has| *has).await.expect("it lives as long as the network");
        }
        let mut routing = self.routing.lock().await;
        routing.joined.insert(task.clone(), networks.to_vec());
        if !routing.has_subnets(networks) {
            let unrouted = self.reconcile(&mut routing).await?;
            let task_subnets: Vec<&Subnet> = networks.iter().flat_map(|(_, settings)| &settings.subnets).collect();
            if let Some((_, error)) = unrouted.into_iter().find(|(subnet, _)| task_subnets.contains(&subnet)) {
                return Err(error);
            }
        }
        let router = routing.router.as_ref().expect("it was opened, or it has the networks");
        let failed = NetworkError::file("use the network namespace of", self.config.router_directory());
        let file = router.netns.file.try_clone().map_err(failed)?;
        Ok(RouterNamespace { netlink: router.netns.netlink.clone(), file, has_fast_path: router.fast_path.is_some() })
    }

    /// Removes whatever exists of a task's attachment to its networks.
    pub(crate) async fn leave(&self, task: &TaskId) -> Result<(), NetworkError> {
        self.disconnect(task).await?;
        let mut routing = self.routing.lock().await;
        let networks = routing.joined.remove(task).unwrap_or_default();
        let is_listed = |(name, _): &(NetworkName, _)| routing.directory.networks.contains_key(name);
        if routing.router.is_none() || !*routing.has_directory.borrow() || networks.iter().all(is_listed) {
            return Ok(());
        }
        // The task may have been its network's last user. Subnet conflicts have already been reported.
        self.reconcile(&mut routing).await.map(drop)
    }

    async fn disconnect(&self, task: &TaskId) -> Result<(), NetworkError> {
        let files = self.names();
        let removed_client = files
            .remove_client(task)
            .map_err(NetworkError::file("remove DNS settings from", self.config.router_directory()))?;
        let Some(client) = removed_client else { return Ok(()) };
        self.remove_routes(task, &client).await?;
        self.release(client.addresses.iter().copied());
        // The veth pair is deleted with the namespace.
        let path = self.config.netns_path(task);
        blocking(move || netns::remove(&path).map_err(NetworkError::file("remove the network namespace", path))).await
    }

    /// Removes the routes to a task. Its addresses may be reused soon, but its namespace lives as long as any process
    /// has it open.
    async fn remove_routes(&self, task: &TaskId, client: &DnsClient) -> Result<(), NetworkError> {
        let router = self.routing.lock().await.router.as_ref().map(|router| router.netns.netlink.clone());
        let Some(router) = router else { return Ok(()) };
        let delete_routes = async {
            let Some(port) = router.link(&ifname::veth(&self.config.bridge, task)).await? else { return Ok(()) };
            for address in &client.addresses {
                let route = host(*address).output_interface(port.index).scope(RouteScope::Link);
                router.delete_route(route).await?;
                let mut networks = client.networks.iter().filter(|(_, network)| network.has(*address));
                if let Some(subnet) = networks.find_map(|(_, network)| network.ipv6) {
                    router.delete_route(ipv6::host(subnet.of(*address)).output_interface(port.index)).await?;
                }
            }
            Ok(())
        };
        delete_routes.await.map_err(NetworkError::netlink(format!("remove the routes to task {task}")))
    }
}

impl Routing {
    fn has_subnets(&self, networks: &[(NetworkName, NetworkSettings)]) -> bool {
        let subnets = self.router.as_ref().map(|router| &router.subnets);
        let is_routed = |subnet: &Subnet| subnets.is_some_and(|subnets| subnets.contains(subnet));
        networks.iter().flat_map(|(_, settings)| &settings.subnets).all(is_routed)
    }
}

struct RouterNamespace {
    netlink: Netlink,
    file: File,
    has_fast_path: bool,
}

#[derive(Clone, Copy)]
struct Ipv6Endpoint {
    subnet: Subnet6,
    address: Ipv6Addr,
}

/// Skips the networks without IPv6. The endpoint of the default route comes last.
fn to_ipv6_endpoints(endpoints: &[NetworkEndpoint]) -> Vec<Ipv6Endpoint> {
    let to_ipv6 = |endpoint: &NetworkEndpoint| {
        let subnet = endpoint.settings.ipv6?;
        Some(Ipv6Endpoint { subnet, address: subnet.of(endpoint.address) })
    };
    endpoints.iter().rev().filter_map(to_ipv6).collect()
}

/// Sets up the IPv6 addresses and routes between a container and the router.
async fn connect_ipv6(
    router: &Netlink,
    port: &str,
    container: &Netlink,
    endpoints: &[Ipv6Endpoint],
    router_mac: [u8; 6],
) -> Result<(), rtnetlink::Error> {
    let port = router.link(port).await?.ok_or(rtnetlink::Error::RequestFailed)?.index;
    let interface = container.link(CONTAINER_INTERFACE).await?.ok_or(rtnetlink::Error::RequestFailed)?;
    let mac = interface.mac.ok_or(rtnetlink::Error::RequestFailed)?;
    container.add_neighbour(interface.index, ipv6::GATEWAY, router_mac).await?;
    let via_router = |route: RouteMessageBuilder<Ipv6Addr>, address| {
        route.gateway(ipv6::GATEWAY).output_interface(interface.index).pref_source(address)
    };
    for Ipv6Endpoint { subnet, address } in endpoints.iter().copied() {
        router.add_neighbour(port, address, mac).await?;
        router.set_route(ipv6::host(address).output_interface(port)).await?;
        let _is_new = container.add_address(interface.index, address, 128).await?;
        container.set_route(via_router(ipv6::destination(subnet), address)).await?;
        container.await_local_route(address).await?;
    }
    let Some(last) = endpoints.last() else { return Ok(()) };
    container.set_route(via_router(RouteMessageBuilder::<Ipv6Addr>::new_static(), last.address)).await
}

/// Creates the veth pair, and sets up the IPv4 addresses and routes on both sides.
async fn connect_ipv4<'a>(
    RouterNamespace { netlink: router, has_fast_path, .. }: &RouterNamespace,
    pair: impl Fn() -> VethPair<'a>,
    container: &Netlink,
    endpoints: &[NetworkEndpoint],
) -> Result<(), rtnetlink::Error> {
    let VethPair { name, address, .. } = pair();
    match router.add_pair(pair()).await {
        // The existing veth's peer is in a namespace that has lost its name or is being destroyed.
        Err(error) if netlink::errno(&error) == Some(Errno::EEXIST) => {
            router.delete_link(name).await?;
            router.add_pair(pair()).await?;
        }
        result => result?,
    }
    let configure_router = async {
        let port = router.link(name).await?.ok_or(rtnetlink::Error::RequestFailed)?.index;
        if *has_fast_path {
            router.share_filters(port).await?;
        }
        for endpoint in endpoints {
            router.set_route(host(endpoint.address).output_interface(port).scope(RouteScope::Link)).await?;
            router.add_neighbour(port, endpoint.address, ifname::container_mac(address)).await?;
        }
        Ok(())
    };
    tokio::try_join!(configure_router, configure_container(container, endpoints, ifname::host_mac(address)))?;
    router.await_carrier(name).await
}

/// Configures the container's side. Traffic to a network uses the container's address on that network as its source;
/// all other traffic uses the first address.
async fn configure_container(
    netlink: &Netlink,
    endpoints: &[NetworkEndpoint],
    router_mac: [u8; 6],
) -> Result<(), rtnetlink::Error> {
    netlink.set_loopback_up().await?;
    let interface = netlink.link(CONTAINER_INTERFACE).await?.ok_or(rtnetlink::Error::RequestFailed)?.index;
    for endpoint in endpoints {
        let _is_new = netlink.add_address(interface, endpoint.address, 32).await?;
    }
    netlink.set_up(interface).await?;
    netlink.add_neighbour(interface, GATEWAY, router_mac).await?;
    netlink.set_route(host(GATEWAY).output_interface(interface).scope(RouteScope::Link)).await?;
    let via_router = |route: RouteMessageBuilder<Ipv4Addr>, address| route.gateway(GATEWAY).pref_source(address);
    for endpoint in endpoints {
        for subnet in &endpoint.settings.subnets {
            netlink.set_route(via_router(destination(*subnet), endpoint.address)).await?;
        }
    }
    let Some(first) = endpoints.first() else { return Ok(()) };
    netlink.set_route(via_router(RouteMessageBuilder::<Ipv4Addr>::new_static(), first.address)).await?;
    // In the local table, so that it overrides the container's own route for 127.0.0.0/8.
    let dns_route = via_router(host(dns::ADDRESS).output_interface(interface), first.address);
    netlink.set_route(dns_route.table_id(LOCAL_TABLE)).await
}
