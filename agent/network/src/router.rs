//! The router: a network namespace between the host and all containers that are on networks.
//!
//! Each container is attached by one routed veth pair, without a bridge, so that every packet passes through the
//! router's rules ([`rules`]). To the host, the router is just another container on its bridge, and all outbound
//! container traffic has the router's address as its source.
//!
//! The host's own namespace is not used because Docker, ufw and firewalld drop forwarded and incoming traffic there by
//! default. No other program has rules in the router, so containers reach each other, service addresses and the DNS
//! server regardless of the host's firewall, and one firewall rule for the bridge allows all their outbound traffic.
//! Programs on the host also do not see an interface per container.
//!
//! Guarantees: a network's subnet is routed before its first container starts; a container's network exists as long as
//! the container, even if the latest directory omits it. The router is created for the first network, and then
//! stays like the bridge, because creating it takes several times as long as starting a container.

mod arp;
mod failover;
mod failover_rules;
mod fast_path;
mod half_closed;
mod join;
mod liveness;
mod load;
mod probe;
mod proxy;
mod requests;
pub(super) mod rules;
mod subnets;
mod tunnel;
mod wireguard;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use roster_model::{
    collect::CollectBTree,
    id::{NetworkName, TaskId},
    network::NetworkSettings,
    subnet6::Subnet6,
};
use roster_proxy::Supervisor;
use roster_util::error::Chain;
use roster_util::task::blocking;
use rtnetlink::RouteMessageBuilder;
use tokio::sync::{Mutex, Notify, watch};
use tracing::{info, warn};

use self::{
    fast_path::FastPath,
    rules::{Rules, Uplink},
    tunnel::Tunnel,
};
use super::{
    Keyring, NetworkConfig, NetworkError, backends,
    bridge::Bridge,
    directory::{Announcements, Directory, RemoteHosts},
    dns::{Zone, files::Files, process},
    firewall::Firewall,
    http::Redirects,
    ifname,
    netfilter::Netfilter,
    netlink::{Link, Netlink},
    netns::{self, Netns, Settings},
    nft,
    refusals::RefusalCounters,
    subnet::Subnet,
};
use crate::ipv6_addresses;

/// The containers' gateway address. It is assigned once, to the router's loopback, and shared by all of them.
const GATEWAY: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 1);

/// The router's sysctls. `rp_filter` accepts a container's packets only if they have its own source address.
const SETTINGS: Settings = &[
    ("ipv4/ip_forward", "1"),
    // Report packets that exceed the path MTU between two hosts to their sender instead of dropping them silently.
    ("ipv4/ip_forward_use_pmtu", "1"),
    ("ipv4/conf/all/rp_filter", "1"),
    ("ipv4/conf/default/rp_filter", "1"),
    ("ipv4/conf/all/route_localnet", "1"),
    ("ipv4/conf/all/send_redirects", "0"),
    ("ipv4/conf/default/send_redirects", "0"),
    ("ipv6/conf/all/disable_ipv6", "1"),
    ("ipv6/conf/default/disable_ipv6", "1"),
];

/// Without this sysctl, conntrack treats late packets as invalid, so they pass without NAT and reset the connection.
/// The file exists only once the namespace has rules that use conntrack.
const LIBERAL: &str = "/proc/sys/net/netfilter/nf_conntrack_tcp_be_liberal";

#[derive(Debug)]
pub(crate) struct Router {
    config: NetworkConfig,
    /// For the host's namespace.
    netlink: Netlink,
    bridge: Arc<Bridge>,
    firewall: Arc<Firewall>,
    pub(crate) keyring: Keyring,
    /// Whether a problem on this host keeps its containers from reaching those on other hosts.
    pub(crate) is_cut_off: watch::Sender<bool>,
    pub(crate) announcements: watch::Sender<Announcements>,
    routing: Mutex<Routing>,
    /// Locked after `routing`.
    pub(crate) proxy: Mutex<Supervisor>,
    /// Notified when a directory has containers on other hosts.
    has_peers: Notify,
    /// The addresses whose conntrack entries may be stale: their container was removed, or its host has failed.
    released: watch::Sender<BTreeSet<Ipv4Addr>>,
}

