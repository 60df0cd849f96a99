//! Decides when an incident opens and closes, from the changes between one cluster state and the next. Reads no clocks.
//!
//! An incident opens when a replica that should run has no task that is up, because its last one has failed. It closes
//! when a task of that replica is up again, or the replica is removed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use imbl::{OrdMap, ordmap::DiffItem};
use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    cause::Cause,
    id::{NodeId, ServiceId, Slot, TaskId},
    incident::{Incident, Steps, Successor},
    node::Node,
    task::{Desired, Health, Task, TaskState},
    time::Timestamp,
};
use tokio::time::Instant;

use super::notes::ReportedTimings;

/// Maximum characters of a program's output that are stored with an incident.
const MAX_OUTPUT_CHARS: usize = 200;

#[derive(Debug, Default)]
pub(super) struct IncidentTracker {
    /// `None` before the first observation.
    previous: Option<PreviousState>,
    open: BTreeMap<Replica, OpenIncident>,
}

type Replica = (ServiceId, Slot);

#[derive(Debug, Default)]
struct PreviousState {
    tasks: OrdMap<TaskId, Arc<Task>>,
    nodes: OrdMap<NodeId, Arc<Node>>,
}

/// One observation: the state, the time and the nodes' liveness.
#[derive(Clone, Copy)]
pub(super) struct Observation<'a> {
    pub(super) state: &'a ClusterState,
    pub(super) now: Instant,
    /// Wall clock time, for display.
    pub(super) wall: Timestamp,
    /// Returns the time of the last message from a node.
    pub(super) last_heard: &'a dyn Fn(&NodeId) -> Option<Instant>,
}

#[derive(Clone, Debug)]
struct OpenIncident {
    incident: Incident,
    /// When the task failed, and when this leader observed that. Both are unknown for a failure before its term.
    failed_at: Option<Instant>,
    detected_at: Option<Instant>,
    replacement: Option<Replacement>,
}

/// The task that replaces a failed one, once it has a node.
#[derive(Clone, Debug)]
struct Replacement {
    task: TaskId,
    /// `None` if the task already had its node when the incident was opened.
    assigned_at: Option<Instant>,
}

impl IncidentTracker {
    /// Processes an observation and returns the incidents that closed since the previous one.
    pub(super) fn observe(&mut self, observation: Observation<'_>, timings: &mut ReportedTimings) -> Vec<Incident> {
        let state = observation.state;
        let is_first = self.previous.is_none();
        let current = PreviousState { tasks: state.tasks.clone(), nodes: state.nodes.clone() };
        let previous = self.previous.replace(current).unwrap_or_default();
        let mut changed_replicas = BTreeSet::new();
        let (mut ended_tasks, mut closed) = (Vec::new(), Vec::new());
        for change in previous.tasks.diff(&state.tasks) {
            if let DiffItem::Update { old: (_, old), new: (_, new) } = change
                && new.status.local_restart_count() > old.status.local_restart_count()
            {
                closed.extend(local_restart(new));
            }
            let (DiffItem::Add(id, task) | DiffItem::Remove(id, task) | DiffItem::Update { new: (id, task), .. }) =
                change;
            changed_replicas.insert((task.service.clone(), task.slot.clone()));
            if task.status.state.is_terminal() || !state.tasks.contains_key(id) {
                ended_tasks.push(id.clone());
            }
        }
        for change in previous.nodes.diff(&state.nodes) {
            if let DiffItem::Update { old: (_, old), new: (id, new) } = change
                && old.state != new.state
            {
                changed_replicas.extend(state.tasks_on(id).map(|task| (task.service.clone(), task.slot.clone())));
            }
        }
        for replica in changed_replicas {
            closed.extend(self.update_replica(replica, observation, timings, is_first));
        }
        for task in &ended_tasks {
            timings.forget(task);
        }
        closed
    }

    pub(super) fn open(&self) -> Vec<Incident> {
        self.open.values().map(|open| Incident { steps: open.steps(), ..open.incident.clone() }).collect()
    }

    /// Opens, advances or closes the replica's incident. Returns the incident if it was closed.
    fn update_replica(
        &mut self,
        replica: Replica,
        observation: Observation<'_>,
        timings: &mut ReportedTimings,
        is_first_observation: bool,
    ) -> Option<Incident> {
        let state = observation.state;
        let (service, slot) = &replica;
        let is_active = |service: &Arc<Service>| !service.removing && service.is_applied();
        let exists =
            state.services.get(service).is_some_and(is_active) && state.tasks_in(service, slot).next().is_some();
        if !exists {
            return self.open.remove(&replica).map(|open| Incident { steps: open.steps(), ..open.incident });
        }
        if let Some(up) = state.tasks_in(service, slot).find(|task| state.is_up(task)) {
            let closed = self.open.remove(&replica).map(|open| open.close(up, observation.now, timings));
            timings.forget_unless_ended(&up.id);
            return closed;
        }
        if let Some(open) = self.open.get_mut(&replica) {
            open.track_replacement(state, Some(observation.now));
        } else if let Some((task, cause)) = last_failure(state, &replica) {
            let mut open = if is_first_observation {
                // This controller did not observe what happened before it became the leader.
                OpenIncident::new(task, cause, task.status.since)
            } else {
                let failed_at = match &cause {
                    Cause::NodeLost { node } => (observation.last_heard)(node),
                    _ => timings.get(&task.id).failed(),
                };
                let detected_at = Some(observation.now);
                OpenIncident { failed_at, detected_at, ..OpenIncident::new(task, cause, observation.wall) }
            };
            open.track_replacement(state, None);
            self.open.insert(replica, open);
        }
        None
    }
}

