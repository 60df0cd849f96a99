//! Whether a replica can be relied on, judged by its probes, its uptime and its earlier tasks.

use std::{sync::Arc, time::Duration};

use roster_model::{
    cause::Cause,
    id::{NodeId, Slot, Version},
    task::{Desired, PastRuns, Task, TaskState},
};

use super::restart;
use crate::{
    plan::clock::Clock,
    protocol::PAST_RUNS,
    state::{ClusterState, Service},
};

/// Two crashes in a row are a crash loop if the tasks were up for less than this.
const SHORT_RUN: Duration = Duration::from_secs(180);

/// After this many consecutive failures on one node, a replica tries another.
const FAILURES_PER_NODE: usize = 3;

/// `Err` holds the remaining time if the task only has to keep running.
pub(crate) type Proof = Result<(), Option<Duration>>;

fn has_exited_unasked(task: &Task) -> bool {
    task.desired == Desired::Run && task.status.state.is_terminal()
}

/// Whether the task has terminated through its own fault.
pub(crate) fn has_crashed(task: &Task) -> bool {
    let is_external = matches!(
        task.status.cause,
        Some(Cause::LeaseLost | Cause::ShimLost { host_restarted: true } | Cause::Stopped { .. })
    );
    has_exited_unasked(task) && !is_external
}

/// If the task is part of a crash loop, how long it must be up to end that: twice as long as the crashed tasks were.
fn recovery_time(state: &ClusterState, task: &Task, clock: &Clock) -> Option<Duration> {
    task.replaces.as_ref()?;
    let uptime = |task: &Arc<Task>| clock.up_for(task).unwrap_or_default();
    let mut earlier = state
        .tasks_in(&task.service, &task.slot)
        .rev()
        .skip_while(|other| other.id != task.id)
        .skip(usize::from(!has_crashed(task)))
        .take_while(|other| other.spec_version == task.spec_version)
        .peekable();
    // A move does not end the loop, unless the moved task had recovered.
    let interrupted = earlier.next_if(|other| other.desired != Desired::Run).map(uptime);
    let mut crashed = earlier.take_while(|other| has_crashed(other)).map(uptime);
    let longest = crashed.next()?.max(crashed.next()?);
    let needed = SHORT_RUN.min(longest * 2);
    (longest < SHORT_RUN && interrupted.is_none_or(|uptime| uptime < needed)).then_some(needed)
}

pub(crate) fn is_crash_looping(state: &ClusterState, service: &Service, task: &Task, clock: &Clock) -> bool {
    task.total_restarts() > 0
        && recovery_time(state, task, clock).is_some()
        && recovered(state, service, task, clock).is_err()
}

fn up_for_monitor(state: &ClusterState, service: &Service, task: &Task, clock: &Clock, is_exempt: bool) -> Proof {
    if !state.is_up(task) {
        return Err(None);
    }
    let recovery = if task.total_restarts() > 0 { recovery_time(state, task, clock) } else { None };
    if is_exempt && task.attempt == 0 && recovery.is_none() {
        return Ok(());
    }
    let needed = service.update_policy().monitor.max(recovery.unwrap_or_default());
    let left = needed.saturating_sub(clock.since_transition(task));
    if left.is_zero() { Ok(()) } else { Err(Some(left)) }
}

/// Whether the task is up and, if it follows a failure, has been for the monitor period.
pub(crate) fn recovered(state: &ClusterState, service: &Service, task: &Task, clock: &Clock) -> Proof {
    up_for_monitor(state, service, task, clock, true)
}

/// Like [`recovered`], but a task without a probe must always be up for the monitor period.
pub(crate) fn stable(state: &ClusterState, service: &Service, task: &Task, clock: &Clock) -> Proof {
    up_for_monitor(state, service, task, clock, task.status.is_confirmed())
}

/// Whether the task is up, and a probe or its uptime shows that it works.
pub fn is_stable(state: &ClusterState, task: &Task, clock: &Clock) -> bool {
    state.services.get(&task.service).is_some_and(|service| stable(state, service, task, clock).is_ok())
}

/// Whether an update may continue after this task. An update with automatic rollback is the more careful one.
pub(crate) fn proven(state: &ClusterState, service: &Service, task: &Task, clock: &Clock) -> Proof {
    if service.rollout.on_trial { stable(state, service, task, clock) } else { recovered(state, service, task, clock) }
}

/// Whether the task's spec version has ever been stable in its slot.
pub(crate) fn has_been_stable(state: &ClusterState, service: &Service, task: &Task, clock: &Clock) -> bool {
    task.past.was_stable
        || task.status.was_ready
        || stable(state, service, task, clock).is_ok()
        || clock.up_for(task).is_some_and(|time| time >= service.update_policy().monitor)
        || task.status.has_come_up() && clock.since_transition(task) >= service.update_policy().monitor
}

/// The summary for the task that follows `last` with the same spec version.
pub(crate) fn past_runs(state: &ClusterState, service: &Service, last: &Task, clock: &Clock) -> PastRuns {
    if state.controllers.values().any(|controller| controller.protocol < PAST_RUNS) {
        return PastRuns::default();
    }
    let is_restart = has_exited_unasked(last);
    PastRuns {
        restarts: last.total_restarts().saturating_add(is_restart.into()),
        last_restart: if is_restart { Some(clock.now) } else { last.past.last_restart },
        was_stable: has_been_stable(state, service, last, clock),
    }
}

/// If the slot should try another node: the nodes of its consecutive failures, oldest first.
pub(crate) fn nodes_to_avoid(tasks: &[Arc<Task>], version: Version) -> Vec<&NodeId> {
    let placed = || tasks.iter().rev().filter(|task| task.node.is_some());
    let failures = placed().take_while(|task| task.spec_version == version && has_crashed(task));
    let mut nodes: Vec<&NodeId> = failures.filter_map(|task| task.node.as_ref()).collect();
    let on_last_node = nodes.iter().take_while(|node| Some(*node) == nodes.first()).count();
    // The task that waits for a node has the failure count. Without a backoff, it is not created yet.
    let count = tasks.last().map_or(0, |task| task.attempt as usize + usize::from(task.node.is_some()));
    nodes.truncate(if on_last_node.min(count) >= FAILURES_PER_NODE { count } else { 0 });
    nodes.reverse();
    nodes
}

/// The slot's last failed task of the latest spec, unless a newer task has since run for the monitor period.
pub(crate) fn failure(state: &ClusterState, service: &Service, slot: &Slot, clock: &Clock) -> Option<Arc<Task>> {
    let latest = |task: &&Arc<Task>| task.spec_version == service.spec_version;
    let bad = |task: &&Arc<Task>| {
        let ended = matches!(task.status.state, TaskState::Failed | TaskState::Rejected)
            || task.status.state == TaskState::Complete && !restart::finished(state, service, TaskState::Complete);
        ended && task.desired == Desired::Run
    };
    // Consider only the newest tasks: the same spec may have run in this slot before another one.
    let since = || state.tasks_in(&service.id, slot).rev().take_while(latest);
    let newest = since().next()?;
    let failed = since().find(bad)?;
    let needed = service.spec.update.monitor.max(recovery_time(state, newest, clock).unwrap_or_default());
    let recovered = state.is_up(newest) && clock.since_transition(newest) >= needed;
    (!recovered).then(|| Arc::clone(failed))
}
