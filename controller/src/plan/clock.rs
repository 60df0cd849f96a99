//! What time is it, and how long ago did a task turn?
//!
//! Moments in the state are of many clocks: a task's states are dated by its host, all else by the controller that led
//! then. These clocks differ, and people and NTP set them. So nothing that waits is measured with them: each controller
//! notes when it saw a task turn, by a time that nobody sets, and delays count from there. Stored moments are for
//! people to read, and for what a controller did not see itself.

use std::{sync::Arc, time::Duration};

use imbl::{OrdMap, ordmap::DiffItem};
use roster_model::{
    id::{NodeId, TaskId, Version},
    node::{Maintenance, Node},
    task::{Task, TaskState},
    time::Timestamp,
};

use super::rest::is_fit;
use crate::state::{Brake, ClusterState};

/// One moment, as a controller sees it. Clones are cheap.
#[derive(Clone, Debug, Default)]
pub struct Clock {
    /// By the wall clock: what is written down and shown.
    pub now: Timestamp,
    /// The wall clock when the controller began, with all the time that has passed since: nobody sets it.
    steady: Timestamp,
    seen: Sightings,
}

/// When one controller saw what it knows of, by its steady time.
#[derive(Clone, Debug, Default)]
struct Sightings {
    version: Version,
    /// As they were looked at last.
    tasks: OrdMap<TaskId, Arc<Task>>,
    turns: OrdMap<TaskId, Turn>,
    /// The brake by its moment, and when it was seen to engage.
    brake: Option<(Timestamp, Timestamp)>,
    /// As they were looked at last.
    nodes: OrdMap<NodeId, Arc<Node>>,
    /// Since when each has taken tasks.
    open: OrdMap<NodeId, Timestamp>,
    maintenance: OrdMap<NodeId, Maintained>,
}

/// When a node's maintenance ends: as people were told, and by the steady time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Maintained {
    until: Timestamp,
    ends: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Turn {
    state: TaskState,
    up: bool,
    at: Timestamp,
    /// When it was seen to get its node.
    bound: Option<Timestamp>,
}

/// Without sightings: every stored moment is taken at its word.
impl From<Timestamp> for Clock {
    fn from(now: Timestamp) -> Self {
        Self { now, steady: now, seen: Sightings::default() }
    }
}

impl Clock {
    /// It is later, and the state may have changed. One that is older than the last tells nothing new.
    pub fn look_at(&mut self, state: &ClusterState, now: Timestamp, steady: Timestamp) {
        (self.now, self.steady) = (now, steady);
        self.seen.look_at(state, now, steady);
    }

    /// How long the task has been as it is: in its state, and up or not.
    pub(crate) fn since_turn(&self, task: &Task) -> Duration {
        match self.seen.turn(task) {
            Some(turn) => self.steady.since(turn.at),
            None => self.now.since(task.status.since),
        }
    }

    /// How long the node has taken tasks: it joined, returned or was activated then.
    pub(super) fn has_taken_tasks_for(&self, node: &Node) -> Duration {
        match self.seen.open.get(&node.id) {
            Some(since) => self.steady.since(*since),
            None => self.now.since(node.since),
        }
    }

    /// How long a task that has ended ran. Its host's clock may have been set meanwhile.
    pub(super) fn ran_for(&self, task: &Task) -> Option<Duration> {
        let (started, finished) = (task.status.started?, task.status.finished?);
        let told = finished.since(started);
        let seen = self.seen.turn(task).and_then(|turn| Some(turn.at.since(turn.bound?)));
        Some(match seen {
            Some(seen) if finished < started => seen,
            Some(seen) => told.min(seen),
            None => told,
        })
    }

    /// Until the brake releases itself; `None` when it never does.
    pub(super) fn left_of_brake(&self, brake: &Brake) -> Option<Duration> {
        let until = brake.until?;
        Some(match self.seen.brake {
            Some((since, seen)) if since == brake.since => until.since(since).saturating_sub(self.steady.since(seen)),
            _ => until.since(self.now),
        })
    }

    /// Until the node's maintenance ends; `None` when there is none.
    pub(super) fn left_of_maintenance(&self, node: &Node) -> Option<Duration> {
        let Maintenance { until, .. } = node.maintenance?;
        Some(match self.seen.maintenance.get(&node.id) {
            Some(seen) if seen.until == until => seen.ends.since(self.steady),
            _ => until.since(self.now),
        })
    }