#[derive(Debug, Default)]
struct Routing {
    router: Option<OpenRouter>,
    directory: Directory,
    /// Whether `directory` is valid for the current router. Initially false for a router adopted from an earlier agent.
    has_directory: watch::Sender<bool>,
    /// The networks of all containers that are connected.
    joined: Joined,
    tunnel_error: Option<TunnelError>,
    missed: probe::Missed,
    /// The hosts that have replied to a probe, so that a firewall is unlikely to be why they are silent.
    has_responded: BTreeSet<Ipv4Addr>,
    /// The hosts with containers that have not answered a probe since this host rotated its WireGuard key.
    may_lack_key: BTreeSet<Ipv4Addr>,
    liveness: liveness::Liveness,
    /// Subnets that conflict with an address or route of this host and have already been logged.
    unrouted: BTreeSet<Subnet>,
    repair_rounds: usize,
    probe_rounds: usize,
    proxy: proxy::ProxyState,
}

/// Why the containers of other hosts are unreachable.
#[derive(Debug)]
struct TunnelError {
    /// This host's tunnel address. `port` is the tunnel port of all hosts.
    own: Ipv4Addr,
    port: u16,
    encrypted: bool,
    why: String,
}

/// Subnets that could not be routed, each with the reason.
type Unrouted = Vec<(Subnet, NetworkError)>;

type Joined = BTreeMap<TaskId, Vec<(NetworkName, NetworkSettings)>>;

/// The router's namespace, and what this process has configured in it.
#[derive(Debug)]
struct OpenRouter {
    netns: Netns,
    netfilter: Arc<Netfilter>,
    uplink: Uplink,
    /// The router's address on the host's bridge.
    address: Ipv4Addr,
    /// The loaded rules, with their nftables generation.
    loaded: Option<(u32, Rules)>,
    /// Whether there may be UDP flows from before the last full reload, which reset their counter.
    has_uncounted_flows: bool,
    subnets: BTreeSet<Subnet>,
    /// The routed IPv6 subnets. `None`: the router has no IPv6 connection.
    v6: Option<BTreeSet<Subnet6>>,
    zones: BTreeMap<NetworkName, Zone>,
    tunnel: Option<Tunnel>,
    /// The state of request counting. `None`: unknown, because an earlier agent may have left some.
    counted: Option<requests::Counted>,
    refusals: RefusalCounters,
    fast_path: Option<FastPath>,
}

impl Router {
    pub(crate) fn new(config: NetworkConfig, netlink: Netlink, bridge: Arc<Bridge>, firewall: Arc<Firewall>) -> Self {
        let keyring = Keyring::open(&config.run_dir, config.saved_key.as_deref());
        Self {
            proxy: Mutex::new(Supervisor::new(config.proxy.clone(), config.run_dir.join("proxy"))),
            config,
            netlink,
            bridge,
            firewall,
            keyring,
            is_cut_off: watch::Sender::default(),
            announcements: watch::Sender::default(),
            routing: Mutex::default(),
            has_peers: Notify::new(),
            released: watch::Sender::default(),
        }
    }

    pub(crate) async fn announce_next_key(&self) -> Result<(), NetworkError> {
        self.keyring.announce_next_key(&self.routing.lock().await.directory.remote_hosts)
    }

    pub(crate) async fn remove(&self) -> Result<(), NetworkError> {
        let routing = &mut *self.routing.lock().await;
        let results = [self.remove_proxy(routing).await, self.close_router(routing).await];
        NetworkError::all(results.into_iter().filter_map(Result::err).collect())
    }