impl OpenIncident {
    fn new(task: &Task, cause: Cause, at: Timestamp) -> Self {
        Self { incident: new_incident(task, cause, at), failed_at: None, detected_at: None, replacement: None }
    }

    /// Records the replica's newest task as the replacement, if it has a node and is not recorded yet.
    fn track_replacement(&mut self, state: &ClusterState, assigned_at: Option<Instant>) {
        let Some(newest) = state.newest_task(&self.incident.service, &self.incident.slot) else { return };
        let is_replacement = newest.id != self.incident.task && newest.node.is_some();
        if is_replacement && !self.is_replaced_by(&newest.id) {
            self.replacement = Some(Replacement { task: newest.id.clone(), assigned_at });
        }
    }

    fn is_replaced_by(&self, task: &TaskId) -> bool {
        self.replacement.as_ref().is_some_and(|replacement| replacement.task == *task)
    }

    fn assigned_at(&self) -> Option<Instant> {
        self.replacement.as_ref()?.assigned_at
    }

    /// The first two steps (detect and decide), as far as they are complete.
    fn steps(&self) -> Steps {
        Steps {
            detect: between(self.failed_at, self.detected_at),
            decide: between(self.detected_at, self.assigned_at()),
            ..Steps::default()
        }
    }

    /// Closes the incident, because the replica's task `up` is serving.
    fn close(self, up: &Task, now: Instant, timings: &ReportedTimings) -> Incident {
        let timing = timings.get(&up.id);
        // If the failed task itself has recovered, its reported time is that of its first start.
        let up_at = if up.id == self.incident.task { now } else { timing.up.unwrap_or(now) };
        let mut steps = self.steps();
        if self.is_replaced_by(&up.id) {
            steps.pull = timing.pull.map(micros);
            steps.start = timing.start.map(micros);
            steps.ready = timing.ready.map(micros);
            // Nothing measures the assignment's delivery, so it gets the time that the steps on the node leave over.
            let on_node: Option<u64> = [steps.pull, steps.start, steps.ready].into_iter().sum();
            let total = between(self.assigned_at(), Some(up_at));
            steps.assign = total.zip(on_node).map(|(total, on_node)| total.saturating_sub(on_node));
        } else {
            // A task that came back with its node involved no decision.
            steps.decide = None;
        }
        let successor = Some(Successor { task: up.id.clone(), node: up.node.clone() });
        Incident { successor, steps, sum: between(self.failed_at, Some(up_at)), ..self.incident }
    }
}

fn new_incident(task: &Task, cause: Cause, at: Timestamp) -> Incident {
    Incident {
        task: task.id.clone(),
        service: task.service.clone(),
        slot: task.slot.clone(),
        node: task.node.clone(),
        at,
        cause,
        successor: None,
        steps: Steps::default(),
        sum: None,
        is_removed: false,
    }
}

/// The incident for the last restart that an agent made while it had no leader. No leader has measured its steps.
fn local_restart(task: &Task) -> Option<Incident> {
    let restart = task.status.local_restarts.as_ref().filter(|_| task.container.is_none())?;
    let successor = Some(Successor { task: task.id.clone(), node: task.node.clone() });
    Some(Incident { successor, ..new_incident(task, truncate_output(restart.cause.clone()), restart.at) })
}

/// The time between two instants, in microseconds.
fn between(from: Option<Instant>, to: Option<Instant>) -> Option<u64> {
    Some(micros(to?.saturating_duration_since(from?)))
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Whether the node is lost. One under maintenance is not: its tasks are as the operator left them.
fn is_lost(state: &ClusterState, node: &NodeId) -> bool {
    !state.node_is_ready(node) && state.nodes.get(node).is_none_or(|node| node.maintenance.is_none())
}

/// The slot's last task that ran, with the cause, if it failed. A task that was told to stop has not failed.
fn last_failure<'a>(state: &'a ClusterState, (service, slot): &Replica) -> Option<(&'a Arc<Task>, Cause)> {
    for task in state.tasks_in(service, slot).rev() {
        let status = &task.status;
        let node = task.node.as_ref();
        let lost = || node.map(|node| Cause::NodeLost { node: node.clone() });
        let cause = match status.state {
            TaskState::Orphaned => status.cause.clone().or_else(lost),
            _ if task.desired != Desired::Run => None,
            TaskState::Failed | TaskState::Rejected => status.cause.clone(),
            TaskState::Running if node.is_some_and(|node| is_lost(state, node)) => lost(),
            TaskState::Running if status.health == Health::Unhealthy => status.cause.clone(),
            // A replacement that is still starting.
            TaskState::New | TaskState::Pending | TaskState::Assigned | TaskState::Preparing | TaskState::Starting => {
                continue;
            }
            TaskState::Running if !status.has_come_up() => continue,
            TaskState::Running | TaskState::Complete | TaskState::Shutdown => None,
        };
        return Some((task, truncate_output(cause?)));
    }
    None
}

/// Truncates program output in the cause, because many incidents are stored.
fn truncate_output(cause: Cause) -> Cause {
    match cause {
        Cause::Unhealthy { failures, output } => Cause::Unhealthy { failures, output: truncate(output) },
        Cause::StartFailed { step, error } => Cause::StartFailed { step, error: truncate(error) },
        Cause::ImageUnavailable { image, reason } => Cause::ImageUnavailable { image, reason: truncate(reason) },
        Cause::Impossible { what, reason } => Cause::Impossible { what, reason: truncate(reason) },
        Cause::NotRun { what, reason, code } => Cause::NotRun { what, reason: truncate(reason), code },
        Cause::GaveUp { attempts, last } => Cause::GaveUp { attempts, last: Box::new(truncate_output(*last)) },
        other => other,
    }
}

fn truncate(text: String) -> String {
    match text.char_indices().nth(MAX_OUTPUT_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests;
