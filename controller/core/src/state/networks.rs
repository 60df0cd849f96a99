//! Networks and IP address management (IPAM).
//!
//! An address belongs to one replica or one service of the cluster: to a replica from its assignment to a node until it
//! terminates, and to a service as long as it is on the network. The search for a free address starts at a hash of the
//! holder's name, so that a service gets the same address after being removed and created again, and a replica rarely
//! gets one that other containers still have cached for a previous holder. A replica with its own data is the
//! exception: see [`super::stable_addresses`].

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use imbl::{OrdMap, OrdSet};
use roster_model::{
    cause::Cause,
    collect::CollectBTree,
    id::{NetworkName, NodeId, ServiceId, Slot, StackName, TaskId},
    network::{Endpoint, NetworkSettings, NetworkView},
    node::NodeState,
    report::NetworkInfo,
    spec::{EndpointMode, NetworkSpec, TaskSpec},
    subnet::Subnet,
    task::Task,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

use super::{ClusterState, Service};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    pub name: NetworkName,
    pub spec: NetworkSpec,
    /// The owning stack; the network is then removed once nothing uses it. `None`: created and removed manually.
    pub stack: Option<StackName>,
    /// The subnet from the spec, or the one that was allocated.
    pub subnet: Subnet,
    pub created: Timestamp,
}

/// The addresses that are allocated or reserved. Derived from the tasks and services alone: never stored, rebuilt on
/// load.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Addresses {
    allocated: OrdMap<NetworkName, OrdSet<Ipv4Addr>>,
    /// Static addresses that specs request.
    static_owners: OrdMap<(NetworkName, Ipv4Addr), ServiceId>,
}

impl Network {
    pub fn gateway(&self) -> Ipv4Addr {
        self.spec.gateway.unwrap_or_else(|| self.subnet.gateway())
    }

    /// The network's settings as sent to nodes.
    pub fn settings(&self) -> NetworkSettings {
        NetworkSettings {
            subnets: vec![self.subnet],
            gateway: self.gateway(),
            internal: self.spec.internal,
            mtu: self.spec.mtu,
            ipv6: self.spec.ipv6,
        }
    }

    /// The first and last allocatable address, as integers.
    fn range(&self) -> (u32, u32) {
        let usable = (u32::from(self.subnet.network()) + 1, u32::from(self.subnet.last()));
        let Some(range) = self.spec.ip_range else { return usable };
        let last = u32::from(range.last()) + 1;
        (usable.0.max(u32::from(range.network())), usable.1.min(last))
    }

    /// Whether the address is the gateway's, or one of `aux_addresses`.
    pub(super) fn is_excluded(&self, address: Ipv4Addr) -> bool {
        address == self.gateway() || self.spec.reserved.values().any(|reserved| *reserved == address)
    }

    fn is_allocatable(&self, address: Ipv4Addr) -> bool {
        let (first, last) = self.range();
        (first..=last).contains(&u32::from(address)) && !self.is_excluded(address)
    }

    /// The number of allocatable addresses.
    fn capacity(&self) -> u32 {
        let (first, last) = self.range();
        let is_in_range = |address: &Ipv4Addr| (first..=last).contains(&u32::from(*address));
        let excluded: BTreeSet<Ipv4Addr> = self.spec.reserved.values().copied().chain([self.gateway()]).collect();
        let excluded =
            u32::try_from(excluded.iter().filter(|address| is_in_range(address)).count()).unwrap_or(u32::MAX);
        (last + 1).saturating_sub(first).saturating_sub(excluded)
    }

    /// The first free address, searching from a position derived from the hash of `holder`.
    fn first_free_address(&self, holder: &str, is_taken: impl Fn(Ipv4Addr) -> bool) -> Option<Ipv4Addr> {
        let (first, last) = self.range();
        let size = (last + 1).checked_sub(first).filter(|size| *size > 0)?;
        let start = hash(holder) % size;
        let nth = |i: u32| Ipv4Addr::from(first + (start + i) % size);
        (0..size).map(nth).find(|address| !self.is_excluded(*address) && !is_taken(*address))
    }
}

