//! Sends each node its view of the other nodes: the tunnel's participants, and the remote replicas that its containers
//! and published ports route to.
//!
//! The cluster-wide view, an `Overview`, is computed once per state and shared by all agent sessions. Each session has
//! a `SentView` of what its node already knows, and sends the difference as a `RemoteDiff`. Updating the overview, and
//! diffing it for a node, costs time proportional to the change, not to the number of replicas: unchanged parts of the
//! maps share memory and are skipped.
//!
//! A replica's *routing entry* is its `RemoteReplica`. The entry's `Standing` says whether DNS names and published
//! ports lead to the replica; with `Hidden`, none do. A node's routing has *reached* a version of the state once the
//! node has confirmed all updates up to that version.
//!
//! A node also learns when the other nodes have stopped routing to one of its own replicas, so that it can stop that
//! replica without losing connections. Such a replica is *leaving* while some node may still route to it, and
//! *forgotten* once none does. For example, state version 42 tells `web.1` on node A to stop:
//!
//! 1. `web.1` becomes `Hidden` for the nodes that route to it. A's session records it as leaving since version 42.
//! 2. When the routing of every connected node has reached version 42, A gets `web.1` in `RemoteDiff::forgotten`.
//! 3. When `web.1` has exited, A gets it in `RemoteDiff::remembered`, which removes it from A's forgotten replicas.

mod batching;
mod http;
mod plain_http;
mod replacements;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use imbl::{OrdMap, ordmap::DiffItem};
use parking_lot::Mutex;
use roster_controller_core::state::{ClusterState, Network};
use roster_model::{
    cause::Cause,
    collect::CollectBTree,
    feature::Feature,
    id::{NetworkName, NodeId, ServiceId, TaskId, Version},
    network::NetworkSettings,
    node::NodeState,
    private_ports::Cidr,
    remote::{Host, Hosts, HttpRouting, RemoteDiff, RemoteReplica, Replacements, Standing},
    spec::ExposedPort,
    task::{Desired, Handling, Readiness, Task, TaskState},
};
use roster_proto::wire;
use tonic::Status;

pub(super) use self::batching::RouteBatching;
use self::replacements::Interruptions;
use super::Dispatcher;
use crate::nodes::sessions::{Session, send};

/// The cluster-wide view from which each node's updates are derived.
#[derive(Clone, Debug, Default)]
struct Overview {
    version: Version,
    /// Has all hosts in `others`. `SentView::next` moves the receiving node's entry to `own` and `own_key`.
    hosts: Arc<Hosts>,
    networks: OrdMap<NetworkName, Arc<Network>>,
    replicas: OrdMap<TaskId, Arc<RemoteReplica>>,
    /// The tasks from which `replicas` was derived.
    tasks: OrdMap<TaskId, Arc<Task>>,
    /// The nodes that are Ready.
    ready: Arc<BTreeSet<NodeId>>,
    /// The nodes that have reported a shutdown.
    shut_down: Arc<BTreeSet<NodeId>>,
    /// Services with session affinity: a client is always routed to the same replica.
    affine: Arc<BTreeSet<ServiceId>>,
    /// The `public_ports` of all services.
    public_ports: Arc<BTreeSet<(ServiceId, ExposedPort)>>,
    /// The replacements of tasks during which a node would have no replica to send connections to.
    interruptions: Arc<Interruptions>,
    http: Arc<HttpRouting>,
}

/// The latest overview, shared by all sessions.
#[derive(Debug, Default)]
pub(crate) struct Overviews(Mutex<Overview>);

impl Overviews {
    /// The overview of `state`, or of a later state if another session has already seen one.
    fn of(&self, state: &ClusterState) -> Overview {
        let mut latest = self.0.lock();
        if latest.version < state.version {
            latest.advance_to(state);
        }
        latest.clone()
    }
}

