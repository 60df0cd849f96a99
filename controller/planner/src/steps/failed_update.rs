//! Puts a failed update on hold. Its replicas then keep their version, or go back to the earlier one.
//!
//! Usually a failed update needs no hold: it stays where it is because its tasks keep failing. It is held
//!
//! * if it leaves no replica up, so that the earlier version runs again, and
//! * if the failing tasks have to go, so that it does not take the next replica.

use std::{sync::Arc, time::Duration};

use roster_controller_core::{
    protocol::{FALLBACK, HELD_FAILURES, SAFE_UPDATES},
    state::{ClusterState, Service, command::Change},
};
use roster_model::{
    cause::{Cause, StopReason},
    node::{Availability, NodeState},
    spec::{RestartCondition, UpdateOrder},
    task::{Desired, Task, TaskState},
};

use crate::{
    clock::Clock,
    draft::Draft,
    locality::placement,
    policy::{
        spec_version::{self, is_begun},
        update::{Update, UpdatePhase},
    },
    replica::{
        condition::ReplicaCondition,
        desired_slots::DesiredSlots,
        history::{self, Failures},
        record::{Replica, TaskRecord},
        restart::{self, Restart},
    },
};

/// A replica that has run this long without coming up no longer counts as starting here.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// How soon to check again on another service, if it is unknown when that will be available.
const PEER_CHECK_INTERVAL: Duration = Duration::from_secs(12);

/// Returns the service after any change.
pub(crate) fn reconcile(draft: &mut Draft, service: &Arc<Service>, wanted: &DesiredSlots) -> Arc<Service> {
    wake_at_readiness_timeout(draft, service);
    let can_hold = service.rollout.earlier.is_some()
        && !service.is_held_as_failed()
        && !service.spec.is_job()
        && draft.state.controllers_support(if service.spec.canary == 0 { HELD_FAILURES } else { SAFE_UPDATES });
    if !can_hold {
        return Arc::clone(service);
    }
    let failure = cause_of_outage(draft, service, wanted).or_else(|| failure_of_surplus(draft, service, wanted));
    let must_hold = failure.is_some() || must_restart_earlier(draft, service, wanted);
    if must_hold && !draft.full() {
        // An older controller would not store the cause, and its state would diverge.
        let failure = if draft.state.controllers_support(FALLBACK) { failure } else { None };
        draft.push(Change::HoldUpdate { service: service.id.clone(), failure });
    }
    Arc::clone(draft.state.services.get(&service.id).unwrap_or(service))
}

/// No event tells that a task has not become ready in time.
fn wake_at_readiness_timeout(draft: &mut Draft, service: &Service) {
    if service.spec.task.readiness.is_none() {
        return;
    }
    let tasks = draft.state.tasks_now(&service.id);
    let waiting = tasks.unsteady().flat_map(|(_, tasks)| tasks);
    let times = waiting.filter_map(|task| history::time_left_to_be_ready(service, task, &draft.clock));
    if let Some(left) = times.filter(|left| !left.is_zero()).min() {
        draft.wake_in(left);
    }
}

/// The update's failure, if it has left no replica up and the earlier version can run again.
fn cause_of_outage(draft: &mut Draft, service: &Service, wanted: &DesiredSlots) -> Option<Cause> {
    let (state, clock) = (&draft.state, &draft.clock);
    if state
        .tasks_of(&service.id)
        .any(|task| task.desired == Desired::Run && state.is_up(task) && wanted.contains(&task.slot))
        || !state.tasks_of(&service.id).any(|task| task.past.can_fall_back)
        || !state.controllers_support(FALLBACK)
    {
        return None;
    }
    let update = Update::new(state, service, wanted, clock);
    if update.phase != UpdatePhase::Failed || update.has_lasted {
        return None;
    }
    let failing: Vec<&Replica> = update.replicas.iter().filter(|replica| replica.failure.is_some()).collect();
    if !failing.iter().all(|replica| spec_version::fallback(state, service, &replica.newest).is_some()) {
        return None;
    }
    // The latest failure is the least likely to date from the restart of another service.
    let failures = failing.into_iter().filter_map(|replica| conclusive_failure(state, service, replica, clock));
    let failed = failures.min_by_key(|failed| failed.task.status.state.is_terminal().then_some(failed.age))?;
    match time_left_for_peers(state, service, &failed, clock) {
        Duration::ZERO => Some(failure_cause(&failed.task)),
        left => {
            if !failed.task.status.state.is_terminal() {
                draft.wake_in(left);
            }
            None
        }
    }
}

