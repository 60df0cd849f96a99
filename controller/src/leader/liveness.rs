//! Failure detector: tracks each node's last message, marks silent nodes Down, and marks them fenced once nothing there
//! can hold a lease.
//!
//! Guarantees: a node is marked Down only after [`MISSED_HEARTBEATS`] full consecutive periods of silence while this
//! controller was the leader and was running. A node that waits for this controller's store is not silent. A new leader,
//! or one that was itself paused, restarts every node's deadline, including those for fencing and for its data.
//! If most nodes go silent
//! at about the same time, they are marked Down together, so that the brake (the rescheduling pause) engages before
//! anything is moved. Not here: becoming Ready, which a node does by settling; and sessions, whose closing means nothing
//! here.

mod cold_start;
mod pauses;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use imbl::OrdMap;
use parking_lot::Mutex;
use roster_controller_core::{
    protocol::COLD_START,
    state::{
        ClusterState,
        command::{Command, Refusal},
        too_many,
    },
};
use roster_model::{
    id::NodeId,
    node::{Node, NodeState},
    spec::ANONYMOUS_VOLUME_WAIT,
};
use roster_util::error::chain;
use tokio::{sync::watch, time::Instant};

use self::pauses::PauseDetector;
use super::{Stopped, whenever_leading};
use crate::{
    cluster::{ChangeError, Cluster},
    config::MISSED_HEARTBEATS,
};

/// Delay before retrying a failed write.
const RETRY: Duration = Duration::from_millis(100);

/// Margin on top of a node's last lease and the longest stop time of a singleton. It covers clock drift and the time
/// for the last processes to exit.
const FENCE_MARGIN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct Liveness {
    period: Duration,
    heard: Mutex<BTreeMap<NodeId, Contact>>,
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
struct Watched<'a> {
    node: &'a Node,
    /// The longest time that one of its singletons may take to stop after its lease expires.
    longest_stop: Duration,
    /// Computed only while it is Down.
    has_anonymous_volumes: bool,
}

impl Liveness {
    pub fn new(period: Duration) -> Self {
        Self { period, heard: Mutex::default(), cold_start: watch::Sender::new(None) }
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
        let mut heard = self.heard.lock();
        match heard.get_mut(node) {
            Some(contact) => *contact = Contact { at, waiting: contact.waiting + more_waiting },
            None => {
                heard.insert(node.clone(), Contact { at, waiting: more_waiting });
            }
        }
    }

