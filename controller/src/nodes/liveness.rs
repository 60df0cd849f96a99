//! Failure detector: tracks each node's last message, marks silent nodes Down, and marks them fenced once nothing there
//! can hold a lease.
//!
//! Guarantees: a node is marked Down only after [`MISSED_HEARTBEATS`] full consecutive periods of silence while this
//! controller was the leader and was running. A node that waits for this controller's store is not silent. A new
//! leader, or one that was itself paused, restarts every node's deadline, including that for fencing.
//! If most nodes go silent at about the same time, they are marked Down together, so that the brake (the rescheduling
//! pause) engages before anything is moved.
//!
//! This module never marks a node Ready: a node becomes Ready by settling. A closed session is no input either.

mod cold_start;
mod pauses;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use imbl::OrdMap;
use parking_lot::Mutex;
use roster_controller_core::state::{
    ClusterState,
    command::{Command, CommandError},
    is_mass_failure,
};
use roster_model::{
    id::NodeId,
    node::{Node, NodeState},
};
use roster_util::error::chain;
use tokio::{sync::watch, time::Instant};

use self::pauses::PauseDetector;
use crate::{
    cluster::{
        ChangeError, Cluster,
        leadership::{Stopped, whenever_leading},
    },
    host::config::MISSED_HEARTBEATS,
    nodes::old_agents,
};

/// Delay before retrying a failed write.
const RETRY: Duration = Duration::from_millis(100);

/// Margin on top of a node's last lease and the longest stop time of a singleton. It covers clock drift and the time
/// for the last processes to exit.
const FENCE_MARGIN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct Liveness {
    period: Duration,
    contacts: Mutex<BTreeMap<NodeId, Contact>>,
    /// See [`cold_start::detect`].
    cold_start: watch::Sender<Option<Instant>>,
}

#[derive(Debug)]
struct Contact {
    at: Instant,
    /// The number of the node's [`Waiting`] guards.
    waiting: i32,
}

impl Contact {
    fn last_alive(&self, now: Instant) -> Instant {
        if self.waiting > 0 { now } else { self.at }
    }
}

/// See [`Liveness::waiting`].
#[derive(Debug)]
#[must_use]
pub struct Waiting<'a> {
    liveness: &'a Liveness,
    node: &'a NodeId,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.liveness.record(self.node, -1);
    }
}

/// A node, with the data needed to monitor it.
struct MonitoredNode<'a> {
    node: &'a Node,
    /// The longest time that one of its singletons may take to stop after its lease expires.
    longest_stop: Duration,
}

impl Liveness {
    pub fn new(period: Duration) -> Self {
        Self { period, contacts: Mutex::default(), cold_start: watch::Sender::new(None) }
    }

    /// For a controller whose host has just booted, possibly before the other hosts.
    pub fn after_boot(period: Duration) -> Self {
        Self { cold_start: watch::Sender::new(Some(Instant::now())), ..Self::new(period) }
    }

    /// The heartbeat interval for agents.
    pub fn period(&self) -> Duration {
        self.period
    }

    /// How long a node may stay silent; also the duration of the lease granted for each heartbeat.
    pub fn grace(&self) -> Duration {
        self.period * MISSED_HEARTBEATS
    }

    pub fn heard(&self, node: &NodeId) {
        self.record(node, 0);
    }

    /// The node counts as alive until the result is dropped. An agent sends no heartbeats while it waits for a session,
    /// so without this, a slow disk here would look like silence there.
    pub fn waiting<'a>(&'a self, node: &'a NodeId) -> Waiting<'a> {
        self.record(node, 1);
        Waiting { liveness: self, node }
    }

    fn record(&self, node: &NodeId, more_waiting: i32) {
        let at = Instant::now();
        let mut contacts = self.contacts.lock();
        match contacts.get_mut(node) {
            Some(contact) => *contact = Contact { at, waiting: contact.waiting + more_waiting },
            None => {
                contacts.insert(node.clone(), Contact { at, waiting: more_waiting });
            }
        }
    }

    /// When the node last counted as alive, if this controller has received any message from it.
    pub fn last_heard(&self, node: &NodeId) -> Option<Instant> {
        self.contacts.lock().get(node).map(|contact| contact.at)
    }