/// FNV-1a, whose results are stable across releases.
fn hash(text: &str) -> u32 {
    text.bytes().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

impl Addresses {
    pub(super) fn new<'a>(
        tasks: impl Iterator<Item = &'a Arc<Task>>,
        services: impl Iterator<Item = &'a Arc<Service>>,
    ) -> Self {
        let mut addresses = Self::default();
        tasks.filter(|task| !task.status.state.is_terminal()).for_each(|task| addresses.allocate(&task.addresses));
        for service in services {
            addresses.allocate(&service.addresses);
            if !service.removing {
                addresses.reserve_static(service);
            }
        }
        addresses
    }

    pub(super) fn allocate(&mut self, addresses: &BTreeMap<NetworkName, Ipv4Addr>) {
        for (network, address) in addresses {
            self.allocated.entry(network.clone()).or_default().insert(*address);
        }
    }

    pub(super) fn deallocate(&mut self, addresses: &BTreeMap<NetworkName, Ipv4Addr>) {
        for (network, address) in addresses {
            let Some(allocated) = self.allocated.get_mut(network) else { continue };
            allocated.remove(address);
            if allocated.is_empty() {
                self.allocated.remove(network);
            }
        }
    }

    /// Reserves the static addresses in the service's spec. On a conflict, returns the address and the service that
    /// holds it.
    pub(super) fn reserve_static(&mut self, service: &Service) -> Option<(Ipv4Addr, ServiceId)> {
        // Compose creates a container's successor, with the same address, before it removes the container.
        if service.container.is_some() {
            return None;
        }
        for connection in &service.task_spec().networks {
            let Some(address) = connection.address else { continue };
            let holder =
                self.static_owners.entry((connection.network.clone(), address)).or_insert_with(|| service.id.clone());
            if *holder != service.id {
                return Some((address, holder.clone()));
            }
        }
        None
    }

    pub(super) fn release_static(&mut self, service: &ServiceId) {
        if self.static_owners.values().any(|holder| holder == service) {
            self.static_owners = self
                .static_owners
                .iter()
                .filter(|(_, id)| *id != service)
                .map(|(key, id)| (key.clone(), id.clone()))
                .collect();
        }
    }

    pub(super) fn is_allocated(&self, network: &NetworkName, address: Ipv4Addr) -> bool {
        self.allocated.get(network).is_some_and(|allocated| allocated.contains(&address))
    }

    /// Whether the address is allocated or statically reserved.
    fn is_allocated_or_reserved(&self, network: &NetworkName, address: Ipv4Addr) -> bool {
        self.is_allocated(network, address) || self.static_owners.contains_key(&(network.clone(), address))
    }

    fn count(&self, network: &NetworkName) -> u32 {
        self.allocated.get(network).map_or(0, |allocated| u32::try_from(allocated.len()).unwrap_or(u32::MAX))
    }
}

/// The service's endpoint on each network of its latest spec, as announced to the network's other members.
pub(super) fn endpoints(service: &Service) -> BTreeMap<&NetworkName, Endpoint> {
    let is_stopped = service.stopped && service.container.is_some();
    let is_removed = service.removing && !service.stops_last && service.successors.is_empty();
    if is_removed || service.one_off.is_some() || is_stopped {
        return BTreeMap::new();
    }
    let name = service.container.as_ref().map(|container| container.name.as_str().to_ascii_lowercase());
    let mut endpoints = BTreeMap::new();
    for connection in &service.task_spec().networks {
        let endpoint = Endpoint {
            address: service.addresses.get(&connection.network).copied(),
            aliases: connection.aliases.iter().cloned().chain(name.clone()).collect_set(),
            affinity: service.spec.affinity,
            // `network_views` sets `single`, because these endpoints decide the nodes' generations, on which all
            // releases must agree.
            single: false,
        };
        endpoints.insert(&connection.network, endpoint);
    }
    endpoints
}