    /// Applies the directory: the DNS records, virtual addresses and routes that containers on networks see.
    pub(crate) async fn apply_directory(&self, directory: &Directory) -> Result<(), NetworkError> {
        let mut routing = self.routing.lock().await;
        let previous = std::mem::replace(&mut routing.directory, directory.clone());
        routing.directory.remote_hosts.drop_own_address();
        self.track_remote_containers(&mut routing, &previous.remote_hosts);
        if !ipv6_addresses::has_ipv6() {
            routing.directory.disable_ipv6();
        }
        routing.has_directory.send_replace(true);
        if self.keyring.use_next_key(&directory.remote_hosts).await? && directory.remote_hosts.encrypted {
            routing.may_lack_key = directory.remote_hosts.container_routes.values().copied().collect_set();
        }
        self.firewall.allow_tunnel_hosts(&directory.remote_hosts).await?;
        if directory.is_empty() && !self.config.router_directory().exists() {
            self.update_table(&mut routing).await;
            return Ok(());
        }
        let unrouted = self.reconcile(&mut routing).await?;
        let own = directory.networks.values().flat_map(|view| &view.settings.subnets).collect_set();
        let (own, others): (Unrouted, Unrouted) = unrouted.into_iter().partition(|(subnet, _)| own.contains(subnet));
        for (_, error) in others.iter().filter(|(subnet, _)| !routing.unrouted.contains(subnet)) {
            warn!("some ports that the cluster publishes are not served on this host: {}", Chain(error));
        }
        routing.unrouted = others.into_iter().map(|(subnet, _)| subnet).collect_set();
        NetworkError::all(own.into_iter().map(|(_, error)| error).collect())
    }

    async fn close_router(&self, routing: &mut Routing) -> Result<(), NetworkError> {
        let directory = self.config.router_directory();
        if !directory.exists() {
            return Ok(());
        }
        let mut errors = Vec::new();
        if let Some(mut router) = routing.router.take() {
            if router.v6.is_some() {
                errors.extend(self.route_ipv6(&mut router, &BTreeSet::new()).await.err());
            }
            for subnet in &router.subnets {
                errors.extend(self.unroute(&router, *subnet).await.err());
            }
        }
        self.firewall.set_routed(Vec::new());
        errors.extend(self.bridge.delete_pair(&ifname::router(&self.config.bridge)).await.err());
        errors.extend(self.delete_router_neighbours().await.err());
        let removed = blocking(move || {
            process::end(&directory).map_err(NetworkError::file("stop the DNS server in", &directory))?;
            let netns = directory.join(process::NETNS);
            netns::remove(&netns).map_err(NetworkError::file("remove the network namespace", netns))?;
            fs::remove_dir_all(&directory).map_err(NetworkError::file("remove", directory))
        });
        errors.extend(removed.await.err());
        NetworkError::all(errors)
    }

    /// The next router has another address, so its entries would not replace these.
    async fn delete_router_neighbours(&self) -> Result<(), NetworkError> {
        let Some(bridge) = self.bridge.link(&self.config.bridge).await? else { return Ok(()) };
        let deleted = self.netlink.delete_permanent_neighbours(bridge.index).await;
        deleted.map_err(NetworkError::netlink("delete the router's neighbour entries"))
    }

    /// Reconciles the router with `routing`. Very cheap if nothing differs.
    async fn reconcile(&self, routing: &mut Routing) -> Result<Unrouted, NetworkError> {
        let mut router = match routing.router.take() {
            Some(router) => router,
            None => self.open_router(routing).await?,
        };
        let result = self.update(&mut router, routing).await;
        self.firewall.set_routed(router.subnets.iter().copied().collect());
        routing.router = Some(router);
        result
    }

    async fn update(&self, router: &mut OpenRouter, routing: &mut Routing) -> Result<Unrouted, NetworkError> {
        let networks = routing.networks();
        let container_routes = tunnel::container_routes(&routing.directory.remote_hosts, networks.values());
        self.update_tunnel(router, routing, &container_routes).await;
        let subnets: BTreeSet<Subnet> = networks.values().flat_map(|settings| &settings.subnets).copied().collect_set();
        let unrouted = self.route_networks(router, &networks).await?;
        let directory = backends::filter_directory(&routing.directory, &routing.unresponsive_addresses());
        let rules = Rules::new(router.uplink, networks.values(), &directory.targets(), &routing.directory.remote_hosts);
        let zones = directory.zones();
        let (table, redirects) = routing.plan_proxy(&directory, Some(router));
        // The proxy must know each destination for as long as the rules redirect it.
        let remaining = routing.proxy.redirects.shared_with(&redirects);
        if remaining != routing.proxy.redirects {
            router.load(rules.clone().redirecting(&remaining, router.address)).await?;
        }
        let redirects =
            if self.apply_table(routing, table, Some(router)).await { redirects } else { Redirects::default() };
        router.load(rules.redirecting(&redirects, router.address)).await?;
        routing.proxy.redirects = redirects;
        if let Err(error) = self.prune_tunnel(router, &routing.directory.remote_hosts, &container_routes).await {
            warn!("{}; the next change tries again", Chain(&error));
        }
        for subnet in router.subnets.difference(&subnets).copied().collect::<Vec<_>>() {
            self.unroute(router, subnet).await?;
            let removed = self.names().remove_host_network_client(subnet);
            removed.map_err(NetworkError::file("remove DNS settings from", self.config.router_directory()))?;
            router.subnets.remove(&subnet);
        }
        self.write_zones(router, zones).map(|()| unrouted)
    }