/// The replica's last failure, if it justifies going back. One crash may be an accident, so it takes a second unless
/// none follows. The next attempt may already be waiting or starting, if another replica was up until now.
fn conclusive_failure(state: &ClusterState, service: &Service, replica: &Replica, clock: &Clock) -> Option<TaskRecord> {
    let failed = TaskRecord::new(state, service, replica.failure.as_ref()?, clock);
    let newest = &replica.newest.task;
    let failed_its_healthcheck = matches!(failed.task.status.cause, Some(Cause::Unhealthy { .. }));
    let has_exited = failed.task.status.state.is_terminal();

    // A database may be recovering, so its agent decides when to stop it.
    let has_data = service.has_image_volumes || service.spec.task.has_writable_data();
    let may_be_recovering =
        has_data && newest.status.state == TaskState::Running && (has_exited || failed_its_healthcheck);
    if newest.desired != Desired::Run || may_be_recovering {
        return None;
    }
    let is_first_crash = has_exited && !failed_its_healthcheck && failed.failures == Failures::None;
    (!is_first_crash || is_last(state, service, newest, clock)).then_some(failed)
}

/// Whether the task has terminated, and is not restarted.
fn is_last(state: &ClusterState, service: &Service, task: &Task, clock: &Clock) -> bool {
    task.status.state.is_terminal()
        && matches!(
            restart::decide(state, service, task, task.spec_version, clock),
            Restart::Finished | Restart::GiveUp { .. }
        )
}

/// A program often fails while its database restarts or is migrated, whether or not it has `depends_on`. So a failure
/// counts only if the stack's other services were available throughout. Returns when to check again, or zero if it counts.
fn time_left_for_peers(state: &ClusterState, service: &Service, failed: &TaskRecord, clock: &Clock) -> Duration {
    let status = &failed.task.status;
    let run_time = match (status.started, status.finished) {
        _ if restart::has_failed_for_long(&failed.task) || is_last(state, service, &failed.task, clock) => {
            return Duration::ZERO;
        }
        (Some(started), Some(finished)) => failed.age + finished.since(started),
        (Some(_), None) if failed.age < STALL_TIMEOUT => service.update_policy().monitor,
        _ => return Duration::ZERO,
    };
    let is_replaced = state.newest_task(&service.id, &failed.task.slot).is_some_and(|task| task.id != failed.task.id);
    let since_exit = is_replaced.then_some(failed.age);
    let mut left = Duration::ZERO;
    for peer in state.stack_services(&service.id).filter(|peer| peer.id != service.id && peer.is_applied()) {
        if peer.stopped || peer.spec.schedule.is_some() {
            continue;
        }
        let replicas = Replica::all(state, peer, &DesiredSlots::of(state, peer, clock).slots(), clock);
        let tasks = replicas.iter().map(|replica| &replica.serving);
        let wait = if may_be_migration(state, peer, service, &replicas) {
            tasks.filter_map(|record| time_to_be_complete(record, run_time)).max()
        } else if peer.spec.is_job() {
            None
        } else {
            tasks.filter_map(|record| time_to_be_available(record, run_time, since_exit)).min()
        };
        left = left.max(wait.unwrap_or_default());
    }
    left
}

/// Whether the peer is meant to run once, and was applied with the service's update or after it.
fn may_be_migration(state: &ClusterState, peer: &Service, service: &Service, replicas: &[Replica]) -> bool {
    let runs_once = peer.spec.is_job()
        || peer.spec.restart.condition == RestartCondition::Never
        || state.runs_to_completion(&peer.id);
    let mut listeners = replicas.iter().filter_map(|replica| replica.serving.task.status.listeners.as_ref());
    runs_once && peer.spec_version >= service.spec_version && !listeners.any(|listeners| listeners.any)
}

/// How soon the task will have been complete for `time`. `None`: it is not on its way there.
fn time_to_be_complete(record: &TaskRecord, time: Duration) -> Option<Duration> {
    match record.condition {
        ReplicaCondition::Completed => Some(time.saturating_sub(record.age)),
        ReplicaCondition::Starting if record.task.node.is_none() => None,
        ReplicaCondition::Starting
        | ReplicaCondition::Stopping
        | ReplicaCondition::Monitored { .. }
        | ReplicaCondition::Stable => Some(PEER_CHECK_INTERVAL),
        _ => None,
    }
}

