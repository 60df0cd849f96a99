//! Concludes from a slot's earlier tasks who ended them, how long they lasted, and whether the replica keeps failing.
//!
//! A *slot* is a replica's position, such as `web.2`, and has one task for each attempt to run it. A task has *crashed*
//! if it has ended through its own fault, and not because it was stopped, its host rebooted, or its work was done.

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
    /// The task's host rebooted or lost its lease, or the container whose namespaces it shared ended. That says nothing
    /// about the task's spec.
    Interrupted,
    /// The task's program exited, turned unhealthy or could not start.
    ByItself,
}

/// Who ended the task. `None` while it is live.
pub(super) fn exit(task: &Task) -> Option<Exit> {
    task.status.state.is_terminal().then(|| match &task.status.cause {
        _ if task.desired != Desired::Run => Exit::Stopped,
        Some(cause) => attribute_exit(cause),
        None => Exit::ByItself,
    })
}

/// Whose fault it is that a task which should run has ended. The match has no wildcard, so that a new cause must decide.
fn attribute_exit(cause: &Cause) -> Exit {
    match cause {
        Cause::LeaseLost | Cause::ShimLost { host_restarted: true } | Cause::Stopped { .. } => Exit::Interrupted,
        Cause::ShimLost { host_restarted: false }
        | Cause::Exited { .. }
        | Cause::Signaled { .. }
        | Cause::OomKilled { .. }
        | Cause::Unhealthy { .. }
        | Cause::ImageUnavailable { .. }
        | Cause::Impossible { .. }
        | Cause::StartFailed { .. }
        | Cause::NodeLost { .. }
        | Cause::Unattended
        | Cause::NotRun { .. }
        | Cause::GaveUp { .. } => Exit::ByItself,
        // These explain a wait. A task that ends with one has failed to start.
        Cause::Backoff { .. }
        | Cause::NoNode { .. }
        | Cause::Predecessor { .. }
        | Cause::Partner { .. }
        | Cause::NetworkFull { .. }
        | Cause::AddressTaken { .. }
        | Cause::Dependencies { .. }
        | Cause::NodeDown { .. }
        | Cause::VolumeMissing { .. }
        | Cause::VolumeBusy { .. }
        | Cause::Braked { .. }
        | Cause::WaitsForLease { .. }
        | Cause::InMaintenance { .. }
        | Cause::MayStillRun { .. }
        | Cause::Pulling { .. }
        | Cause::AwaitsAttach { .. }
        | Cause::NotReady { .. }
        | Cause::Stopping { .. } => Exit::ByItself,
    }
}

/// Whether the task has terminated through its own fault.
fn has_crashed(state: &ClusterState, service: &Service, task: &Task, clock: &Clock) -> bool {
    exit(task) == Some(Exit::ByItself) && !has_done_its_work(state, service, task, clock)
}

/// Exit code 0 is a success, unless it ends a short run of a program that should keep running.
fn has_done_its_work(state: &ClusterState, service: &Service, task: &Task, clock: &Clock) -> bool {
    if task.status.state != TaskState::Complete {
        return false;
    }
    let should_keep_running = state.restarts(service, task);
    !should_keep_running || uptime(task, clock) >= Some(service.spec.restart.window())
}

/// How long the task has been or was up, if at all.
pub(super) fn uptime(task: &Task, clock: &Clock) -> Option<Duration> {
    if task.status.has_come_up() { Some(clock.since_transition(task)) } else { clock.up_for(task) }
}

/// Whether the task has come up, and has been or was up for the period. A task whose `predecessor` is still set has
/// never come up, because the state clears that field at that moment.
pub(super) fn has_lasted(task: &Task, period: Duration, clock: &Clock) -> bool {
    let has_failed_to_start = matches!(task.status.health, Health::Starting | Health::Unhealthy);
    task.predecessor.is_none() && !has_failed_to_start && confirmed_uptime(task, clock) >= Some(period)
}

/// Like [`uptime`], without the time since the task's node was lost, in which nobody knows whether it has run.
pub(super) fn confirmed_uptime(task: &Task, clock: &Clock) -> Option<Duration> {
    let uptime = uptime(task, clock);
    clock.uptime_before_loss(task).map_or(uptime, |limit| uptime.min(Some(limit)))
}