    /// Sets up the tunnel to other hosts. A failure is only recorded, because local networking works without it.
    async fn update_tunnel(
        &self,
        router: &mut OpenRouter,
        routing: &mut Routing,
        container_routes: &BTreeMap<IpAddr, IpAddr>,
    ) {
        let RemoteHosts { own, port, encrypted, .. } = routing.directory.remote_hosts;
        match (self.reach(router, &routing.directory.remote_hosts, container_routes).await, own) {
            (Ok(()), Some(_)) => routing.tunnel_error = None,
            (Err(error), Some(own)) => {
                let why = Chain(&error).to_string();
                if routing.tunnel_error.as_ref().is_none_or(|problem| problem.why != why) {
                    warn!("this host's containers cannot communicate with those on other hosts: {why}");
                }
                routing.tunnel_error = Some(TunnelError { own, port, encrypted, why });
            }
            // The controller sends no tunnel address while this host reports that it cannot use the tunnel.
            (_, None) => {
                if let Some(problem) = &mut routing.tunnel_error {
                    (problem.port, problem.encrypted) = (port, encrypted);
                }
            }
        }
        self.is_cut_off.send_replace(routing.tunnel_error.is_some());
    }

    /// Adapts the router to a new MTU of the host's uplink. A brief loss of the default route changes nothing.
    pub(super) async fn reconcile_mtu(&self) -> Result<(), NetworkError> {
        let mut routing = self.routing.lock().await;
        let Some(router) = &mut routing.router else { return Ok(()) };
        let Some(mtu) = self.bridge.uplink_mtu().await? else { return Ok(()) };
        // The link to the host is never lowered, because running containers keep their MTU. The host reports packets
        // that are too large for its uplink, whereas a veth would drop them silently.
        let raised = async {
            self.netlink.raise_mtu(&ifname::router(&self.config.bridge), mtu).await?;
            router.netns.netlink.raise_mtu(ifname::CONTAINER_INTERFACE, mtu).await
        };
        raised.await.map_err(NetworkError::netlink("raise the MTU of the containers' router"))?;
        if router.tunnel.take_if(|tunnel| tunnel.uplink_mtu != mtu).is_none() {
            return Ok(());
        }
        info!(mtu, "the host's MTU has changed; updating the tunnel to other hosts");
        // Subnet conflicts have already been reported.
        self.reconcile(&mut routing).await.map(drop)
    }

    /// Retries opening the tunnel. The cause of the failure may be gone: a module was loaded, or a port was freed.
    async fn retry_tunnel(&self, routing: &mut Routing) -> Result<(), NetworkError> {
        let Routing { router: Some(router), tunnel_error: Some(problem), .. } = routing else { return Ok(()) };
        let Ok(tunnel) = self.open_tunnel(router, problem.own, problem.port, problem.encrypted).await else {
            return Ok(());
        };
        router.tunnel = Some(tunnel);
        if routing.directory.remote_hosts.own.is_some() {
            // The failure may have been in the routes through the tunnel, so apply them now.
            return self.reconcile(routing).await.map(drop);
        }
        // The controller sends the other hosts once this host reports that it can reach them.
        routing.tunnel_error = None;
        self.is_cut_off.send_replace(false);
        Ok(())
    }

    /// Whether any local container, or any container behind a published port, is reachable over IPv6.
    pub(super) async fn has_ipv6_networks(&self) -> bool {
        let routing = self.routing.lock().await;
        routing.router.as_ref().and_then(|router| router.v6.as_ref()).is_some_and(|subnets| !subnets.is_empty())
    }