    /// The brake, when nothing may be moved off the node because of it.
    pub(super) fn brake_of<'a>(&self, state: &'a ClusterState, node: &NodeId) -> Option<&'a Brake> {
        let holds = |brake: &&Brake| brake.nodes.contains(node) && self.left_of_brake(brake) != Some(Duration::ZERO);
        state.brake.as_ref().filter(holds)
    }
}

impl Sightings {
    fn turn(&self, task: &Task) -> Option<&Turn> {
        self.turns.get(&task.id).filter(|turn| turn.is_of(task))
    }

    /// `told` is the moment by the wall clock.
    fn look_at(&mut self, state: &ClusterState, told: Timestamp, now: Timestamp) {
        if state.version <= self.version {
            return;
        }
        let first = self.version == Version(0);
        self.version = state.version;
        let before = std::mem::replace(&mut self.tasks, state.tasks.clone());
        for change in before.diff(&state.tasks) {
            match change {
                DiffItem::Remove(id, _) => _ = self.turns.remove(id),
                DiffItem::Add(id, task) | DiffItem::Update { new: (id, task), .. } => {
                    let before = self.turns.get(id).copied();
                    if !before.is_some_and(|turn| turn.is_of(task)) {
                        let turn = if first { Turn::before(task, now) } else { Turn::seen(task, before, now) };
                        self.turns.insert(id.clone(), turn);
                    }
                }
            }
        }
        let since = state.brake.as_ref().map(|brake| brake.since);
        if self.brake.map(|(since, _)| since) != since {
            self.brake = since.map(|since| (since, now));
        }
        self.look_at_nodes(state, first, told, now);
    }

    fn look_at_nodes(&mut self, state: &ClusterState, first: bool, told: Timestamp, now: Timestamp) {
        let before = std::mem::replace(&mut self.nodes, state.nodes.clone());
        for change in before.diff(&state.nodes) {
            let (id, node) = match change {
                DiffItem::Remove(id, _) => (id, None),
                DiffItem::Add(id, node) | DiffItem::Update { new: (id, node), .. } => (id, Some(node)),
            };
            match node.filter(|node| is_fit(node)) {
                None => _ = self.open.remove(id),
                Some(_) if self.open.contains_key(id) => {}
                Some(node) => _ = self.open.insert(id.clone(), if first { node.since.min(now) } else { now }),
            }
            match node.and_then(|node| node.maintenance).map(|maintenance| maintenance.until) {
                None => _ = self.maintenance.remove(id),
                Some(until) if self.maintenance.get(id).is_some_and(|seen| seen.until == until) => {}
                Some(until) => {
                    let ends = now.plus(until.since(told));
                    self.maintenance.insert(id.clone(), Maintained { until, ends });
                }
            }
        }
    }
}

impl Turn {
    /// It was so before this controller began: since when is what it is told, if that is not ahead.
    fn before(task: &Task, now: Timestamp) -> Self {
        Self { state: task.status.state, up: task.is_up(), at: task.status.since.min(now), bound: None }
    }

    fn seen(task: &Task, before: Option<Self>, now: Timestamp) -> Self {
        let waited = before.is_none_or(|turn| turn.state <= TaskState::Pending);
        let bound = before.and_then(|turn| turn.bound).or((waited && task.node.is_some()).then_some(now));
        Self { state: task.status.state, up: task.is_up(), at: now, bound }
    }

    fn is_of(&self, task: &Task) -> bool {
        self.state == task.status.state && self.up == task.is_up()
    }
}

#[cfg(test)]
mod tests {
    use roster_model::{node::Capacity, spec::ServiceSpec};

    use super::*;
    use crate::plan::tests::world::World;

    /// How long the one task has been running to a controller that begins ten seconds later.
    fn age_to_a_newcomer(host_ahead: i64) -> Duration {
        let mut world = World::default();
        world.advance(Duration::from_secs(7_200));
        world.register("a", Capacity { nano_cpus: 4_000_000_000, memory: 1 << 30 });
        world.set_clock_of("a", host_ahead * 1_000_000);
        world.put(&[("web", ServiceSpec::of_image("app:1", 1))], false);
        world.plan();
        world.obey();
        world.advance(Duration::from_secs(10));
        let mut clock = Clock::default();
        clock.look_at(&world.state, world.now, world.now);
        let task = world.state.tasks.values().next().expect("it was made");
        assert_eq!(world.clock.since_turn(task), Duration::from_secs(10), "to one that saw it");
        clock.since_turn(task)
    }

    #[test]
    fn what_a_controller_did_not_see_is_as_old_as_it_is_said_to_be() {
        assert_eq!(age_to_a_newcomer(0), Duration::from_secs(10));
        assert_eq!(age_to_a_newcomer(3_600), Duration::ZERO);
    }
}
