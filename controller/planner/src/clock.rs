//! The current time, and how long ago a task last changed state.
//!
//! Timestamps in the state come from many clocks: a task's status is dated by its host, everything else by the leader
//! at the time. These clocks differ, and users and NTP adjust them, so no delay is measured with them. Instead each
//! controller records on a monotonic clock when it saw a task change, and delays count from there. Stored timestamps
//! are for display, and a fallback for changes that the controller did not observe.

use std::{sync::Arc, time::Duration};

use imbl::{OrdMap, ordmap::DiffItem};
use roster_controller_core::state::{Brake, ClusterState};
use roster_model::{
    cause::Cause,
    id::{NodeId, TaskId, Version},
    node::{Maintenance, Node, NodeState},
    task::{Health, Readiness, Task, TaskState},
    time::Timestamp,
};

use super::locality::placement::is_schedulable;

/// A replica that has passed its probes for this long, and then turns unhealthy, begins a new series of failures.
const FULL_RECOVERY: Duration = Duration::from_secs(120);

/// A point in time, as one controller sees it. Clones are cheap.
#[derive(Clone, Debug, Default)]
pub struct Clock {
    /// Wall-clock time, used for what is stored and displayed.
    pub now: Timestamp,
    /// Monotonic time: the wall clock at controller start plus the time elapsed since.
    steady: Timestamp,
    observed: Observations,
}

/// When this controller observed each change, in monotonic time.
#[derive(Clone, Debug, Default)]
struct Observations {
    version: Version,
    /// The tasks at the last observation.
    tasks: OrdMap<TaskId, Arc<Task>>,
    transitions: OrdMap<TaskId, Transition>,
    /// The brake's ID, and when this controller saw it engage.
    brake: Option<(Timestamp, Timestamp)>,
    /// The nodes at the last observation.
    nodes: OrdMap<NodeId, Arc<Node>>,
    /// Since when each node has been schedulable.
    schedulable_since: OrdMap<NodeId, Timestamp>,
    /// Since when each node that is not Ready has been so.
    down_since: OrdMap<NodeId, Timestamp>,
    maintenance: OrdMap<NodeId, MaintenanceDeadline>,
}

#[derive(Clone, Copy)]
struct ObservationTime {
    wall: Timestamp,
    steady: Timestamp,
    /// The controller has just started, so what it finds happened earlier.
    is_first: bool,
}

/// When a node's maintenance ends: in wall-clock time as reported to the user, and in monotonic time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MaintenanceDeadline {
    until: Timestamp,
    ends: Timestamp,
    length: Duration,
}

/// A task's last change of state, of whether it has come up, or of its container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Transition {
    state: TaskState,
    is_up: bool,
    local_restarts: u32,
    at: Timestamp,
    /// When the task was observed to be assigned to its node.
    assigned_at: Option<Timestamp>,
    /// How long the task was up before this transition, if it was observed running with a healthcheck.
    healthy_for: Option<Duration>,
    /// When the container first turned unhealthy, since it was last healthy for [`FULL_RECOVERY`].
    first_unhealthy: Option<Timestamp>,
    /// When this task, or the last earlier one of its replica, exited after it had turned unhealthy.
    last_health_restart: Option<Timestamp>,
    /// If the task's node was down at this transition: how long the task had been up when the node went down.
    uptime_before_loss: Option<Duration>,
}

/// A clock without observations, which trusts every stored timestamp.
impl From<Timestamp> for Clock {
    fn from(now: Timestamp) -> Self {
        Self { now, steady: now, observed: Observations::default() }
    }
}

impl Clock {
    /// Advances the time and records what changed in the state. A state that is not newer than the last one is ignored.
    pub fn observe(&mut self, state: &ClusterState, now: Timestamp, steady: Timestamp) {
        (self.now, self.steady) = (now, steady);
        self.observed.observe(state, now, steady);
    }

    /// How long ago the task last changed its state, came up or turned unhealthy. Changes of its readiness do not count
    /// once it has come up.
    pub fn since_transition(&self, task: &Task) -> Duration {
        match self.observed.transition(task) {
            Some(transition) => self.steady.since(transition.at),
            None => self.now.since(task.status.since),
        }
    }

    /// How long the node has been schedulable: since it joined, came back or was activated.
    pub(crate) fn schedulable_for(&self, node: &Node) -> Duration {
        match self.observed.schedulable_since.get(&node.id) {
            Some(since) => self.steady.since(*since),
            None => self.now.since(node.since),
        }
    }

    /// How long a terminated task was up: with a probe, only while it counted as healthy and had been ready.
    pub(crate) fn up_for(&self, task: &Task) -> Option<Duration> {
        task.status.healthy_for.or_else(|| self.observed.transition(task)?.healthy_for).or_else(|| self.ran_for(task))
    }

    /// For how long an unhealthy task has been so, or has kept turning unhealthy.
    pub(crate) fn since_first_unhealthy(&self, task: &Task) -> Duration {
        match self.observed.transition(task).and_then(|transition| transition.first_unhealthy) {
            Some(first) => self.steady.since(first),
            None => self.since_transition(task),
        }
    }