impl Overview {
    /// Updates the overview to a later state.
    fn advance_to(&mut self, state: &ClusterState) {
        let ready: BTreeSet<NodeId> =
            state.nodes.values().filter(|node| node.state == NodeState::Ready).map(|node| node.id.clone()).collect();
        let affine: BTreeSet<ServiceId> =
            state.services.values().filter(|service| service.spec.affinity).map(|service| service.id.clone()).collect();
        let shut_down: BTreeSet<NodeId> =
            state.nodes.values().filter(|node| node.shutdown.is_some()).map(|node| node.id.clone()).collect();
        let mut public_ports = BTreeSet::new();
        for service in state.services.values() {
            public_ports.extend(service.spec.public_ports.iter().map(|port| (service.id.clone(), *port)));
        }
        if (&*self.ready, &*self.shut_down, &*self.affine, &*self.public_ports)
            != (&ready, &shut_down, &affine, &public_ports)
        {
            // These four sets affect the routing entries of tasks that have not changed. After `tasks` is cleared, the
            // diff below reports every task as added, so all entries are recomputed.
            self.replicas.clear();
            self.tasks.clear();
            (self.ready, self.shut_down, self.affine) = (Arc::new(ready), Arc::new(shut_down), Arc::new(affine));
            self.public_ports = Arc::new(public_ports);
        }
        // A node without a tunnel address is not part of the overlay network, and is left out.
        let hosts = state.nodes.values().filter_map(|node| {
            // Hosts probe each other over IPv6, so a host without IPv6 cannot respond and counts as silent.
            let answers = node.description.features.iter().any(|feature| feature == Feature::Ipv6.name());
            let silent = node.state == NodeState::Down || !answers;
            let (address, key) = (node.description.tunnel?, node.description.tunnel_key);
            Some((node.id.clone(), Host { address, silent, key }))
        });
        let (port, encrypted) = (state.settings.overlay_port, state.overlay_is_encrypted());
        let hosts = Hosts {
            own: None,
            own_key: None,
            others: hosts.collect_map(),
            port,
            encrypted,
            public_subnets: public_subnets(state),
        };
        if *self.hosts != hosts {
            self.hosts = Arc::new(hosts);
        }
        // `changed` gets the tasks whose routing entries must be recomputed. `interrupted` gets the services in which a
        // changed task is not up or should stop, because a replacement may have begun there.
        let (mut changed, mut interrupted) = (Vec::new(), BTreeSet::new());
        for change in self.tasks.diff(&state.tasks) {
            let (DiffItem::Add(_, task) | DiffItem::Update { new: (_, task), .. }) = change else {
                let DiffItem::Remove(id, _) = change else { continue };
                self.replicas.remove(id);
                continue;
            };
            if task.desired != Desired::Run || !state.is_up(task) {
                interrupted.insert(&task.service);
            }
            changed.push(task);
        }
        let interruptions = self.interruptions.updated(state, interrupted);
        // A service's only replica keeps serving for a while after it was told to stop. That also depends on its
        // service and on the other tasks, so its entry is recomputed even if the task itself has not changed.
        changed
            .extend(self.interruptions.serving().chain(interruptions.serving()).filter_map(|id| state.tasks.get(id)));
        for task in changed {
            match replica(state, task, &self.ready, interruptions.keeps_serving(&task.id)) {
                Some(replica) if self.replicas.get(&task.id).is_none_or(|known| **known != replica) => {
                    self.replicas.insert(task.id.clone(), Arc::new(replica));
                }
                Some(_) => {}
                None => _ = self.replicas.remove(&task.id),
            }
        }
        self.interruptions = Arc::new(interruptions);
        let http = http::routing(state);
        if *self.http != http {
            self.http = Arc::new(http);
        }
        self.tasks = state.tasks.clone();
        self.networks = state.networks.clone();
        self.version = state.version;
    }
}

/// The public subnets of all nodes. Public tunnel addresses are added, because behind NAT they are on no interface.
fn public_subnets(state: &ClusterState) -> BTreeSet<Cidr> {
    let mut subnets = BTreeSet::new();
    for node in state.nodes.values() {
        subnets.extend(node.description.public_subnets.iter().copied());
        let tunnel = node.description.tunnel.map(|address| Cidr::from(IpAddr::V4(address)));
        subnets.extend(tunnel.filter(|address| !address.is_private()));
    }
    subnets
}

/// The routing entry of a task with an address, from its assignment to a node until it exits. So hosts have the route
/// before the task sends its first packet, and still after it was told to stop.
///
/// `ready` has the nodes that are Ready. `keeps_serving` is set for a service's only replica that was told to stop, but
/// stays in load balancing until its agent reports that it is stopping.
fn replica(state: &ClusterState, task: &Task, ready: &BTreeSet<NodeId>, keeps_serving: bool) -> Option<RemoteReplica> {
    let node = task.node.clone()?;
    if task.addresses.is_empty() || task.status.state.is_terminal() {
        return None;
    }
    // A node that is not Ready may have lost only its agent, so its replicas can remain as a fallback (`Silent`). A
    // node that has shut down serves nothing, so its replicas are `Hidden`.
    let is_shut_down = state.nodes.get(&node).is_some_and(|node| node.shutdown.is_some());
    let stays = (task.desired == Desired::Run || keeps_serving) && !task.paused && !task.status.paused && !is_shut_down;
    // With `failures: 0`, an unhealthy task still gets time to start. It is not hidden, because its peers may need to
    // resolve its DNS name.
    let is_being_replaced = matches!(task.status.cause, Some(Cause::Unhealthy { failures: 1.., .. }));
    // The leader may decide that an impaired task keeps its traffic, depending on the other replicas of its service.
    let keeps_traffic = task.status.handling == Handling::KeepTraffic;
    let runs = task.status.state == TaskState::Running && (keeps_traffic || !is_being_replaced);
    // The first value says whether DNS names may lead to the replica at all, the second whether it counts as up.
    let standing = match (stays && runs, task.is_up() || keeps_traffic) {
        (false, _) => Standing::Hidden,
        (true, _) if task.status.readiness == Readiness::NotReady => {
            if ready.contains(&node) {
                Standing::NotReady
            } else {
                Standing::Hidden
            }
        }
        (true, _) if !ready.contains(&node) => Standing::Silent,
        (true, false) => Standing::Starting,
        (true, true) => Standing::Ready,
    };
    let ports = state.ports_of(task);
    // Published ports forward to the address that the agent has reported, if it is one of those allocated to the task.
    let published_at = task.status.address.filter(|address| task.addresses.values().any(|own| own == address));
    Some(RemoteReplica {
        node,
        service: task.service.clone(),
        name: task.name().into(),
        host_names: state.replica_host_names(task),
        addresses: task.addresses.clone(),
        standing,
        ports,
        published_at,
    })
}

