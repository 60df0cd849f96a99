//! What a replica's earlier tasks show: who ended them, how long they lasted, and whether they keep failing.

use std::{sync::Arc, time::Duration};

use roster_controller_core::state::{BROKEN_AFTER, ClusterState, Service};
use roster_model::{
    cause::Cause,
    id::{NodeId, Version},
    task::{Desired, Health, Task, TaskState},
};

use crate::clock::Clock;

/// Two crashes in a row are a crash loop if the tasks were up for less than this.
const SHORT_RUN: Duration = Duration::from_secs(180);

/// A program that exits is restarted for this long before it counts as broken. New connections wait a little longer.
const RETRY_TIME: Duration = Duration::from_secs(25);
/// What an attempt takes besides its program's run.
const ATTEMPT_OVERHEAD: Duration = Duration::from_millis(250);

/// After this many consecutive failures on one node, a replica tries another.
const FAILURES_PER_NODE: usize = 3;

/// A replica's consecutive failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failures {
    None,
    One,
    Several,
}

impl Failures {
    pub(super) fn before(task: &Task) -> Self {
        Self::from_count(task.attempt)
    }

    pub(super) fn from_count(count: u32) -> Self {
        match count {
            0 => Self::None,
            count if count < BROKEN_AFTER => Self::One,
            _ => Self::Several,
        }
    }
}

/// Who ended a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exit {
    /// Roster or a user.
    Stopped,
    /// Its host rebooted or lost its lease, or the container whose namespaces it shared ended. That says nothing about
    /// its spec.
    Interrupted,
    /// Its program exited, turned unhealthy or could not start.
    ByItself,
}

/// `None` while the task is live.
pub(super) fn exit(task: &Task) -> Option<Exit> {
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
pub(super) fn uptime(task: &Task, clock: &Clock) -> Option<Duration> {
    if task.status.has_come_up() { Some(clock.since_transition(task)) } else { clock.up_for(task) }
}

/// If the task is part of a crash loop, how long it must be up to end that: twice as long as the crashed tasks were.
pub(super) fn recovery_time(state: &ClusterState, service: &Service, task: &Task, clock: &Clock) -> Option<Duration> {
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

/// A shell exits with these codes if it cannot run its command.
pub(super) fn cannot_run(failed: &Task) -> bool {
    matches!(failed.status.cause, Some(Cause::Exited { code: 126 | 127 }))
}

/// Whether further attempts after this failed task are unlikely to help, or would not end in time. `reserve` is the part
/// of the time that the earlier version needs for its start.
pub(super) fn has_tried_enough(service: &Service, failed: &Task, reserve: Duration) -> bool {
    let status = &failed.status;
    let Some(run) = status.finished.zip(status.started).map(|(end, start)| end.since(start)) else { return true };
    // An unhealthy task has had its start allowance.
    if cannot_run(failed) || matches!(status.cause, Some(Cause::Unhealthy { .. })) {
        return true;
    }
    let mut end_of_next = run + reserve;
    for failures in 1..=failed.total_restarts().saturating_add(1) {
        end_of_next =
            end_of_next.saturating_add(service.spec.restart.backoff(failures, false) + ATTEMPT_OVERHEAD + run);
        if end_of_next > RETRY_TIME {
            return true;
        }
    }
    false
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

/// The last failed task among a slot's newest ones that have the latest spec. That spec may also have run before another.
pub(super) fn last_failure<'a>(
    state: &ClusterState,
    service: &Service,
    tasks: &'a [Arc<Task>],
    clock: &Clock,
) -> Option<&'a Arc<Task>> {
    let mut latest = tasks.iter().rev().take_while(|task| task.spec_version == service.spec_version);
    latest.find(|task| has_crashed(state, service, task, clock) || is_failed_by_agent(task))
}

/// Whether the task still runs, but its agent has found it unhealthy for good or its start allowance has ended.
fn is_failed_by_agent(task: &Task) -> bool {
    task.status.state == TaskState::Running
        && task.status.health == Health::Unhealthy
        && matches!(task.status.cause, None | Some(Cause::NotReady { .. } | Cause::Unhealthy { failures: 1.., .. }))
}