    /// How long ago the task, or an earlier one of its replica, last exited after it had turned unhealthy.
    pub(crate) fn since_health_restart(&self, task: &Task) -> Option<Duration> {
        Some(self.steady.since(self.observed.transitions.get(&task.id)?.last_health_restart?))
    }

    /// How long the task had been up when its node went down. Whether it kept running after that is unknown.
    pub(crate) fn uptime_before_loss(&self, task: &Task) -> Option<Duration> {
        // The plan in progress may have orphaned the task, which is not observed yet.
        let transition = self.observed.transitions.get(&task.id)?;
        if transition.state.is_terminal() {
            transition.uptime_before_loss
        } else {
            self.observed.uptime_before_loss(task, transition)
        }
    }

    /// How long a terminated task ran. Allows for its host's clock having been adjusted meanwhile.
    fn ran_for(&self, task: &Task) -> Option<Duration> {
        let (started, finished) = (task.status.started?, task.status.finished?);
        let reported = finished.since(started);
        let observed =
            self.observed.transition(task).and_then(|transition| Some(transition.at.since(transition.assigned_at?)));
        Some(match observed {
            Some(observed) if finished < started => observed,
            Some(observed) => reported.min(observed),
            None => reported,
        })
    }

    /// Time until the brake is released automatically; `None` if it never is.
    pub(crate) fn brake_time_left(&self, brake: &Brake) -> Option<Duration> {
        let until = brake.until?;
        Some(match self.observed.brake {
            Some((id, observed)) if id == brake.id() => {
                until.since(brake.since).saturating_sub(self.steady.since(observed))
            }
            _ => until.since(self.now),
        })
    }

    /// Time until the node's maintenance ends; `None` if it is not under maintenance.
    pub(crate) fn maintenance_time_left(&self, node: &Node) -> Option<Duration> {
        let Maintenance { until, .. } = node.maintenance?;
        Some(match self.observed.maintenance.get(&node.id) {
            Some(observed) if observed.until == until => observed.ends.since(self.steady),
            _ => until.since(self.now),
        })
    }

    /// Returns the brake if it currently prevents moving tasks off the node.
    pub(crate) fn brake_holding<'a>(&self, state: &'a ClusterState, node: &NodeId) -> Option<&'a Brake> {
        let holds = |brake: &&Brake| brake.nodes.contains(node) && self.brake_time_left(brake) != Some(Duration::ZERO);
        state.brake.as_ref().filter(holds)
    }
}

impl Observations {
    fn transition(&self, task: &Task) -> Option<&Transition> {
        self.transitions.get(&task.id).filter(|transition| transition.is_current(task))
    }

    fn uptime_before_loss(&self, task: &Task, transition: &Transition) -> Option<Duration> {
        let down_since = self.down_since.get(task.node.as_ref()?)?;
        Some(if transition.is_up {
            down_since.since(transition.at)
        } else {
            transition.healthy_for.unwrap_or_default()
        })
    }

    fn observe(&mut self, state: &ClusterState, wall: Timestamp, steady: Timestamp) {
        if state.version <= self.version {
            return;
        }
        let time = ObservationTime { wall, steady, is_first: self.version == Version(0) };
        self.version = state.version;
        let before = std::mem::replace(&mut self.tasks, state.tasks.clone());
        for change in before.diff(&state.tasks) {
            match change {
                DiffItem::Remove(id, _) => _ = self.transitions.remove(id),
                DiffItem::Add(_, task) | DiffItem::Update { new: (_, task), .. } => self.observe_task(task, time),
            }
        }
        let id = state.brake.as_ref().map(Brake::id);
        if self.brake.map(|(id, _)| id) != id {
            self.brake = id.map(|id| (id, steady));
        }
        self.observe_nodes(state, time);
    }

    fn observe_task(&mut self, task: &Task, time: ObservationTime) {
        let previous = self.transitions.get(&task.id).copied();
        if previous.is_some_and(|previous| previous.is_current(task)) {
            return;
        }
        let transition = match time.is_first {
            true => Transition::from_stored(task, time.steady),
            false => Transition::observed(task, previous, time.steady),
        };
        let uptime_before_loss = previous.and_then(|previous| self.uptime_before_loss(task, &previous));
        let replaced = task.replaces.as_ref().and_then(|replaced| self.transitions.get(replaced));
        let inherited = previous.as_ref().or(replaced).and_then(|earlier| earlier.last_health_restart);
        let last_health_restart = if has_ended_unhealthy(task) { Some(transition.at) } else { inherited };
        self.transitions.insert(task.id.clone(), Transition { uptime_before_loss, last_health_restart, ..transition });
    }

