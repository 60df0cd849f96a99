//! Tracks which replicas should be up but are down, since when, and the progress of their replacement. Reads no clocks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use imbl::{OrdMap, ordmap::DiffItem};
use roster_controller_core::state::ClusterState;
use roster_model::{
    cause::Cause,
    id::{NodeId, ServiceId, Slot, TaskId},
    incident::{Incident, Steps, Successor},
    node::Node,
    task::{Desired, Health, Task, TaskState},
    time::Timestamp,
};
use tokio::time::Instant;

use super::notes::Notes;

/// Maximum characters of a program's output that are stored with an incident.
const MAX_OUTPUT_CHARS: usize = 200;

#[derive(Debug, Default)]
pub(super) struct Watch {
    /// The tasks and nodes at the last observation; `None` before the first.
    seen: Option<Seen>,
    open: BTreeMap<(ServiceId, Slot), Open>,
}

type Seen = (OrdMap<TaskId, Arc<Task>>, OrdMap<NodeId, Arc<Node>>);

/// One observation: the state, the time and the nodes' liveness.
#[derive(Clone, Copy)]
pub(super) struct Observation<'a> {
    pub(super) state: &'a ClusterState,
    pub(super) now: Instant,
    /// Wall clock time, for display.
    pub(super) wall: Timestamp,
    /// Returns the time of the last message from a node.
    pub(super) heard: &'a dyn Fn(&NodeId) -> Option<Instant>,
}

#[derive(Clone, Debug)]
struct Open {
    incident: Incident,
    failed: Option<Instant>,
    /// When the failure was observed.
    known: Option<Instant>,
    /// The replacement task, and when it was observed to be assigned to a node.
    decided: Option<(TaskId, Option<Instant>)>,
}

impl Watch {
    /// Processes an observation and returns the incidents that closed since the previous one.
    pub(super) fn look(&mut self, look: Observation<'_>, notes: &mut Notes) -> Vec<Incident> {
        let state = look.state;
        let is_first = self.seen.is_none();
        let (tasks, nodes) = self.seen.replace((state.tasks.clone(), state.nodes.clone())).unwrap_or_default();
        let mut slots = BTreeSet::new();
        let (mut gone, mut over) = (Vec::new(), Vec::new());
        for change in tasks.diff(&state.tasks) {
            if let DiffItem::Update { old: (_, old), new: (_, new) } = change
                && new.status.local_restart_count() > old.status.local_restart_count()
            {
                over.extend(local_restart(new));
            }
            let (DiffItem::Add(id, task) | DiffItem::Remove(id, task) | DiffItem::Update { new: (id, task), .. }) =
                change;
            slots.insert((task.service.clone(), task.slot.clone()));
            if task.status.state.is_terminal() || !state.tasks.contains_key(id) {
                gone.push(id.clone());
            }
        }
        for change in nodes.diff(&state.nodes) {
            if let DiffItem::Update { old: (_, old), new: (id, new) } = change
                && old.state != new.state
            {
                slots.extend(state.tasks_on(id).map(|task| (task.service.clone(), task.slot.clone())));
            }
        }
        over.extend(slots.into_iter().filter_map(|slot| self.turn(slot, look, notes, is_first)));
        gone.iter().for_each(|task| notes.forget(task));
        over
    }

    pub(super) fn open(&self) -> Vec<Incident> {
        self.open.values().map(|open| Incident { steps: open.steps(), ..open.incident.clone() }).collect()
    }

    fn turn(
        &mut self,
        slot: (ServiceId, Slot),
        look: Observation<'_>,
        notes: &mut Notes,
        first: bool,
    ) -> Option<Incident> {
        let state = look.state;
        let is_kept = |service: &Arc<roster_controller_core::state::Service>| !service.removing && service.is_applied();
        let is_wanted = state.services.get(&slot.0).is_some_and(is_kept);
        if !is_wanted || state.tasks_in(&slot.0, &slot.1).next().is_none() {
            // The replica is no longer wanted.
            return self.open.remove(&slot).map(|open| Incident { steps: open.steps(), ..open.incident });
        }
        if let Some(up) = state.tasks_in(&slot.0, &slot.1).find(|task| state.is_up(task)) {
            let over = self.open.remove(&slot).map(|open| open.over(up, look.now, notes));
            notes.forget(&up.id);
            return over;
        }
        if let Some(open) = self.open.get_mut(&slot) {
            if let Some(next) =
                open.successor(state).filter(|next| open.decided.as_ref().is_none_or(|it| it.0 != next.id))
            {
                open.decided = Some((next.id.clone(), Some(look.now)));
            }
            return None;
        }
        let (task, cause) = failure(state, &slot)?;
        let lost = match &cause {
            Cause::NodeLost { node } => (look.heard)(node),
            _ => notes.of(&task.id).failed(),
        };
        let mut open = Open {
            incident: Incident {
                task: task.id.clone(),
                service: slot.0.clone(),
                slot: slot.1.clone(),
                node: task.node.clone(),
                at: if first { task.status.since } else { look.wall },
                cause,
                successor: None,
                steps: Steps::default(),
                sum: None,
            },
            // This controller did not observe what happened before it became the leader.
            failed: lost.filter(|_| !first),
            known: (!first).then_some(look.now),
            decided: None,
        };
        // The replacement was assigned between two observations.
        open.decided = open.successor(state).map(|next| (next.id.clone(), None));
        self.open.insert(slot, open);
        None
    }
}