impl ClusterState {
    /// The addresses that a task of the replica would get, or why it cannot get them. Those of the task `instead_of`,
    /// which it replaces, count as free.
    pub fn addresses_for(
        &self,
        service: &ServiceId,
        slot: &Slot,
        spec: &TaskSpec,
        task: &TaskId,
        instead_of: Option<&Task>,
    ) -> Result<BTreeMap<NetworkName, Ipv4Addr>, Cause> {
        let mut addresses = BTreeMap::new();
        for connection in &spec.networks {
            let Some(network) = self.networks.get(&connection.network) else {
                return Err(Cause::Impossible {
                    what: format!("network {}", connection.network),
                    reason: "it was removed".to_owned(),
                });
            };
            let address = match connection.address {
                Some(address) if self.is_address_in_use(network, address, instead_of) => {
                    return Err(self.address_taken_cause(service, network, address));
                }
                Some(address) => address,
                None => self.dynamic_address(network, service, slot, task)?,
            };
            addresses.insert(connection.network.clone(), address);
        }
        Ok(addresses)
    }

    /// Whether the address is allocated to anything but the task `except`.
    fn is_address_in_use(&self, network: &Network, address: Ipv4Addr, except: Option<&Task>) -> bool {
        let is_excepted = except.is_some_and(|task| task.addresses.get(&network.name) == Some(&address));
        self.addresses.is_allocated(&network.name, address) && !is_excepted
    }

    /// The replica's reserved address if the network still allows it, or else a free one.
    fn dynamic_address(
        &self,
        network: &Network,
        service: &ServiceId,
        slot: &Slot,
        task: &TaskId,
    ) -> Result<Ipv4Addr, Cause> {
        let is_free = |address| !self.addresses.is_allocated_or_reserved(&network.name, address);
        let reserved = self.reserved_address(&network.name, service, slot);
        if let Some(address) = reserved.filter(|&address| network.is_allocatable(address) && is_free(address)) {
            return Ok(address);
        }
        // Volumes outlive their stack, so a replica that is created again should get its former address, unless its
        // former container may still be running on an unreachable node.
        let is_stable =
            self.has_stable_addresses(service) && self.nodes.values().all(|node| node.state == NodeState::Ready);
        if is_stable {
            self.pick_address(network, &format!("{service}.{slot}"))
        } else {
            self.pick_address(network, task.as_str())
        }
    }

    /// Picks a free address of the network for the holder with this name, or else reclaims a reserved one.
    pub(super) fn pick_address(&self, network: &Network, holder: &str) -> Result<Ipv4Addr, Cause> {
        let is_taken = |address| self.addresses.is_allocated_or_reserved(&network.name, address);
        let reservation = |address| self.reservations.get(&network.name, address);
        let is_needed = |address| reservation(address).is_some_and(|reserved| !self.is_reclaimable(reserved));
        network
            .first_free_address(holder, |address| is_taken(address) || reservation(address).is_some())
            .or_else(|| network.first_free_address(holder, |address| is_taken(address) || is_needed(address)))
            .ok_or_else(|| self.network_full_cause(network))
    }

    fn network_full_cause(&self, network: &Network) -> Cause {
        let mut needed: u32 = 0;
        for service in self.services.values().filter(|service| !service.removing) {
            if service.task_spec().networks.iter().any(|connection| connection.network == network.name) {
                needed = needed.saturating_add(self.addresses_needed_by(service));
            }
        }
        Cause::NetworkFull {
            network: network.name.clone(),
            subnet: network.subnet,
            addresses: network.capacity(),
            wanted: needed,
        }
    }

    /// How many addresses the service needs on each of its networks: one for each replica, and its virtual IP address.
    fn addresses_needed_by(&self, service: &Service) -> u32 {
        let node_count = u32::try_from(self.nodes.len()).unwrap_or(u32::MAX);
        let has_virtual_address = service.one_off.is_none() && service.spec.endpoint_mode == EndpointMode::Virtual;
        service.replicas().unwrap_or(node_count).saturating_add(u32::from(has_virtual_address))
    }