    fn observe_nodes(&mut self, state: &ClusterState, time: ObservationTime) {
        let before = std::mem::replace(&mut self.nodes, state.nodes.clone());
        for change in before.diff(&state.nodes) {
            let (id, node) = match change {
                DiffItem::Remove(id, _) => (id, None),
                DiffItem::Add(id, node) | DiffItem::Update { new: (id, node), .. } => (id, Some(node)),
            };
            let schedulable = node.filter(|node| is_schedulable(node));
            let down = node.filter(|node| node.state != NodeState::Ready);
            for (since, node) in [(&mut self.schedulable_since, schedulable), (&mut self.down_since, down)] {
                match node {
                    None => _ = since.remove(id),
                    Some(_) if since.contains_key(id) => {}
                    Some(node) if time.is_first => _ = since.insert(id.clone(), node.since.min(time.steady)),
                    Some(_) => _ = since.insert(id.clone(), time.steady),
                }
            }
            match node.and_then(|node| node.maintenance) {
                None => _ = self.maintenance.remove(id),
                Some(maintenance) => self.observe_maintenance(id, maintenance, time),
            }
        }
    }

    fn observe_maintenance(&mut self, id: &NodeId, Maintenance { since, until }: Maintenance, time: ObservationTime) {
        // The length does not depend on how this controller's clock differs from the leader's.
        let length = until.since(since);
        let left_by_wall_clock = until.since(time.wall);
        let ends = match self.maintenance.get(id) {
            Some(previous) if previous.until == until || previous.length == length && !length.is_zero() => {
                previous.ends
            }
            Some(_) => time.steady.plus(left_by_wall_clock),
            None if time.is_first => time.steady.plus(left_by_wall_clock.min(length)),
            None => time.steady.plus(length),
        };
        self.maintenance.insert(id.clone(), MaintenanceDeadline { until, ends, length });
    }
}

impl Transition {
    /// For a change from before this controller started: uses the stored timestamp, unless that is in the future.
    fn from_stored(task: &Task, now: Timestamp) -> Self {
        Self { assigned_at: None, ..Self::observed(task, None, task.status.since.min(now)) }
    }

    fn observed(task: &Task, previous: Option<Self>, now: Timestamp) -> Self {
        let was_pending = previous.is_none_or(|previous| previous.state <= TaskState::Pending);
        let is_newly_assigned = was_pending && task.node.is_some();
        let assigned_at = previous.and_then(|previous| previous.assigned_at).or(is_newly_assigned.then_some(now));
        // Otherwise a task that is stopped without ever having been ready would count as up for its whole run.
        let is_probed = task.status.state == TaskState::Running
            && (task.status.health != Health::None || task.status.readiness == Readiness::NotReady);
        let local_restarts = task.status.local_restart_count();
        let same_container = previous.filter(|previous| previous.local_restarts == local_restarts);
        let healthy_so_far = same_container.and_then(|previous| previous.healthy_until(now));
        let mut first_unhealthy = same_container.and_then(|previous| previous.first_unhealthy);
        if let Some(healthy_for) = task.status.healthy_for
            && (first_unhealthy.is_none() || healthy_for >= FULL_RECOVERY)
        {
            first_unhealthy = Some(now);
        }
        Self {
            first_unhealthy,
            last_health_restart: None,
            state: task.status.state,
            is_up: task.status.has_come_up(),
            local_restarts,
            at: now,
            assigned_at,
            healthy_for: healthy_so_far.or(is_probed.then_some(Duration::ZERO)),
            uptime_before_loss: None,
        }
    }

    /// How long the container has been healthy in all, if it had no further transition before `now`.
    fn healthy_until(self, now: Timestamp) -> Option<Duration> {
        Some(self.healthy_for? + if self.is_up { now.since(self.at) } else { Duration::ZERO })
    }

    fn is_current(&self, task: &Task) -> bool {
        self.state == task.status.state
            && self.is_up == task.status.has_come_up()
            && self.local_restarts == task.status.local_restart_count()
    }
}

/// Whether the task had been healthy, and has been stopped because it no longer was.
pub(crate) fn has_ended_unhealthy(task: &Task) -> bool {
    task.status.state.is_terminal()
        && task.status.healthy_for.is_some()
        && matches!(task.status.cause, Some(Cause::Unhealthy { .. }))
}

#[cfg(test)]
mod tests {
    use roster_model::{node::Capacity, spec::ServiceSpec};

    use super::*;
    use crate::world::World;

    /// How long the only task has been running, as seen by a controller that starts ten seconds later.
    fn age_for_new_controller(host_ahead: i64) -> Duration {
        let mut world = World::default();
        world.advance(Duration::from_secs(7_200));
        world.register("a", Capacity { nano_cpus: 4_000_000_000, memory: 1 << 30 });
        world.set_clock_of("a", host_ahead * 1_000_000);
        world.put(&[("web", ServiceSpec::of_image("app:1", 1))], false);
        world.plan();
        world.simulate_agents();
        world.advance(Duration::from_secs(10));
        let mut clock = Clock::default();
        clock.observe(&world.state, world.now, world.now);
        let task = world.state.tasks.values().next().expect("the plan has created a task");
        assert_eq!(
            world.clock.since_transition(task),
            Duration::from_secs(10),
            "for the controller that observed the start"
        );
        clock.since_transition(task)
    }

    #[test]
    fn unobserved_changes_use_the_stored_timestamp() {
        assert_eq!(age_for_new_controller(0), Duration::from_secs(10));
        assert_eq!(age_for_new_controller(3_600), Duration::ZERO);
    }
}