impl Open {
    /// The replacement task, once it has a node.
    fn successor<'a>(&self, state: &'a ClusterState) -> Option<&'a Arc<Task>> {
        let newest = state.newest_task(&self.incident.service, &self.incident.slot)?;
        (newest.id != self.incident.task && newest.node.is_some()).then_some(newest)
    }

    /// The first two steps (detect and decide), as far as they are complete.
    fn steps(&self) -> Steps {
        let decided = self.decided.as_ref().and_then(|(_, at)| *at);
        Steps { detect: between(self.failed, self.known), decide: between(self.known, decided), ..Steps::default() }
    }

    /// Closes the incident, because the slot's task `up` is serving.
    fn over(self, up: &Task, now: Instant, notes: &Notes) -> Incident {
        let is_same = up.id == self.incident.task;
        let note = notes.of(&up.id);
        let since = note.up.filter(|_| !is_same).unwrap_or(now);
        let mut steps = self.steps();
        if self.decided.as_ref().is_none_or(|(task, _)| *task != up.id) {
            // A task that came back with its node involved no decision.
            steps.decide = None;
        } else {
            let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
            (steps.pull, steps.start, steps.ready) =
                (note.pull.map(micros), note.start.map(micros), note.ready.map(micros));
            let decided = self.decided.as_ref().and_then(|(_, at)| *at);
            let on_node =
                steps.pull.zip(steps.start).zip(steps.ready).map(|((pull, start), ready)| pull + start + ready);
            steps.assign = between(decided, Some(since)).zip(on_node).map(|(all, on_node)| all.saturating_sub(on_node));
        }
        let successor = Some(Successor { task: up.id.clone(), node: up.node.clone() });
        Incident { successor, steps, sum: between(self.failed, Some(since)), ..self.incident }
    }
}

/// The last restart that an agent made while it had no leader, which therefore has not measured its steps.
fn local_restart(task: &Task) -> Option<Incident> {
    let restart = task.status.local_restarts.as_ref().filter(|_| task.container.is_none())?;
    Some(Incident {
        task: task.id.clone(),
        service: task.service.clone(),
        slot: task.slot.clone(),
        node: task.node.clone(),
        at: restart.at,
        cause: brief(restart.cause.clone()),
        successor: Some(Successor { task: task.id.clone(), node: task.node.clone() }),
        steps: Steps::default(),
        sum: None,
    })
}

/// The time between two instants, in microseconds.
fn between(from: Option<Instant>, to: Option<Instant>) -> Option<u64> {
    let time = to?.saturating_duration_since(from?);
    Some(u64::try_from(time.as_micros()).unwrap_or(u64::MAX))
}

/// Whether the node is lost. One under maintenance is not: its tasks are as the operator left them.
fn is_lost(state: &ClusterState, node: &NodeId) -> bool {
    !state.node_is_ready(node) && state.nodes.get(node).is_none_or(|node| node.maintenance.is_none())
}

/// The slot's last task that ran, with the cause, if it failed. A task that was told to stop has not failed.
fn failure<'a>(state: &'a ClusterState, slot: &(ServiceId, Slot)) -> Option<(&'a Arc<Task>, Cause)> {
    for task in state.tasks_in(&slot.0, &slot.1).rev() {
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
        return Some((task, brief(cause?)));
    }
    None
}

/// Truncates program output in the cause, because many incidents are stored.
fn brief(cause: Cause) -> Cause {
    let short = |text: String| match text.char_indices().nth(MAX_OUTPUT_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    };
    match cause {
        Cause::Unhealthy { failures, output } => Cause::Unhealthy { failures, output: short(output) },
        Cause::StartFailed { step, error } => Cause::StartFailed { step, error: short(error) },
        Cause::ImageUnavailable { image, reason } => Cause::ImageUnavailable { image, reason: short(reason) },
        Cause::Impossible { what, reason } => Cause::Impossible { what, reason: short(reason) },
        Cause::NotRun { what, reason, code } => Cause::NotRun { what, reason: short(reason), code },
        Cause::GaveUp { attempts, last } => Cause::GaveUp { attempts, last: Box::new(brief(*last)) },
        other => other,
    }
}

#[cfg(test)]
mod tests;
