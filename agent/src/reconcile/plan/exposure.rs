//! Decides which containers get traffic through this host's published ports and DNS names.
//!
//! The inputs are the assignment set, the state of the local tasks, and the replicas on other hosts that the controller
//! reports. A local container gets traffic while it [`stays_up`] and its checks say that it is serving.

mod http;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

use roster_agent_containers::{Exposure, Phase};
use roster_agent_network::{Directory, Host, Publication, RemoteHosts, Replica};
use roster_model::{
    assignment::{Assignment, AssignmentSet, PublishedPort},
    collect::CollectBTree,
    id::{NetworkName, ServiceId, Slot, TaskId},
    network::NetworkSettings,
    private_ports::allowed_sources,
    remote::{Remote, RemoteReplica, Replacement, Standing},
    spec::{NetworkMode, Protocol},
    task::{Desired, Readiness},
};

use super::Partner;
use crate::reconcile::{local::LocalTask, step::Step};

type PortKey = (Option<IpAddr>, u16, Protocol);
type PortBackends = BTreeMap<PortKey, BTreeSet<(Ipv4Addr, u16)>>;

/// The containers that ports and names lead to. The local ones are added first, then those on other hosts.
#[derive(Default)]
struct Backends<'a> {
    ports: PortBackends,
    /// The replicas that have DNS names.
    replicas: Vec<Arc<Replica>>,
    /// The local tasks that get traffic, with their addresses.
    serving: Vec<(&'a TaskId, Ipv4Addr)>,
    /// The local tasks that a port or a name leads to.
    local_tasks: BTreeSet<TaskId>,
    /// The ports that a local replica of a global service serves. They do not forward to other hosts.
    local_only_ports: BTreeSet<PortKey>,
}

/// Returns the step that updates ports and DNS, or `None` if they are up to date. For the `held` services and ports,
/// connections wait if there is no replica.
pub fn publish(
    set: &AssignmentSet,
    remote: &Remote,
    held: &[&Replacement],
    tasks: &BTreeMap<TaskId, LocalTask>,
    has_leader: bool,
    published: Option<&Exposure>,
) -> Option<Step> {
    let (exposure, backend_tasks) = compute_exposure(set, remote, held, tasks, has_leader);
    (published != Some(&exposure)).then_some(Step::Publish { exposure, backend_tasks })
}

/// Also returns the local tasks that a port or a name leads to.
fn compute_exposure(
    set: &AssignmentSet,
    remote: &Remote,
    held: &[&Replacement],
    tasks: &BTreeMap<TaskId, LocalTask>,
    has_leader: bool,
) -> (Exposure, BTreeSet<TaskId>) {
    let mut backends = Backends::default();
    let mut shared_names = BTreeMap::new();
    for (id, assignment) in &set.tasks {
        let Some(local) = tasks.get(id).filter(|local| stays_up(assignment, local)) else { continue };
        if Partner::for_assignment(Some(assignment), tasks) == Partner::Exited {
            continue;
        }
        let names = roster_agent_network::shared_names(network_namespace_owner(set, assignment), &set.networks);
        if !names.is_empty() {
            shared_names.insert(id.clone(), names);
        }
        backends.add_local_task(set, id, assignment, local);
    }
    // A held port has no backend until a replica is ready, not even one on a node that is shutting down.
    for port in held.iter().flat_map(|held| &held.ports).filter(|port| port.protocol == Protocol::Tcp) {
        backends.ports.entry(port_key(port)).or_default();
    }
    let mut remote_hosts = backends.add_remote_replicas(set, remote, has_leader);
    // After a reboot, other hosts route to this one's former containers until a leader tells them otherwise.
    let has_lost_container = set.tasks.keys().any(|id| tasks.get(id).is_some_and(LocalTask::is_lost));
    remote_hosts.ignores_probes = has_lost_container && backends.local_tasks.is_empty();
    // Without a leader, this host itself must tell the others which of its containers serve.
    if !has_leader {
        remote_hosts.withdrawn = addresses(set.tasks.values().filter(|assignment| !is_serving(assignment, tasks)));
        let serving = backends.serving.iter().map(|(_, address)| *address);
        remote_hosts.announced = (!remote_hosts.hosts.is_empty()).then(|| serving.collect_set());
    }
    let ports = publications(backends.ports, set, remote, held, &remote_hosts);
    let mut directory = Directory {
        networks: set.networks.clone(),
        replicas: backends.replicas,
        held: held.iter().map(|held| held.service.clone()).collect_set(),
        remote_hosts,
        http: Default::default(),
    };
    directory.http = http::exposure(set, remote, held, &backends.serving, &directory, &ports);
    (Exposure { ports, directory, shared_names }, backends.local_tasks)
}

