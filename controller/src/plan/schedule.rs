//! Where a task goes: [`filter`] says which nodes can take it, [`score`] which of them is best, [`explain`] why none
//! can, [`balance`] which replicas of a service would better be elsewhere, and [`choice`] why one is where it is.

mod balance;
mod choice;
mod explain;
mod filter;
mod home;
mod ranking;
mod score;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use roster_model::{
    assignment::PublishedPort,
    feature::Feature,
    id::{NodeId, ServiceId, Slot, Version},
    node::Node,
    spec::{Placement, Protocol, Reservations, Resources},
};

pub(super) use self::{balance::Spread, explain::MAX_REJECTIONS};
use self::{home::home, ranking::Ranking, score::Rank};
use super::volumes::{self, Pin};
use crate::state::{ClusterState, Service};

/// What a task needs of a node.
pub(super) struct Ask<'a> {
    service: &'a ServiceId,
    version: Version,
    /// In global mode, or when another's namespaces are to be shared.
    only: Option<&'a NodeId>,
    slot: &'a Slot,
    placement: &'a Placement,
    resources: &'a Resources,
    ports: &'a [PublishedPort],
    /// Another OCI runtime than Roster's own.
    runtime: Option<&'a str>,
    /// By their names in CDI files.
    devices: &'a [String],
    features: Vec<Feature>,
    /// Its data that is on some nodes only.
    pins: Vec<Pin<'a>>,
    /// It leaves data behind when it moves, so it does not move for an even spread.
    has_anonymous_volumes: bool,
}

/// The nodes with what is promised on each.
#[derive(Clone, Debug)]
pub(super) struct Hosts {
    /// In order of their names.
    hosts: Vec<Host>,
    ranking: Option<Ranking>,
}

#[derive(Clone, Debug)]
struct Host {
    node: Arc<Node>,
    has_controller: bool,
    nano_cpus: u64,
    memory: u64,
    tasks: u32,
    ports: BTreeMap<(Protocol, u16), Vec<Binding>>,
    /// Of services that allow only so many replicas on one node.
    replicas: BTreeMap<ServiceId, BTreeSet<Slot>>,
}

/// Who publishes a host port; replicas of one service share it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Binding {
    host_ip: Option<IpAddr>,
    service: ServiceId,
}

impl<'a> Ask<'a> {
    /// `None` when the service does not know the spec version.
    pub(super) fn of(state: &'a ClusterState, service: &'a Service, slot: &'a Slot, version: Version) -> Option<Self> {
        let spec = service.specs.get(&version)?;
        let mut features = spec.features();
        if state.is_on_default_alone(&service.id, spec) {
            features.retain(|feature| *feature != Feature::Networks);
        }
        let pins = volumes::pins(state, service, spec, slot);
        let has_anonymous_volumes = service.has_image_volumes || spec.has_anonymous_volumes();
        Some(Self { features, pins, has_anonymous_volumes, ..Self::of_placed(service, slot, version)? })
    }

    /// What a task takes on the node that it has, whatever it needed to come there.
    fn of_placed(service: &'a Service, slot: &'a Slot, version: Version) -> Option<Self> {
        let spec = service.specs.get(&version)?;
        let only = match slot {
            Slot::Replica(_) => None,
            Slot::Node(node) => Some(node),
        };
        let ports = service.published.get(&version).map_or(&[][..], Vec::as_slice);
        Some(Self {
            service: &service.id,
            version,
            only,
            slot,
            placement: &service.spec.placement,
            resources: &spec.resources,
            ports,
            runtime: spec.runtime.as_deref(),
            devices: &spec.rights.cdi,
            features: Vec::new(),
            pins: Vec::new(),
            has_anonymous_volumes: false,
        })
    }

    /// On no other node than this one, if there is one.
    pub(super) fn beside(self, node: Option<&'a NodeId>) -> Self {
        Self { only: self.only.or(node), ..self }
    }

