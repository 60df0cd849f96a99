//! The service directory: the local and remote containers on this host's networks, and the backends of each service.
//! Pure data, built by the reconciler.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use roster_model::{
    collect::CollectBTree,
    id::{NetworkName, NodeId, ServiceId, TaskId},
    network::{NetworkSettings, NetworkView},
    remote::TunnelKey,
    spec::{RequestBalancing, Route},
};
use roster_proxy::Pool;

use crate::dns::{Entry, Zone};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directory {
    pub networks: BTreeMap<NetworkName, Arc<NetworkView>>,
    /// The replicas on any host that are running and not about to stop.
    pub replicas: Vec<Arc<Replica>>,
    /// The services whose new connections wait until a replica is ready.
    pub held: BTreeSet<ServiceId>,
    pub remote_hosts: RemoteHosts,
    pub http: HttpExposure,
}

/// The containers that serve according to their own hosts. Each is its host's tunnel address and its own address.
pub type Announcements = BTreeSet<(Ipv4Addr, Ipv4Addr)>;

/// A published TCP port, with the host's address to which it is bound.
pub(crate) type HostPort = (Option<IpAddr>, u16);

/// The traffic that passes through the HTTP proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HttpExposure {
    /// The services with `x-balance`.
    pub balanced: BTreeMap<ServiceId, RequestBalancing>,
    /// Their published ports.
    pub ports: BTreeMap<HostPort, Pool>,
    pub routes: Vec<(Route, Pool)>,
    /// The ports on which this host's tasks get requests from proxies, even if they have left load balancing.
    pub tasks: BTreeMap<TaskId, RequestBalancing>,
    /// The name of the replica at each address of these services.
    pub names: BTreeMap<Ipv4Addr, String>,
    pub challenges: BTreeMap<String, String>,
    pub trusted_proxies: Vec<String>,
}

/// The other hosts, and the routes to their containers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemoteHosts {
    /// This host's tunnel address. `None`: it neither receives nor sends container traffic.
    pub own: Option<Ipv4Addr>,
    /// This host's WireGuard public key, as the other hosts know it.
    pub own_key: Option<TunnelKey>,
    /// The tunnel's UDP port, the same on all hosts.
    pub port: u16,
    pub encrypted: bool,
    /// This host is shutting down or has lost its containers, so it must look unresponsive to other hosts.
    pub ignores_probes: bool,
    /// Local containers that do not serve, while no leader can tell other hosts so.
    pub withdrawn: BTreeSet<Ipv4Addr>,
    /// Local containers that serve, for the same purpose. `None` while there is a leader.
    pub announced: Option<BTreeSet<Ipv4Addr>>,
    pub hosts: BTreeMap<Ipv4Addr, Host>,
    /// Maps a container's address to its host.
    pub container_routes: BTreeMap<Ipv4Addr, Ipv4Addr>,
    /// Maps the same addresses to their tasks, because a replacement may take over an address.
    pub tasks: BTreeMap<Ipv4Addr, TaskId>,
    /// Networks that have no container on this host, but that published ports forward to.
    pub networks: BTreeMap<NetworkName, NetworkSettings>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    pub node: NodeId,
    /// The host is not expected to respond.
    pub silent: bool,
    pub key: Option<TunnelKey>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replica {
    pub service: ServiceId,
    /// `web.2`
    pub name: Arc<str>,
    /// Its DNS names from a templated host name, in lower case.
    pub host_names: Vec<String>,
    /// Not a `BTreeMap`, which allocates room for eleven entries: there may be thousands of replicas, most with one
    /// address.
    pub addresses: Box<[(NetworkName, Ipv4Addr)]>,
    /// False: its healthcheck has not succeeded yet, or its node is Down.
    pub ready: bool,
    /// Its readiness keeps it out of load balancing, even if no other replica is ready.
    pub excluded: bool,
    pub node_is_down: bool,
}

/// The backends of each virtual address.
pub(super) type Targets = BTreeMap<Ipv4Addr, Target>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) containers: Vec<Ipv4Addr>,
    /// Session affinity: a client always reaches the same container.
    pub(super) affinity: bool,
    /// There is no container for the moment, and new connections wait instead of being refused.
    pub(super) is_held: bool,
}

/// The backend addresses of each service on each network.
type Backends<'a> = BTreeMap<(&'a NetworkName, &'a ServiceId), Vec<Ipv4Addr>>;

impl RemoteHosts {
    /// Drops a node that has this host's address, such as a Down node that had it before. The kernel rejects routes
    /// through it.
    pub(super) fn drop_own_address(&mut self) {
        if let Some(own) = self.own
            && self.hosts.remove(&own).is_some()
        {
            self.container_routes.retain(|_, host| *host != own);
        }
    }
}

impl Directory {
    /// Whether this host needs no route to any network.
    pub(super) fn is_empty(&self) -> bool {
        self.networks.is_empty() && self.remote_hosts.networks.is_empty()
    }

    /// Removes all IPv6 subnets, for a host without IPv6.
    pub(super) fn disable_ipv6(&mut self) {
        for view in self.networks.values_mut().filter(|view| view.settings.ipv6.is_some()) {
            Arc::make_mut(view).settings.ipv6 = None;
        }
        self.remote_hosts.networks.values_mut().for_each(|settings| settings.ipv6 = None);
    }