/// The task whose network namespace, and so whose hosts file, a container uses. Usually that is its own task.
fn network_namespace_owner<'a>(set: &'a AssignmentSet, assignment: &'a Assignment) -> &'a Assignment {
    match (&assignment.spec.network, &assignment.shares_with) {
        (NetworkMode::Service(_), Some(partner)) => set.tasks.get(partner).unwrap_or(assignment),
        _ => assignment,
    }
}

/// Completes each port with its backends' IPv6 addresses, its affinity and its allowed sources.
fn publications(
    ports: PortBackends,
    set: &AssignmentSet,
    remote: &Remote,
    held: &[&Replacement],
    hosts: &RemoteHosts,
) -> Vec<Publication> {
    let networks = set.networks.values().map(|view| &view.settings).chain(hosts.networks.values());
    let ipv6_networks: Vec<&NetworkSettings> = networks.filter(|network| network.ipv6.is_some()).collect();
    let local_ports = set.tasks.values().flat_map(|assignment| &assignment.ports);
    let remote_ports = remote.replicas.values().flat_map(|replica| &replica.ports);
    let all_ports = local_ports.chain(remote_ports);
    let ports_with_affinity = all_ports.clone().filter(|port| port.affinity).map(port_key).collect_set();
    let held_ports = held.iter().flat_map(|held| &held.ports);
    let private_ports = all_ports.chain(held_ports).filter(|port| port.is_private).map(port_key).collect_set();
    let mut publications = Vec::new();
    for (key @ (host_ip, port, protocol), backends) in ports {
        publications.push(Publication {
            host_ip,
            port,
            protocol,
            is_held: backends.is_empty(),
            backends6: backends.iter().filter_map(|backend| ipv6_backend(&ipv6_networks, *backend)).collect(),
            backends: backends.into_iter().collect(),
            affinity: ports_with_affinity.contains(&key),
            allowed_sources: private_ports.contains(&key).then(|| allowed_sources(&remote.hosts.public_subnets)),
        });
    }
    publications
}

fn ipv6_backend(networks: &[&NetworkSettings], (address, port): (Ipv4Addr, u16)) -> Option<(Ipv6Addr, u16)> {
    let network = networks.iter().find(|network| network.has(address))?;
    Some((network.ipv6?.of(address), port))
}

/// The exposure of a host that is shutting down. Other hosts and published ports prefer replicas elsewhere, but its
/// containers still reach each other, because they stop in dependency order.
pub fn exposure_at_shutdown(set: &AssignmentSet, remote: &Remote, tasks: &BTreeMap<TaskId, LocalTask>) -> Exposure {
    let (mut exposure, _) = compute_exposure(set, remote, &[], tasks, true);
    let (without_local_tasks, _) = compute_exposure(set, remote, &[], &BTreeMap::new(), true);
    let key = |port: &Publication| (port.host_ip, port.port, port.protocol);
    for port in &mut exposure.ports {
        if let Some(remote_only) = without_local_tasks.ports.iter().find(|other| key(other) == key(port)) {
            port.clone_from(remote_only);
        }
    }
    http::prefer_other_hosts(&mut exposure.directory.http, &without_local_tasks.directory.http);
    let remote_hosts = &mut exposure.directory.remote_hosts;
    remote_hosts.ignores_probes = true;
    remote_hosts.withdrawn = addresses(set.tasks.values());
    exposure
}