/// The view that has been sent to one node.
#[derive(Debug, Default)]
struct SentView {
    /// The overview from which the last update was derived.
    overview: Overview,
    /// The networks that the node's own containers are on.
    own: BTreeSet<NetworkName>,
    /// The networks of remote replicas that the node has been sent.
    networks: BTreeMap<NetworkName, NetworkSettings>,
    /// The remote replicas that the node has been sent: those of the overview that it needs routes to.
    replicas: BTreeMap<TaskId, Arc<RemoteReplica>>,
    /// The node's own replicas that others must stop routing to, with the state version that decided it.
    leaving: BTreeMap<TaskId, Version>,
    /// The node's own replicas of which it has been told that no other node routes to them.
    forgotten: BTreeSet<TaskId>,
    /// The replacements of tasks during which the node lets new connections wait, as last sent.
    replacements: Replacements,
}

impl SentView {
    /// The next update for the node, given that every node's routing has reached the version `everywhere`.
    /// `own` has the networks that the node's containers are on now. The update is recorded as sent.
    fn next(&mut self, node: &NodeId, now: Overview, own: BTreeSet<NetworkName>, everywhere: Version) -> RemoteDiff {
        let mut diff = RemoteDiff { version: now.version, ..RemoteDiff::default() };
        if !Arc::ptr_eq(&self.overview.hosts, &now.hosts) {
            let mut hosts = (*now.hosts).clone();
            let own = hosts.others.remove(node);
            (hosts.own, hosts.own_key) = (own.map(|own| own.address), own.and_then(|own| own.key));
            diff.hosts = Some(hosts);
        }
        let replacements = now.interruptions.for_node(node);
        if replacements != self.replacements {
            self.replacements.clone_from(&replacements);
            diff.replacements = Some(replacements);
        }
        self.track_own_replicas(node, &now, &mut diff);
        self.forget(everywhere, &mut diff);
        let mut has_same_routes = true;
        if self.overview.http != now.http {
            has_same_routes = self.overview.http.routed_services().eq(now.http.routed_services());
            self.overview.http = now.http.clone();
            diff.http = Some(now.http.clone());
        }
        if own != self.own || !has_same_routes {
            // The node has joined or left a network, or other services have HTTP routes now. That can change whether it
            // needs a replica that has not changed itself. After the clear, the diff below examines every replica, but
            // reports no removals, so those are collected here.
            self.own = own;
            self.overview.replicas.clear();
            diff.gone = self.replicas.keys().filter(|task| !now.replicas.contains_key(*task)).cloned().collect_set();
        }
        for change in self.overview.replicas.diff(&now.replicas) {
            let (task, replica) = match change {
                DiffItem::Add(task, replica) | DiffItem::Update { new: (task, replica), .. } => (task, Some(replica)),
                DiffItem::Remove(task, _) => (task, None),
            };
            match replica.filter(|replica| self.needs_route(node, replica)) {
                Some(replica) if self.replicas.get(task) != Some(replica) => {
                    diff.replicas.insert(task.clone(), replica.clone());
                }
                None if self.replicas.contains_key(task) => _ = diff.gone.insert(task.clone()),
                _ => {}
            }
        }
        self.describe_networks(&now, &mut diff);
        diff.gone.iter().for_each(|task| _ = self.replicas.remove(task));
        self.replicas.extend(diff.replicas.clone());
        self.overview = now;
        diff
    }