    /// Runs whenever this controller is the leader, until the store stops.
    pub async fn monitor_nodes(&self, cluster: &Cluster) {
        tokio::select! {
            () = whenever_leading(cluster, || self.watch_as_leader(cluster)) => {}
            never = cold_start::detect(cluster, &self.cold_start) => match never {},
        }
    }

    async fn watch_as_leader(&self, cluster: &Cluster) -> Result<(), Stopped> {
        let pauses = PauseDetector::new(self.period);
        tokio::select! {
            stopped = self.mark_silent_nodes(cluster, &pauses) => stopped,
            never = pauses.run() => match never {},
        }
    }

    async fn mark_silent_nodes(&self, cluster: &Cluster, pauses: &PauseDetector) -> Result<(), Stopped> {
        let mut states = cluster.watch();
        loop {
            let now = Instant::now();
            let state = states.borrow_and_update().clone();
            let nodes = state.nodes.values().map(|node| MonitoredNode::new(&state, node));
            let mut transitions = self.evaluate(nodes, pauses.running_since(now), now);
            // An agent that is too old may not have tried to connect yet.
            let refused = transitions.down.iter().filter(|node| old_agents::is_refused(&state, node));
            transitions.maintenance =
                refused.filter_map(|node| old_agents::extend_maintenance(&state, node, cluster.now())).collect();
            // The replicas of an only node have nowhere else to go.
            if state.nodes.len() > 1 {
                transitions.awaited = transitions.down.extract_if(.., |node| self.is_awaited(node)).collect();
            }
            let wake = if persist(cluster, &transitions).await { Some(now + RETRY) } else { transitions.next };
            tokio::select! {
                () = sleep_until(wake) => {}
                // A node that joined may have the nearest deadline.
                changed = nodes_changed(&mut states, &state.nodes) => changed?,
            }
        }
    }

    /// Whether there was a cold start, and the node has sent nothing since.
    fn is_awaited(&self, node: &NodeId) -> bool {
        let cold_start = *self.cold_start.borrow();
        cold_start.is_some_and(|since| self.last_heard(node).is_none_or(|heard| heard < since))
    }

    /// Determines which nodes are Down or fenced at `now`, and when to check again. `nodes` must be all nodes, sorted
    /// by name. A node with no message after `since` counts as last seen at `since`.
    fn evaluate<'a>(
        &self,
        nodes: impl Iterator<Item = MonitoredNode<'a>>,
        since: Instant,
        now: Instant,
    ) -> NodeTransitions {
        let nodes: Vec<MonitoredNode<'_>> = nodes.collect();
        let mut contacts = self.contacts.lock();
        // Nodes that have just joined may not be in this state yet.
        let is_member = |id: &NodeId| nodes.binary_search_by(|monitored| monitored.node.id.cmp(id)).is_ok();
        contacts.retain(|id, contact| is_member(id) || contact.last_alive(now) + self.grace() > now);
        let mut transitions = NodeTransitions::default();
        let mut deadlines = Vec::new();
        for MonitoredNode { node, longest_stop } in nodes {
            let last = contacts.get(&node.id).map_or(since, |contact| since.max(contact.last_alive(now)));
            let deadline = last + self.grace();
            let fence_at = deadline + longest_stop + FENCE_MARGIN;
            match node.state {
                NodeState::Ready => deadlines.push((deadline, node.id.clone())),
                NodeState::Down if node.fenced => {}
                NodeState::Down if fence_at <= now => transitions.fenced.push(node.id.clone()),
                NodeState::Down => transitions.wake_at(fence_at),
            }
        }
        drop(contacts);
        deadlines.sort();
        self.evaluate_ready_nodes(&deadlines, now, &mut transitions);
        transitions
    }

    /// Marks the Ready nodes Down whose deadlines have passed. If so many others are about to follow that the brake
    /// would engage, it waits up to one period for them. `deadlines` must be sorted.
    fn evaluate_ready_nodes(&self, deadlines: &[(Instant, NodeId)], now: Instant, transitions: &mut NodeTransitions) {
        let expired = deadlines.partition_point(|(deadline, _)| *deadline <= now);
        if let Some((deadline, _)) = deadlines.get(expired) {
            transitions.wake_at(*deadline);
        }
        let Some((earliest, _)) = deadlines.first().filter(|_| expired > 0) else { return };
        // Nodes that have been silent for more than a heartbeat and will soon be marked Down too.
        let suspects = deadlines.partition_point(|(deadline, _)| *deadline <= now + self.period);
        let suspects_mass_failure = suspects > expired && is_mass_failure(suspects, deadlines.len() - suspects);
        if suspects_mass_failure && now < *earliest + self.period {
            transitions.wake_at(*earliest + self.period);
            return;
        }
        transitions.down.extend(deadlines[..expired].iter().map(|(_, node)| node.clone()));
    }
}