    fn write_zones(&self, router: &mut OpenRouter, zones: BTreeMap<NetworkName, Zone>) -> Result<(), NetworkError> {
        let files = self.names();
        let write = || -> io::Result<()> {
            for (network, zone) in zones.iter().filter(|(network, zone)| router.zones.get(*network) != Some(*zone)) {
                files.write_zone(network, zone)?;
            }
            // An adopted router may have the zones of any networks.
            if router.zones.is_empty() || !router.zones.keys().eq(zones.keys()) {
                files.keep_zones(&zones.keys().collect_set())?;
            }
            Ok(())
        };
        match write() {
            Ok(()) => router.zones = zones,
            Err(error) => {
                router.zones = BTreeMap::new();
                return Err(NetworkError::file("write DNS records to", self.config.router_directory())(error));
            }
        }
        Ok(())
    }

    /// Every container that is attached to networks, with its networks.
    pub(super) fn connected(&self) -> Result<Joined, NetworkError> {
        let clients = self
            .names()
            .clients()
            .map_err(NetworkError::file("read DNS settings from", self.config.router_directory()))?;
        Ok(clients.into_iter().map(|(task, client)| (task, client.networks)).collect_map())
    }

    /// Adopts the existing router and its containers, or creates a new router.
    async fn open_router(&self, routing: &mut Routing) -> Result<OpenRouter, NetworkError> {
        let bridge = self.bridge.ensure().await?;
        let directory = self.config.router_directory();
        self.names().make().map_err(NetworkError::file("create the directory", &directory))?;
        let path = directory.join(process::NETNS);
        let failed = || NetworkError::file("create or open the network namespace", &path);
        let netns = netns::open_or_create(path.clone(), SETTINGS).await.map_err(failed())?;
        let netfilter = netns::within(&netns.file, Netfilter::open).and_then(|opened| opened).map_err(failed())?;
        let address = self.connect_router(bridge, &netns).await?;
        let uplink = Uplink { host: self.config.subnet.gateway(), subnet: self.config.subnet };
        // A DNS server in a namespace that has lost its name is unreachable, so stop it.
        if netns.is_new {
            let ended = directory.clone();
            let ended = blocking(move || process::end(&ended)).await;
            ended.map_err(NetworkError::file("stop the DNS server in", &directory))?;
        }
        let mut router = OpenRouter {
            netns,
            netfilter: Arc::new(netfilter),
            uplink,
            address,
            loaded: None,
            has_uncounted_flows: true,
            subnets: self.routed_by(bridge).await?,
            v6: None,
            zones: BTreeMap::new(),
            tunnel: None,
            counted: None,
            refusals: RefusalCounters::default(),
            fast_path: None,
        };
        if router.netns.is_new {
            for subnet in std::mem::take(&mut router.subnets) {
                self.unroute(&router, subnet).await?;
            }
            // Load rules first, so that no traffic passes unfiltered.
            router.load(Rules::none(uplink)).await?;
            let liberal = netns::within(&router.netns.file, || fs::write(LIBERAL, "1")).and_then(|written| written);
            liberal.map_err(NetworkError::file("turn on", LIBERAL))?;
            routing.has_directory.send_replace(true);
        }
        half_closed::extend_timeouts(&router.netns);
        match self.open_fast_path(&router.netns).await {
            Ok(path) => router.fast_path = path,
            Err(error) => warn!("the containers' network works without its fast path: {}", Chain(&error)),
        }
        routing.joined.extend(self.connected()?);
        self.ensure_dns_server().await?;
        Ok(router)
    }

    /// Makes the router a port of the bridge. Returns its address there.
    async fn connect_router(&self, bridge: u32, netns: &Netns) -> Result<Ipv4Addr, NetworkError> {
        let name = ifname::router(&self.config.bridge);
        let address = match self.bridge.existing_pair(&name, bridge, netns).await? {
            Some(address) => address,
            None => {
                // After a change of the bridge's name, the router is still attached to the former bridge.
                let deleted = netns.netlink.delete_link(ifname::CONTAINER_INTERFACE).await;
                deleted.map_err(NetworkError::netlink("disconnect the containers' router from another bridge"))?;
                self.bridge.add_pair(&name, bridge, netns).await?
            }
        };
        self.bridge.set_port(&name, ifname::ROUTER_ALIAS).await?;
        self.bridge.configure(&name, &netns.netlink, address, "the router").await?;
        let steps = async {
            let (inside, outside) = (&netns.netlink, &self.netlink);
            inside.add_address(1, GATEWAY, 32).await?;
            let own = inside.link(ifname::CONTAINER_INTERFACE).await?.ok_or(rtnetlink::Error::RequestFailed)?;
            let port = outside.link(&name).await?.ok_or(rtnetlink::Error::RequestFailed)?;
            // Static entries keep containers on the bridge from impersonating the host to the router, or vice versa.
            let host = outside.link_at(bridge).await?.and_then(|link| link.mac);
            if let Some(mac) = host {
                inside.add_neighbour(own.index, self.config.subnet.gateway(), mac).await?;
            }
            let mac = ifname::container_mac(address);
            outside.add_neighbour(bridge, address, mac).await?;
            outside.pin(port.index, mac).await
        };
        steps.await.map_err(NetworkError::netlink("connect the containers' router"))?;
        Ok(address)
    }