    /// Tracks which of the node's own replicas leave the load balancing rotation, and which rejoin it or are gone.
    fn track_own_replicas(&mut self, node: &NodeId, now: &Overview, diff: &mut RemoteDiff) {
        // Whether DNS names or published ports may lead to the replica.
        let takes_traffic = |replica: &RemoteReplica| replica.standing != Standing::Hidden;
        for change in self.overview.replicas.diff(&now.replicas) {
            // `left` is set only if the replica has just become `Hidden`. The `match` below then has three cases: it
            // starts leaving; it is gone or takes traffic; or it was already `Hidden`, and nothing changes.
            let (task, left) = match change {
                DiffItem::Update { old: (_, old), new: (task, new) } if new.node == *node => {
                    (task, takes_traffic(old) && !takes_traffic(new))
                }
                DiffItem::Remove(task, old) if old.node == *node => (task, false),
                _ => continue,
            };
            match left {
                true => _ = self.leaving.insert(task.clone(), now.version),
                false if now.replicas.get(task).is_none_or(|replica| takes_traffic(replica)) => {
                    self.leaving.remove(task);
                    diff.remembered.extend(self.forgotten.take(task));
                }
                false => {}
            }
        }
    }

    /// Reports a leaving replica as forgotten once every node's routing has reached the version that hid it.
    fn forget(&mut self, everywhere: Version, diff: &mut RemoteDiff) {
        let forgotten = self.leaving.iter().filter(|(_, since)| **since <= everywhere);
        diff.forgotten = forgotten.map(|(task, _)| task.clone()).collect_set();
        self.leaving.retain(|_, since| *since > everywhere);
        self.forgotten.extend(diff.forgotten.iter().cloned());
    }

    /// Whether `node` needs a route to the replica. It does if the replica is on another node, and either has a
    /// published port or an HTTP route, or shares a network with the containers of `node`.
    fn needs_route(&self, node: &NodeId, replica: &RemoteReplica) -> bool {
        let is_public = !replica.ports.is_empty() || self.overview.http.has_routes(&replica.service);
        // A replica that has not started yet is `Hidden`, and has no `published_at` address. It is sent anyway, because
        // it may come up while there is no leader to send it.
        let publishes = is_public && (replica.published_at.is_some() || replica.standing == Standing::Hidden);
        replica.node != *node && (publishes || replica.addresses.keys().any(|network| self.own.contains(network)))
    }

    /// Adds a network's settings to `diff` with the first remote replica on it, and again when they change. A network
    /// that was sent and has been removed from the cluster goes into `diff.left`.
    fn describe_networks(&mut self, now: &Overview, diff: &mut RemoteDiff) {
        let mut next = |name: &NetworkName| {
            let settings = now.networks.get(name).map(|network| network.settings());
            match settings {
                Some(settings) if self.networks.get(name) != Some(&settings) => {
                    diff.networks.insert(name.clone(), settings);
                }
                None if self.networks.contains_key(name) => _ = diff.left.insert(name.clone()),
                _ => {}
            }
        };
        if !self.overview.networks.ptr_eq(&now.networks) {
            self.networks.keys().for_each(&mut next);
        }
        diff.replicas.values().flat_map(|replica| replica.addresses.keys()).for_each(next);
        diff.left.iter().for_each(|name| _ = self.networks.remove(name));
        self.networks.extend(diff.networks.clone());
    }
}

/// Sends the node its view of the other nodes, then an update whenever it changes.
pub(super) async fn send_updates(
    dispatcher: &Dispatcher,
    session: &Session,
    batching: &RouteBatching,
) -> Result<(), Status> {
    let mut states = dispatcher.cluster.watch();
    let mut everywhere = dispatcher.route_acks.everywhere();
    // While `follower` exists, the version `everywhere` also waits for this node's confirmations.
    let follower = dispatcher.route_acks.join(session.number(), &session.node);
    let mut reported = SentView::default();
    loop {
        let state = states.borrow_and_update().clone();
        let own = state.networks_on(&session.node).into_iter().cloned().collect_set();
        let reached = *everywhere.borrow_and_update();
        let diff = reported.next(&session.node, dispatcher.overviews.of(&state), own, reached);
        drop(state);
        let (version, has_news) = (diff.version, !diff.is_empty());
        follower.saw(version, has_news);
        if has_news {
            send(session, wire::controller_message::Message::Remote(diff.into())).await?;
        }
        batching.record_sent(version);
        if has_news {
            batching.collect_changes().await;
        }
        tokio::select! {
            changed = states.changed() => {
                changed.map_err(|_| Status::unavailable("the controller's store stopped: connect again"))?;
            }
            // Progress of the other nodes matters only while a replica is leaving. `changed` cannot fail, because its
            // sender lives as long as the dispatcher.
            Ok(()) = everywhere.changed(), if !reported.leaving.is_empty() => {}
        }
    }
}

#[cfg(test)]
mod tests;