fn addresses<'a>(assignments: impl Iterator<Item = &'a Assignment>) -> BTreeSet<Ipv4Addr> {
    assignments.flat_map(|assignment| assignment.addresses.values().copied()).collect_set()
}

fn port_key(port: &PublishedPort) -> PortKey {
    (port.host_ip, port.published, port.protocol)
}

fn add_backend<'a>(
    ports: &mut PortBackends,
    published: impl IntoIterator<Item = &'a PublishedPort>,
    address: Ipv4Addr,
) {
    for port in published {
        ports.entry(port_key(port)).or_default().insert((address, port.target));
    }
}

impl<'a> Backends<'a> {
    fn add_local_task(&mut self, set: &AssignmentSet, id: &'a TaskId, assignment: &Assignment, local: &LocalTask) {
        if let Some(address) = serving_address(assignment, local) {
            if !assignment.ports.is_empty() {
                self.local_tasks.insert(id.clone());
            }
            add_backend(&mut self.ports, &assignment.ports, address);
            self.serving.push((id, address));
            if matches!(assignment.slot, Slot::Node(_)) {
                self.local_only_ports.extend(assignment.ports.iter().map(port_key));
            }
        }
        if let Some(replica) = local_dns_entry(set, assignment, local) {
            self.replicas.push(Arc::new(replica));
            self.local_tasks.insert(id.clone());
        }
    }

    /// Adds the replicas on other hosts, and returns the routes to them.
    fn add_remote_replicas(&mut self, set: &AssignmentSet, remote: &Remote, has_leader: bool) -> RemoteHosts {
        let hosts = &remote.hosts;
        let mut routes = RemoteHosts { port: hosts.port, encrypted: hosts.encrypted, ..RemoteHosts::default() };
        // Without a tunnel address, this host cannot reach any other.
        if hosts.own.is_none() {
            return routes;
        }
        (routes.own, routes.own_key) = (hosts.own, hosts.own_key);
        for (node, host) in &hosts.others {
            routes.hosts.insert(host.address, Host { node: node.clone(), silent: host.silent, key: host.key });
        }
        let local_addresses = set.tasks.values().flat_map(|assignment| &assignment.addresses).collect_set();
        let (mut ready, mut unresponsive) = (PortBackends::new(), PortBackends::new());
        for (task, replica) in &remote.replicas {
            // After an address has moved to this host, an outdated entry would replace the local container's route.
            if replica.addresses.iter().any(|address| local_addresses.contains(&address)) {
                continue;
            }
            let Some(host) = hosts.others.get(&replica.node) else { continue };
            for (_, address) in replica.addresses.iter().filter(|(network, _)| set.networks.contains_key(*network)) {
                routes.container_routes.insert(*address, host.address);
                routes.tasks.insert(*address, task.clone());
            }
            self.replicas.extend(remote_dns_entry(set, replica).map(Arc::new));

            // Without a leader, a route to a replica that is still starting opens the tunnel for its announcement.
            let starting_at = replica.addresses.values().next().copied().filter(|_| !has_leader);
            let Some(address) = replica.published_at.or(starting_at) else { continue };
            if replica.ports.is_empty() && !remote.http.has_routes(&replica.service) {
                continue;
            }
            let shared_ports = replica.ports.iter().filter(|port| port.is_shared());
            match replica.standing {
                Standing::Ready => add_backend(&mut ready, shared_ports, address),
                Standing::Silent => add_backend(&mut unresponsive, shared_ports, address),
                Standing::Hidden | Standing::Starting | Standing::NotReady => {}
            }
            routes.container_routes.insert(address, host.address);
            routes.tasks.insert(address, task.clone());
            // To forward to the address, this host needs the settings of its network, even without a container on it.
            for (network, _) in replica.addresses.iter().filter(|(_, candidate)| **candidate == address) {
                let is_new = !routes.networks.contains_key(network) && !set.networks.contains_key(network);
                if is_new && let Some(settings) = remote.networks.get(network) {
                    routes.networks.insert(network.clone(), settings.clone());
                }
            }
        }
        for (port, backends) in ready {
            if !self.local_only_ports.contains(&port) {
                self.ports.entry(port).or_default().extend(backends);
            }
        }
        // A port whose only replicas are on unresponsive nodes still forwards to them, because they may well be
        // running.
        for (port, backends) in unresponsive {
            self.ports.entry(port).or_insert(backends);
        }
        routes
    }
}