    /// Repairs the router and returns what was missing. Costs a few dozen syscalls if nothing was.
    pub(super) async fn repair(&self) -> Result<Vec<String>, NetworkError> {
        let mut routing = self.routing.lock().await;
        self.retry_tunnel(&mut routing).await?;
        routing.repair_rounds = routing.repair_rounds.wrapping_add(1);
        let Some(router) = &routing.router else { return Ok(Vec::new()) };
        let has_directory = *routing.has_directory.borrow();
        let is_cut_off = match &router.tunnel {
            Some(tunnel) => !tunnel.is_whole(&router.netns.netlink).await,
            None => false,
        };
        let mut missing = Vec::new();
        let port = self.bridge.link(&ifname::router(&self.config.bridge)).await?;
        let is_connected = |port: &Link| port.controller.is_some() && port.is_up;
        if !port.as_ref().is_some_and(is_connected) || !self.has_host_routes(router, routing.repair_rounds).await? {
            missing.push("the containers' router was not connected".to_owned());
            routing.router = None;
        } else if has_directory && router.loaded.as_ref().map(|(at, _)| *at) != nft::generation(&router.netfilter).ok()
        {
            missing.push("the rules of the containers' router were changed".to_owned());
        }
        if is_cut_off {
            missing.push("the tunnel to other hosts was missing".to_owned());
            if let Some(router) = &mut routing.router {
                router.tunnel = None;
            }
        }
        let directory = self.config.router_directory();
        if process::holder(&directory).map_err(NetworkError::file("check the DNS server in", directory))?.is_none() {
            missing.push("the containers' DNS server was not running".to_owned());
        }
        if missing.is_empty() {
            return Ok(missing);
        }
        match has_directory {
            // Subnet conflicts have already been reported.
            true => drop(self.reconcile(&mut routing).await?),
            false => routing.router = Some(self.open_router(&mut routing).await?),
        }
        self.ensure_dns_server().await.map(|()| missing)
    }

    /// Adopts the router that an earlier agent set up for containers that are still running.
    pub(super) async fn adopt(&self) -> Result<(), NetworkError> {
        let mut routing = self.routing.lock().await;
        if routing.router.is_none() && self.config.router_directory().join(process::NETNS).exists() {
            // Its rules and DNS records are updated when the first directory arrives.
            routing.router = Some(self.open_router(&mut routing).await?);
        }
        Ok(())
    }

    async fn ensure_dns_server(&self) -> Result<(), NetworkError> {
        let ensured = process::ensure(&self.config.name_server, &self.config.router_directory()).await;
        ensured.map_err(NetworkError::file("start the containers' DNS server", self.config.router_directory()))
    }

    fn names(&self) -> Files {
        Files::new(self.config.router_directory())
    }
}

impl Routing {
    /// All networks that have a local container or that a published port forwards to.
    fn networks(&self) -> BTreeMap<NetworkName, NetworkSettings> {
        let mut networks = self.directory.remote_hosts.networks.clone();
        networks.extend(self.joined.values().flatten().cloned());
        networks.extend(self.directory.networks.iter().map(|(name, view)| (name.clone(), view.settings.clone())));
        networks
    }
}

fn host(address: Ipv4Addr) -> RouteMessageBuilder<Ipv4Addr> {
    RouteMessageBuilder::<Ipv4Addr>::new_static().destination_prefix(address, 32)
}