    /// The one node that it can go to, whatever room the others have.
    fn goal(&self) -> Option<&'a NodeId> {
        self.only.or_else(|| self.pins.iter().find(|pin| pin.nodes.len() == 1)?.nodes.first().copied())
    }
}

impl Hosts {
    pub(super) fn of(state: &ClusterState) -> Self {
        let host = |node: &Arc<Node>| {
            let mut host = Host::new(node, state.has_controller(node));
            for task in state.tasks_on(&node.id) {
                let service = state.services.get(&task.service);
                if let Some(ask) = service.and_then(|service| Ask::of_placed(service, &task.slot, task.spec_version)) {
                    host.promise(&ask);
                }
            }
            host
        };
        Self { hosts: state.nodes.values().map(host).collect(), ranking: None }
    }

    pub(super) fn len(&self) -> usize {
        self.hosts.len()
    }

    /// The best node that can take the task, which is promised its room. A replica stays where it was unless that
    /// leaves its service uneven: then it makes no difference how many are replaced at once.
    pub(super) fn take(&mut self, state: &ClusterState, ask: &Ask<'_>) -> Option<NodeId> {
        if let Some(only) = ask.goal() {
            let host = self.get_mut(only).filter(|host| filter::rejection(host, ask).is_none())?;
            host.promise(ask);
            self.ranking = None;
            return Some(only.clone());
        }
        let mut ranking = match self.ranking.take().filter(|ranking| ranking.is_of(ask)) {
            Some(ranking) => ranking,
            None => Ranking::new(&self.hosts, self.homes(state, ask), ask),
        };
        let home = home(state, ask.service, ask.slot).and_then(|node| self.place(node));
        home.into_iter().for_each(|home| ranking.remove(home));
        let best = ranking.best(&self.hosts);
        let stays = |home: &usize| {
            let able = self.hosts.get(*home).is_some_and(|host| filter::rejection(host, ask).is_none());
            able && (ask.has_anonymous_volumes || best.is_none_or(|best| ranking.crowd(*home) <= ranking.crowd(best)))
        };
        let taken = home.filter(stays).or(best);
        if let Some(host) = taken.and_then(|place| self.hosts.get_mut(place)) {
            host.promise(ask);
        }
        taken.into_iter().for_each(|place| ranking.add(place, 1));
        for place in home.into_iter().chain(taken) {
            ranking.put(&self.hosts, place, ask);
        }
        self.ranking = Some(ranking);
        taken.and_then(|place| self.hosts.get(place)).map(|host| host.node.id.clone())
    }

    /// For a task that no node takes: the node of its predecessor, even if that takes no new tasks. Otherwise one crash
    /// on a paused node would stop a database until an operator acts.
    pub(super) fn take_previous_node(&mut self, state: &ClusterState, ask: &Ask<'_>) -> Option<NodeId> {
        let home = home(state, ask.service, ask.slot).filter(|home| ask.only.is_none_or(|only| only == *home))?;
        self.get_mut(home).filter(|host| filter::can_restart(host, ask))?.promise(ask);
        self.ranking = None;
        Some(home.clone())
    }