/// How soon the task will have been up for `uptime`. `None`: it is not on its way there. `since_exit` is the age of
/// a failure that is judged only after its task was replaced.
fn time_to_be_available(record: &TaskRecord, uptime: Duration, since_exit: Option<Duration>) -> Option<Duration> {
    match record.condition {
        // Its condition at the time of the failure is no longer known.
        _ if since_exit.is_some_and(|since_exit| record.age <= since_exit) => Some(PEER_CHECK_INTERVAL),
        ReplicaCondition::Stable | ReplicaCondition::Monitored { .. } => Some(uptime.saturating_sub(record.age)),
        ReplicaCondition::Starting | ReplicaCondition::Stopping if record.task.node.is_some() => {
            Some(PEER_CHECK_INTERVAL)
        }
        _ => None,
    }
}

/// If the latest spec has never worked in the replica: how long until that counts as a failure.
fn fails_in(service: &Service, Replica { newest, failure, .. }: &Replica) -> Option<Duration> {
    let task = &newest.task;
    let is_tried = task.desired == Desired::Run && task.spec_version == service.spec_version && !task.past.was_broken;
    if !is_tried || newest.has_worked() {
        None
    } else if failure.is_some() {
        Some(Duration::ZERO)
    } else if newest.condition == ReplicaCondition::Starting && task.status.state == TaskState::Running {
        Some(STALL_TIMEOUT.saturating_sub(newest.age))
    } else {
        None
    }
}

fn is_too_many(service: &Service, failing: usize, wanted: &DesiredSlots) -> bool {
    !service.update_policy().tolerates(failing.try_into().unwrap_or(u32::MAX), wanted.count())
}

/// The update's failure, if the failing slots are all surplus while others have yet to be updated.
fn failure_of_surplus(Draft { state, clock, .. }: &Draft, service: &Service, wanted: &DesiredSlots) -> Option<Cause> {
    if wanted.are_filled(&state.tasks_now(&service.id)) {
        return None;
    }
    let surplus: Vec<_> = state.slots_of(&service.id).filter(|slot| !wanted.contains(slot)).cloned().collect();
    let mut failing = Replica::all(state, service, &surplus, clock);
    failing.retain(|replica| fails_in(service, replica) == Some(Duration::ZERO));
    if !is_too_many(service, failing.len(), wanted) {
        return None;
    }
    let update = Update::new(state, service, wanted, clock);
    let would_continue = update.phase != UpdatePhase::Failed
        && update.replicas.iter().any(|replica| !is_begun(state, service, &replica.newest.task));
    if !would_continue {
        return None;
    }
    let replica = failing.first()?;
    Some(failure_cause(replica.failure.as_ref().unwrap_or(&replica.newest.task)))
}

fn failure_cause(task: &Task) -> Cause {
    match task.status.cause {
        None if !task.status.state.is_terminal() => Cause::NotReady { reason: "it did not come up in time".to_owned() },
        _ => restart::original(task),
    }
}

/// Whether a task that worked beside its failing start-first replacement has exited or must leave its node.
fn must_restart_earlier(draft: &mut Draft, service: &Service, wanted: &DesiredSlots) -> bool {
    let tasks = draft.state.tasks_now(&service.id);
    let is_settled = tasks.all_run(service.spec_version) && tasks.unsteady().next().is_none();
    if service.update_policy().order != UpdateOrder::StartFirst || is_settled {
        return false;
    }
    let (mut failing, mut waits) = (0, Vec::new());
    for replica in Replica::all(&draft.state, service, &wanted.slots(), &draft.clock) {
        let Some(left) = fails_in(service, &replica) else { continue };
        failing += usize::from(left.is_zero());
        if has_lost_earlier_task(draft, service, &replica) {
            waits.push(left);
        }
    }
    match waits.into_iter().min() {
        Some(Duration::ZERO) => is_too_many(service, failing, wanted),
        Some(left) => {
            draft.wake_in(left);
            false
        }
        None => false,
    }
}

/// Whether the replica's last task that worked with another spec cannot stay, although the update has not stopped it.
fn has_lost_earlier_task(Draft { state, clock, .. }: &Draft, service: &Service, replica: &Replica) -> bool {
    for task in state.tasks_in(&service.id, replica.slot()).rev() {
        let is_earlier = state.task_spec(task).is_some_and(|spec| **spec != service.spec.task);
        if is_earlier && TaskRecord::new(state, service, task, clock).has_worked() {
            return task.desired != Desired::Stop(StopReason::Updated) && !can_stay(state, service, task);
        }
    }
    false
}

fn can_stay(state: &ClusterState, service: &Service, task: &Task) -> bool {
    let Some(node) = task.node.as_ref().and_then(|node| state.nodes.get(node)) else { return false };
    task.desired == Desired::Run
        && !task.status.state.is_terminal()
        && node.state == NodeState::Ready
        && node.current_availability() != Availability::Drain
        && placement::allows(state, service, node)
}