    /// The healthy replicas of each service or, if it has none, those that are still starting. Otherwise cluster
    /// members that must find each other before becoming healthy would never come up.
    fn backends(&self) -> Backends<'_> {
        preferring(self.replicas.iter().filter(|replica| !replica.excluded), |replica| replica.ready)
    }

    fn has_ready_replica(&self, service: &ServiceId) -> bool {
        self.replicas.iter().any(|replica| replica.ready && replica.service == *service)
    }

    pub(super) fn targets(&self) -> Targets {
        let mut backends = self.backends();
        let mut targets = BTreeMap::new();
        for (network, view) in &self.networks {
            for (service, endpoint) in &view.services {
                let is_held = self.held.contains(service) && !self.has_ready_replica(service);
                let containers =
                    if is_held { Vec::new() } else { backends.remove(&(network, service)).unwrap_or_default() };
                let target = Target { containers, affinity: endpoint.affinity, is_held };
                targets.extend(endpoint.address.map(|address| (address, target)));
            }
        }
        targets
    }

    /// The DNS zone of each network.
    pub(super) fn zones(&self) -> BTreeMap<NetworkName, Zone> {
        let backends = self.backends();
        // Replicas that are still starting are included: members of a cluster wait for each other by `tasks.NAME`.
        let running = preferring(self.replicas.iter(), |replica| !replica.node_is_down);
        let mut zones: BTreeMap<NetworkName, Zone> = BTreeMap::new();
        for (network, view) in &self.networks {
            let zone = zones.entry(network.clone()).or_default();
            zone.ranges = view.settings.subnets.iter().map(|subnet| (subnet.network(), subnet.prefix())).collect();
            zone.ipv6 = view.settings.ipv6;
            for (service, endpoint) in &view.services {
                let among = |all: &Backends<'_>| all.get(&(network, service)).cloned().unwrap_or_default();
                let stands_for = endpoint.address.map_or_else(|| among(&backends), |address| vec![address]);
                zone.hosts.extend(endpoint.address.map(|address| (address, service.name.as_str().into())));
                let aliases = endpoint.aliases.iter().map(|alias| alias.to_ascii_lowercase());
                for name in aliases.chain([service.name.to_string()]).collect_set() {
                    zone.add(format!("tasks.{name}").into(), service, among(&running), false);
                    zone.add(name.into(), service, stands_for.clone(), endpoint.address.is_some());
                }
            }
        }
        for replica in &self.replicas {
            for (network, address) in &replica.addresses {
                let Some(zone) = zones.get_mut(network) else { continue };
                zone.add(replica.name.clone(), &replica.service, vec![*address], false);
                zone.hosts.insert(*address, replica.name.clone());
            }
        }
        self.add_host_names(&mut zones);
        zones
    }

    /// Adds the replicas' host names, except those that are names of services or replicas in the same stack. A host
    /// name that several replicas have resolves to all of them.
    fn add_host_names(&self, zones: &mut BTreeMap<NetworkName, Zone>) {
        let mut records = Vec::new();
        for replica in self.replicas.iter().filter(|replica| !replica.host_names.is_empty()) {
            for (network, address) in &replica.addresses {
                let is_free = |name: &&String| {
                    let entries = zones.get(network).and_then(|zone| zone.names.get(name.as_str()));
                    entries.into_iter().flatten().all(|entry| entry.stack != replica.service.stack)
                };
                records.extend(replica.host_names.iter().filter(is_free).map(|name| (network, name, replica, address)));
            }
        }
        for (network, name, replica, address) in records {
            let Some(zone) = zones.get_mut(network) else { continue };
            zone.add(name.as_str().into(), &replica.service, vec![*address], false);
            zone.host_names.insert(*address, name.as_str().into());
        }
    }
}

/// For each service the preferred replicas, or the others if it has none.
fn preferring<'a>(
    replicas: impl Iterator<Item = &'a Arc<Replica>> + Clone,
    is_preferred: impl Fn(&Replica) -> bool,
) -> Backends<'a> {
    let of = |preferred: bool| {
        let mut found = Backends::new();
        for replica in replicas.clone().filter(|replica| is_preferred(replica) == preferred) {
            for (network, address) in &replica.addresses {
                found.entry((network, &replica.service)).or_default().push(*address);
            }
        }
        found.values_mut().for_each(|addresses| addresses.sort_unstable());
        found
    };
    let mut all = of(false);
    all.extend(of(true));
    all
}

impl Zone {
    /// Adds a DNS name. Several services of a stack may share a name, which then resolves to all of them.
    fn add(&mut self, name: Arc<str>, service: &ServiceId, addresses: Vec<Ipv4Addr>, stable: bool) {
        let entries = self.names.entry(name).or_insert_with(|| Vec::with_capacity(1));
        match entries.iter_mut().find(|entry| entry.stack == service.stack) {
            Some(entry) => {
                entry.addresses.extend(addresses);
                entry.stable &= stable;
            }
            None => entries.push(Entry { stack: service.stack.clone(), addresses, stable }),
        }
    }
}