    /// The node for services that must run together, each with its number of replicas that are still to be placed. The
    /// first is placed now. A node that is full or silent is chosen if no other suits them: that is temporary; data on two nodes is not.
    pub(super) fn best_for_all(&self, asks: &[(Ask<'_>, u64)]) -> Option<NodeId> {
        let (first, _) = asks.first()?;
        let total = |of: fn(&Reservations) -> Option<u64>| {
            let each =
                asks.iter().map(|(ask, count)| of(&ask.resources.reservations).unwrap_or(0).saturating_mul(*count));
            each.fold(0, u64::saturating_add)
        };
        let (nano_cpus, memory) = (total(|it| it.nano_cpus), total(|it| it.memory));
        let suited = self.hosts.iter().filter(|host| asks.iter().all(|(ask, _)| filter::suits(host, ask)));
        let order = |host: &&Host| {
            let is_full = nano_cpus > host.free_nano_cpus() || memory > host.free_memory();
            let refuses_any = asks.iter().any(|(ask, count)| *count > 0 && filter::rejection(host, ask).is_some());
            (filter::rejection(host, first).is_some(), is_full || refuses_any, score::rank(host, 0))
        };
        suited.min_by_key(order).map(|host| host.node.id.clone())
    }

    /// How good the node is for another replica, beside others with as many; `None` when it can take none.
    pub(super) fn rank(&self, ask: &Ask<'_>, node: &NodeId) -> Option<Rank> {
        let host = self.place(node).and_then(|place| self.hosts.get(place))?;
        (filter::rejection(host, ask).is_none() && !filter::is_full(host, ask)).then(|| score::rank(host, 0))
    }

    /// How many of the service's replicas each host is the home of.
    fn homes(&self, state: &ClusterState, ask: &Ask<'_>) -> Vec<u32> {
        let mut replicas = vec![0; self.hosts.len()];
        for slot in state.slots_of(ask.service) {
            let place = home(state, ask.service, slot).and_then(|node| self.place(node));
            if let Some(count) = place.and_then(|place| replicas.get_mut(place)) {
                *count += 1;
            }
        }
        replicas
    }

    fn candidates<'a>(&'a self, ask: &'a Ask<'_>) -> &'a [Host] {
        match ask.only {
            None => &self.hosts,
            Some(only) => self.place(only).map_or(&[], |place| &self.hosts[place..=place]),
        }
    }

    fn get_mut(&mut self, node: &NodeId) -> Option<&mut Host> {
        self.place(node).and_then(|place| self.hosts.get_mut(place))
    }

    fn place(&self, node: &NodeId) -> Option<usize> {
        self.hosts.binary_search_by(|host| host.node.id.cmp(node)).ok()
    }
}

impl Host {
    fn new(node: &Arc<Node>, has_controller: bool) -> Self {
        Self {
            node: Arc::clone(node),
            has_controller,
            nano_cpus: 0,
            memory: 0,
            tasks: 0,
            ports: BTreeMap::new(),
            replicas: BTreeMap::new(),
        }
    }

    fn promise(&mut self, ask: &Ask<'_>) {
        let reserved = &ask.resources.reservations;
        self.nano_cpus = self.nano_cpus.saturating_add(reserved.nano_cpus.unwrap_or(0));
        self.memory = self.memory.saturating_add(reserved.memory.unwrap_or(0));
        self.tasks += 1;
        if ask.placement.max_replicas_per_node > 0 {
            self.replicas.entry(ask.service.clone()).or_default().insert(ask.slot.clone());
        }
        for port in ask.ports {
            let bindings = self.ports.entry((port.protocol, port.published)).or_default();
            let binding = Binding { host_ip: port.host_ip, service: ask.service.clone() };
            if !bindings.contains(&binding) {
                bindings.push(binding);
            }
        }
    }

    /// What was promised to the slot is free again. Ports are not: they never keep out the service that has them.
    fn release(&mut self, ask: &Ask<'_>) {
        let reserved = &ask.resources.reservations;
        self.nano_cpus = self.nano_cpus.saturating_sub(reserved.nano_cpus.unwrap_or(0));
        self.memory = self.memory.saturating_sub(reserved.memory.unwrap_or(0));
        self.tasks = self.tasks.saturating_sub(1);
        if let Some(slots) = self.replicas.get_mut(ask.service) {
            slots.remove(ask.slot);
        }
    }

    fn free_nano_cpus(&self) -> u64 {
        self.node.description.capacity.nano_cpus.saturating_sub(self.nano_cpus)
    }

    fn free_memory(&self) -> u64 {
        self.node.description.capacity.memory.saturating_sub(self.memory)
    }
}