/// The changes of nodes' states that are due.
#[derive(Debug, Default, PartialEq, Eq)]
struct NodeTransitions {
    /// The commands that put nodes under maintenance before they are Down.
    maintenance: Vec<Command>,
    down: Vec<NodeId>,
    /// Silent nodes that are probably still booting after a cold start. They are Down too.
    awaited: Vec<NodeId>,
    /// Down nodes on which every leased singleton has stopped by now, so that it may start elsewhere.
    fenced: Vec<NodeId>,
    /// When to evaluate the nodes again.
    next: Option<Instant>,
}

impl NodeTransitions {
    fn wake_at(&mut self, moment: Instant) {
        self.next = Some(self.next.map_or(moment, |next| next.min(moment)));
    }

    fn commands(&self) -> impl Iterator<Item = Command> {
        let down = (!self.down.is_empty()).then(|| Command::SetNodesDown { nodes: self.down.clone() });
        let fenced = self.fenced.iter().map(|node| Command::SetNodeFenced { node: node.clone() });
        let awaited = (!self.awaited.is_empty()).then(|| Command::AwaitNodes { nodes: self.awaited.clone() });
        self.maintenance.iter().cloned().chain(awaited).chain(down).chain(fenced)
    }
}

impl<'a> MonitoredNode<'a> {
    fn new(state: &ClusterState, node: &'a Node) -> Self {
        // The stop time is computed only where it matters, because a healthy node may have many tasks.
        let is_down = node.state == NodeState::Down;
        let longest_stop = if is_down && !node.fenced { longest_singleton_stop(state, node) } else { Duration::ZERO };
        Self { node, longest_stop }
    }
}

fn longest_singleton_stop(state: &ClusterState, node: &Node) -> Duration {
    let specs = state.tasks_on(&node.id).filter_map(|task| state.task_spec(task));
    specs.filter(|spec| spec.is_leased()).map(|spec| spec.stop_grace_period).max().unwrap_or_default()
}

/// Returns true if a write failed and must be retried.
async fn persist(cluster: &Cluster, transitions: &NodeTransitions) -> bool {
    let mut failed = false;
    for command in transitions.commands() {
        tracing::info!(?command, "nodes have been silent for too long");
        match cluster.change(command).await {
            Ok(_) | Err(ChangeError::Refused(CommandError::NoSuchNode(_))) => {}
            Err(error) => {
                tracing::warn!(error = chain(&error), "cannot record the new state of silent nodes");
                failed = true;
            }
        }
    }
    failed
}

/// Returns once a node was added or removed, or its Ready, Down or fenced state differs from `before`.
async fn nodes_changed(
    states: &mut watch::Receiver<Arc<ClusterState>>,
    before: &OrdMap<NodeId, Arc<Node>>,
) -> Result<(), Stopped> {
    let has_changed = |nodes: &OrdMap<_, _>| !nodes.ptr_eq(before) && !node_states(nodes).eq(node_states(before));
    states.wait_for(|state| has_changed(&state.nodes)).await.map(drop).map_err(|_| Stopped)
}

/// Each node's ID, its state, and whether it is fenced.
fn node_states(nodes: &OrdMap<NodeId, Arc<Node>>) -> impl Iterator<Item = (&NodeId, NodeState, bool)> {
    nodes.values().map(|node| (&node.id, node.state, node.fenced))
}

async fn sleep_until(moment: Option<Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