    fn address_taken_cause(&self, service: &ServiceId, network: &Network, address: Ipv4Addr) -> Cause {
        let has_address = |addresses: &BTreeMap<_, _>| addresses.get(&network.name) == Some(&address);
        let task = self.tasks.values().find(|task| !task.status.state.is_terminal() && has_address(&task.addresses));
        let holder = match task {
            Some(task) if task.service.stack == service.stack => task.name(),
            Some(task) => format!("{}.{}", task.service, task.slot),
            None => "another service".to_owned(),
        };
        Cause::AddressTaken { network: network.name.clone(), address, holder }
    }

    /// The networks that the node's tasks are attached to, or that its host-network tasks use for DNS.
    pub fn networks_on(&self, node: &NodeId) -> BTreeSet<&NetworkName> {
        self.tasks_on(node).flat_map(|task| task.addresses.keys().chain(self.guest_network(task))).collect_set()
    }

    /// The network whose names a task in the host's network can resolve.
    fn guest_network(&self, task: &Task) -> Option<&NetworkName> {
        let name = self.task_spec(task)?.dns_network(&task.service.stack)?;
        self.networks.get(&name).map(|network| &network.name)
    }

    /// The networks that the node needs, each with all services on it.
    pub(super) fn network_views(&self, node: &NodeId) -> BTreeMap<NetworkName, Arc<NetworkView>> {
        let mut views = BTreeMap::new();
        for network in self.networks_on(node).into_iter().filter_map(|name| self.networks.get(name)) {
            views.insert(network.name.clone(), NetworkView { settings: network.settings(), services: BTreeMap::new() });
        }
        if !views.is_empty() {
            for service in self.services.values() {
                for (network, mut endpoint) in endpoints(service) {
                    endpoint.aliases.extend(service.task_spec().full_host_name());
                    // Only a container that starts reads `single`, and its assignment raises the node's generation.
                    endpoint.single = service.spec.is_single();
                    if let Some(view) = views.get_mut(network) {
                        view.services.insert(service.id.clone(), endpoint);
                    }
                }
            }
        }
        views.into_iter().map(|(name, view)| (name, Arc::new(view))).collect_map()
    }

    /// Every service that is on the network, or has tasks that are. Host-network services count, because its gateway is
    /// their DNS server.
    pub fn services_on<'a>(&'a self, network: &'a NetworkName) -> impl Iterator<Item = &'a Arc<Service>> {
        self.services.values().filter(move |service| self.uses_network(service, network))
    }

    fn uses_network(&self, service: &Service, network: &NetworkName) -> bool {
        let is_attached = |spec: &TaskSpec| spec.networks.iter().any(|connection| connection.network == *network);
        let is_guest = |spec: &TaskSpec| spec.dns_network(&service.id.stack).as_ref() == Some(network);
        self.specs_in_force(service).any(|spec| is_attached(spec) || is_guest(spec))
    }

    pub fn is_internal_network(&self, name: &NetworkName) -> bool {
        self.networks.get(name).is_some_and(|network| network.spec.internal)
    }

    pub fn network_info(&self, network: &Network) -> NetworkInfo {
        let is_member = |service: &&Arc<Service>| self.specs_in_force(service).any(|spec| !spec.networks.is_empty());
        let users = self.services_on(&network.name).filter(is_member);
        NetworkInfo {
            name: network.name.clone(),
            spec: network.spec.clone(),
            stack: network.stack.clone(),
            subnet: network.subnet,
            gateway: network.gateway(),
            created: network.created,
            addresses: network.capacity(),
            taken: self.addresses.count(&network.name),
            services: users
                .map(|service| (service.id.clone(), service.addresses.get(&network.name).copied()))
                .collect_map(),
        }
    }
}
