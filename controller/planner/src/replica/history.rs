//! What a replica's earlier tasks show: who ended them, how long they lasted, and whether they keep failing.

use std::{sync::Arc, time::Duration};

use roster_controller_core::{
    protocol::PAST_RUNS,
    state::{ClusterState, Service},
};
use roster_model::{
    cause::Cause,
    id::{NodeId, Slot, Version},
    task::{Desired, Health, PastRuns, Task, TaskState},
};

use crate::clock::Clock;

/// Two crashes in a row are a crash loop if the tasks were up for less than this.
const SHORT_RUN: Duration = Duration::from_secs(180);

/// After this many consecutive failures on one node, a replica tries another.
const FAILURES_PER_NODE: usize = 3;

/// After this many consecutive restarts, a replica is broken.
pub(crate) const BROKEN_AFTER: u32 = 2;

/// Who ended a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// Roster or a user.
    Stopped,
    /// Its host rebooted or lost its lease, or the container whose namespaces it shared ended. That says nothing about
    /// its spec.
    Interrupted,
    /// Its program exited, turned unhealthy or could not start.
    ByItself,
}

/// `None` while the task is live.
pub(crate) fn exit(task: &Task) -> Option<Exit> {
    task.status.state.is_terminal().then_some(match task.status.cause {
        _ if task.desired != Desired::Run => Exit::Stopped,
        Some(Cause::LeaseLost | Cause::ShimLost { host_restarted: true } | Cause::Stopped { .. }) => Exit::Interrupted,
        _ => Exit::ByItself,
    })
}

/// Whether the task has terminated through its own fault. Exit code 0 is one only if it ends a server's short run.
fn has_crashed(state: &ClusterState, service: &Service, task: &Task, clock: &Clock) -> bool {
    let has_done_its_work = || {
        !state.restart_condition(service).restarts(true) || uptime(task, clock) >= Some(service.spec.restart.window())
    };
    exit(task) == Some(Exit::ByItself) && !(task.status.state == TaskState::Complete && has_done_its_work())
}

/// How long the task has been or was up, if at all.
fn uptime(task: &Task, clock: &Clock) -> Option<Duration> {
    if task.status.has_come_up() { Some(clock.since_transition(task)) } else { clock.up_for(task) }
}

/// If the task is part of a crash loop, how long it must be up to end that: twice as long as the crashed tasks were.
pub(crate) fn recovery_time(state: &ClusterState, service: &Service, task: &Task, clock: &Clock) -> Option<Duration> {
    if task.total_restarts() == 0 {
        return None;
    }
    let has_crashed = |task: &Task| has_crashed(state, service, task, clock);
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

/// Whether the task's spec version has ever been up in its slot for the monitor period.
pub(crate) fn has_lasted(service: &Service, task: &Task, clock: &Clock) -> bool {
    task.past.was_stable || task.status.was_ready || uptime(task, clock) >= Some(service.update_policy().monitor)
}

/// Whether the task is the last of several failures in a row, or follows them and has not recovered.
pub(crate) fn is_broken(state: &ClusterState, service: &Service, task: &Task, clock: &Clock) -> bool {
    let recovery = recovery_time(state, service, task, clock);
    let keeps_failing =
        recovery.is_some() || task.attempt >= BROKEN_AFTER || matches!(task.status.cause, Some(Cause::GaveUp { .. }));
    keeps_failing && uptime(task, clock) < recovery.max(Some(service.spec.restart.window()))
}

/// The summary for the task that follows `last` with the same spec version.
pub(crate) fn past_runs(state: &ClusterState, service: &Service, last: &Task, clock: &Clock) -> PastRuns {
    if state.controllers.values().any(|controller| controller.protocol < PAST_RUNS) {
        return PastRuns::default();
    }
    let is_restart = matches!(exit(last), Some(Exit::Interrupted | Exit::ByItself));
    let was_stable = has_lasted(service, last, clock) || last.status.is_confirmed() && last.attempt == 0;
    PastRuns {
        restarts: last.total_restarts().saturating_add(is_restart.into()),
        last_restart: if is_restart { Some(clock.now) } else { last.past.last_restart },
        was_stable,
        was_broken: last.past.was_broken && !was_stable,
    }
}

/// If the slot should try another node: the nodes of its consecutive failures, oldest first.
pub(crate) fn nodes_to_avoid(tasks: &[Arc<Task>], version: Version) -> Vec<&NodeId> {
    let placed = || tasks.iter().rev().filter(|task| task.node.is_some());
    let failures = placed().take_while(|task| task.spec_version == version && exit(task) == Some(Exit::ByItself));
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

    // Consider only the newest tasks: the same spec may have run in this slot before another one.
    let since = || state.tasks_in(&service.id, slot).rev().take_while(latest);
    let newest = since().next()?;
    // A task that has never been healthy runs on for a while after it has turned unhealthy.
    let is_unhealthy = |task: &Task| task.status.state == TaskState::Running && task.status.health == Health::Unhealthy;
    let failed = since().find(|task| has_crashed(state, service, task, clock) || is_unhealthy(task))?;
    let needed = service.spec.update.monitor.max(recovery_time(state, service, newest, clock).unwrap_or_default());
    let recovered = state.is_up(newest) && clock.since_transition(newest) >= needed;
    (!recovered).then(|| Arc::clone(failed))
}