/// If the task is part of a crash loop, how long it must be up to end that loop.
///
/// For example, the last two tasks crashed after 20 s and 30 s. That the next one is up for 10 s then proves nothing:
/// it needs twice the longer time, 60 s. The result is at most [`SHORT_RUN`].
pub(super) fn recovery_time(state: &ClusterState, service: &Service, task: &Task, clock: &Clock) -> Option<Duration> {
    if task.total_restarts() == 0 {
        return None;
    }
    let has_crashed = |task: &Task| has_crashed(state, service, task, clock);
    let uptime = |task: &Arc<Task>| clock.up_for(task).unwrap_or_default();
    // The slot's tasks with this version, newest first. They begin with the task itself only if it has crashed.
    let mut earlier = state
        .tasks_in(&task.service, &task.slot)
        .rev()
        .skip_while(|other| other.id != task.id)
        .skip(usize::from(!has_crashed(task)))
        .take_while(|other| other.spec_version == task.spec_version)
        .peekable();
    // A move does not end the loop, unless the moved task had recovered.
    let uptime_before_move = earlier.next_if(|other| other.desired != Desired::Run).map(uptime);
    let mut crashed_uptimes = earlier.take_while(|other| has_crashed(other)).map(uptime);
    // Fewer than two consecutive crashes are not a crash loop.
    let longest = crashed_uptimes.next()?.max(crashed_uptimes.next()?);
    let needed = SHORT_RUN.min(longest * 2);
    (longest < SHORT_RUN && uptime_before_move.is_none_or(|uptime| uptime < needed)).then_some(needed)
}

/// Whether the task has exited with a code by which a shell says that it cannot run its command.
pub(super) fn cannot_run(failed: &Task) -> bool {
    matches!(failed.status.cause, Some(Cause::Exited { code: 126 | 127 }))
}

/// Whether further attempts after this failed task are unlikely to help, or would not end within [`RETRY_TIME`].
/// `rollback_start_time` is the part of that time that the earlier version needs for its start.
///
/// For example, a program exits after 1 s each time, and `rollback_start_time` is zero. With the default backoff, its
/// attempts end after about 1, 2, 5, 8, 13 and 22 s. The seventh would end after 40 s, so the sixth is the last.
pub(super) fn should_stop_retrying(service: &Service, failed: &Task, rollback_start_time: Duration) -> bool {
    let status = &failed.status;
    let Some(run_time) = status.finished.zip(status.started).map(|(end, start)| end.since(start)) else { return true };
    // An unhealthy task has already had all the time that its healthcheck allows for a start.
    if cannot_run(failed) || matches!(status.cause, Some(Cause::Unhealthy { .. })) {
        return true;
    }
    // The elapsed time is estimated, as if every attempt took as long as this one.
    let mut end_of_next_attempt = run_time + rollback_start_time;
    for failures in 1..=failed.total_restarts().saturating_add(1) {
        end_of_next_attempt = end_of_next_attempt
            .saturating_add(service.spec.restart.backoff(failures, false) + ATTEMPT_OVERHEAD + run_time);
        if end_of_next_attempt > RETRY_TIME {
            return true;
        }
    }
    false
}

/// The node of each of the slot's consecutive failures with this version, oldest first. Empty unless the last
/// `FAILURES_PER_NODE` of them were on one node, because only then should the slot try another.
pub(crate) fn nodes_to_avoid(tasks: &[Arc<Task>], version: Version) -> Vec<&NodeId> {
    let placed = || tasks.iter().rev().filter(|task| task.node.is_some());
    let failures = placed().take_while(|task| task.spec_version == version && exit(task) == Some(Exit::ByItself));
    let mut nodes: Vec<&NodeId> = failures.filter_map(|task| task.node.as_ref()).collect();
    let failures_on_last_node = nodes.iter().take_while(|node| Some(*node) == nodes.first()).count();
    // The `attempt` of a task that waits for a node includes the last failure. Until that task exists, add one.
    let count = tasks.last().map_or(0, |task| task.attempt as usize + usize::from(task.node.is_some()));
    if failures_on_last_node.min(count) < FAILURES_PER_NODE {
        return Vec::new();
    }
    nodes.truncate(count);
    nodes.reverse();
    nodes
}

/// The slot's last failed task since it got the latest spec. Failures from an earlier period with that spec do not
/// count.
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