    /// When the node last counted as alive, if this controller has received any message from it.
    pub fn last_heard(&self, node: &NodeId) -> Option<Instant> {
        self.heard.lock().get(node).map(|contact| contact.at)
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
            let watched = state.nodes.values().map(|node| Watched::of(&state, node));
            let mut judgement = self.judge(watched, pauses.running_since(now), now);
            // The replicas of an only node have nowhere else to go.
            if state.nodes.len() > 1 && state.controllers_support(COLD_START) {
                judgement.awaited = judgement.down.extract_if(.., |node| self.is_awaited(node)).collect();
            }
            let next = if persist(cluster, &judgement).await { Some(now + RETRY) } else { judgement.next };
            tokio::select! {
                () = sleep_until(next) => {}
                // A node that joined may have the nearest deadline.
                turned = nodes_changed(&mut states, &state.nodes) => turned?,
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
    fn judge<'a>(&self, nodes: impl Iterator<Item = Watched<'a>>, since: Instant, now: Instant) -> Judgement {
        let nodes: Vec<Watched<'_>> = nodes.collect();
        let mut heard = self.heard.lock();
        // Nodes that have just joined may not be in this state yet.
        let known = |id: &NodeId| nodes.binary_search_by(|watched| watched.node.id.cmp(id)).is_ok();
        heard.retain(|id, contact| known(id) || contact.last_alive(now) + self.grace() > now);
        let mut judgement = Judgement::default();
        let mut deadlines = Vec::new();
        for Watched { node, longest_stop, has_anonymous_volumes } in nodes {
            let last = heard.get(&node.id).map_or(since, |contact| since.max(contact.last_alive(now)));
            let deadline = last + self.grace();
            if node.state == NodeState::Down && !node.is_overdue && has_anonymous_volumes {
                match deadline + ANONYMOUS_VOLUME_WAIT {
                    end if end <= now => judgement.overdue.push(node.id.clone()),
                    end => judgement.wake_at(end),
                }
            }
            match node.state {
                NodeState::Ready => deadlines.push((deadline, node.id.clone())),
                NodeState::Down if node.fenced => {}
                NodeState::Down if deadline + longest_stop + FENCE_MARGIN <= now => {
                    judgement.fenced.push(node.id.clone());
                }
                NodeState::Down => judgement.wake_at(deadline + longest_stop + FENCE_MARGIN),
            }
        }
        drop(heard);
        deadlines.sort();
        self.judge_ready(&deadlines, now, &mut judgement);
        judgement
    }

    /// `deadlines` must be sorted.
    fn judge_ready(&self, deadlines: &[(Instant, NodeId)], now: Instant, judgement: &mut Judgement) {
        let expired = deadlines.partition_point(|(deadline, _)| *deadline <= now);
        if let Some((deadline, _)) = deadlines.get(expired) {
            judgement.wake_at(*deadline);
        }
        let Some((first, _)) = deadlines.first().filter(|_| expired > 0) else { return };
        // Nodes that have been silent for more than a heartbeat and will soon be marked Down too.
        let suspects = deadlines.partition_point(|(deadline, _)| *deadline <= now + self.period);
        let together = suspects > expired && too_many(suspects, deadlines.len() - suspects);
        if together && now < *first + self.period {
            judgement.wake_at(*first + self.period);
            return;
        }
        judgement.down.extend(deadlines[..expired].iter().map(|(_, node)| node.clone()));
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Judgement {
    down: Vec<NodeId>,
    /// Down too, but probably still booting.
    awaited: Vec<NodeId>,
    fenced: Vec<NodeId>,
    overdue: Vec<NodeId>,
    next: Option<Instant>,
}

impl Judgement {
    fn wake_at(&mut self, moment: Instant) {
        self.next = Some(self.next.map_or(moment, |next| next.min(moment)));
    }

    fn commands(&self) -> impl Iterator<Item = Command> {
        let down = (!self.down.is_empty()).then(|| Command::SetNodesDown { nodes: self.down.clone() });
        let fenced = self.fenced.iter().map(|node| Command::SetNodeFenced { node: node.clone() });
        let awaited = (!self.awaited.is_empty()).then(|| Command::AwaitNodes { nodes: self.awaited.clone() });
        let overdue = self.overdue.iter().map(|node| Command::SetNodeOverdue { node: node.clone() });
        awaited.into_iter().chain(down).chain(fenced).chain(overdue)
    }
}

impl<'a> Watched<'a> {
    fn of(state: &ClusterState, node: &'a Node) -> Self {
        let specs = state.tasks_on(&node.id).filter_map(|task| state.task_spec(task));
        let watched = || specs.filter(|spec| spec.is_leased()).map(|spec| spec.stop_grace_period).max();
        // Computed only where it matters, because a healthy node may have many tasks.
        let unfenced = node.state == NodeState::Down && !node.fenced;
        let mut volumes = state.services.values().flat_map(|service| service.anonymous_volumes.values());
        let has_anonymous_volumes =
            node.state == NodeState::Down && volumes.any(|volume| volume.nodes.contains_key(&node.id));
        Self { node, has_anonymous_volumes, longest_stop: unfenced.then(watched).flatten().unwrap_or_default() }
    }
}

/// Returns true if a write failed and must be retried.
async fn persist(cluster: &Cluster, judgement: &Judgement) -> bool {
    let mut failed = false;
    for command in judgement.commands() {
        tracing::info!(?command, "nodes have been silent for too long");
        match cluster.change(command).await {
            Ok(_) | Err(ChangeError::Refused(Refusal::NoSuchNode(_))) => {}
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
    let turned = |now: &OrdMap<NodeId, Arc<Node>>| {
        let facts = |nodes: &OrdMap<NodeId, Arc<Node>>| {
            nodes.values().map(|node| (node.id.clone(), node.state, node.fenced)).collect::<Vec<_>>()
        };
        !now.ptr_eq(before) && facts(now) != facts(before)
    };
    states.wait_for(|state| turned(&state.nodes)).await.map(|_| ()).map_err(|_| Stopped)
}

async fn sleep_until(moment: Option<Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