/// Whether the container is running, not paused, and not about to stop.
fn stays_up(assignment: &Assignment, local: &LocalTask) -> bool {
    let observed = &local.observed;
    let is_unpaused = !assignment.paused && !observed.frozen;
    let is_needed = assignment.desired == Desired::Run || observed.withdrawal.is_serving();
    let keeps_running = is_needed && observed.outcome.is_none() && observed.stopping.is_none();
    matches!(local.phase, Some(Phase::Running(_)))
        && keeps_running
        && is_unpaused
        && observed.post_start_failure().is_none()
}

fn is_serving(assignment: &Assignment, tasks: &BTreeMap<TaskId, LocalTask>) -> bool {
    let Some(local) = tasks.get(&assignment.task) else { return false };
    stays_up(assignment, local) && local.observed.is_serving(&assignment.spec)
}

/// The address to which published ports forward, if the container is to get traffic through them.
fn serving_address(assignment: &Assignment, local: &LocalTask) -> Option<Ipv4Addr> {
    let Some(Phase::Running(started)) = &local.phase else { return None };
    let gets_traffic = local.observed.is_serving(&assignment.spec) && assignment.spec.network == NetworkMode::Bridge;
    started.address.filter(|_| gets_traffic)
}

fn local_dns_entry(set: &AssignmentSet, assignment: &Assignment, local: &LocalTask) -> Option<Replica> {
    // An unhealthy container keeps its name until it is to be stopped, because its peers may need it for their start.
    if local.observed.checks.unhealthy.is_some() {
        return None;
    }
    let addresses = named_addresses(set, &assignment.service, &assignment.addresses);
    (!addresses.is_empty()).then(|| Replica {
        service: assignment.service.clone(),
        name: assignment.name().into(),
        host_names: assignment.spec.replica_host_names(assignment.spec.hostname.as_deref()),
        addresses,
        ready: local.observed.is_serving(&assignment.spec),
        excluded: local.observed.checks.readiness(&assignment.spec) == Readiness::NotReady,
        node_is_down: false,
    })
}

fn remote_dns_entry(set: &AssignmentSet, replica: &RemoteReplica) -> Option<Replica> {
    if replica.standing == Standing::Hidden {
        return None;
    }
    let addresses = named_addresses(set, &replica.service, &replica.addresses);
    (!addresses.is_empty()).then(|| Replica {
        service: replica.service.clone(),
        name: replica.name.clone(),
        host_names: replica.host_names.clone(),
        addresses,
        ready: replica.standing == Standing::Ready,
        excluded: replica.standing == Standing::NotReady,
        node_is_down: replica.standing == Standing::Silent,
    })
}

/// A replica's addresses on those of this host's networks where its service has a DNS name.
fn named_addresses(
    set: &AssignmentSet,
    service: &ServiceId,
    addresses: &BTreeMap<NetworkName, Ipv4Addr>,
) -> Box<[(NetworkName, Ipv4Addr)]> {
    let has_name = |network| set.networks.get(network).is_some_and(|view| view.services.contains_key(service));
    let named = addresses.iter().filter(|(network, _)| has_name(*network));
    named.map(|(network, address)| (network.clone(), *address)).collect()
}
