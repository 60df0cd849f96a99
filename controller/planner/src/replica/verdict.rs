//! Decides whether a service's update continues, goes on hold or is rolled back. The inputs are the records of its
//! replicas, its update and restart policies, and the progress of the stack's other services. The steps carry out the
//! verdict, and the status prints it.
//!
//! Agents decide when a start has failed, so a task that is merely slow is no failure here. An update is *on trial*
//! while a failure would roll it back automatically. The first row that applies decides:
//!
//! | the update | verdict |
//! |---|---|
//! | is on trial, and has failed after its attempts, with no other service to wait for | `RollBack` |
//! | is held as failed | `Retry`, `AwaitPeers` or `Held`: see [`peers`] |
//! | has failed conclusively and left no replica up, and going back is safe | `Hold` |
//! | has used up its attempts while other services were being updated | `Hold` |
//! | loses its failing tasks to a scale-down, or the older ones of a start-first update | `Hold` |
//! | has failed, and its data keeps it from going back | `SecondWriter` or `MayHaveMigrated` |
//! | has failed, and has never worked or cannot continue | `Failing` |
//! | otherwise | `Continue` |

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    cause::{Cause, StopReason},
    node::{Availability, NodeState},
    spec::UpdateOrder,
    task::{Desired, Handling, Impairment, Task, TaskState},
};

use super::{
    condition::ReplicaCondition,
    desired_slots::DesiredSlots,
    fallback,
    history::{self, Failures},
    peers,
    record::{Replica, Success, TaskRecord},
    restart::{self, Restart},
    spec_version::{self, is_reached_by_update},
    update::{Update, UpdatePhase, Verdict},
};
use crate::{clock::Clock, locality::placement};

/// How long the end of a start allowance is reported to clients as a failure.
const REPORT_TIME: Duration = Duration::from_secs(15);

/// The records of the service's replicas, and the verdict on its update.
pub(crate) fn judge(state: &ClusterState, service: &Service, desired: &DesiredSlots, clock: &Clock) -> Update {
    let update = Update::new(state, service, desired, clock);
    let evidence = Evidence::new(state, service, desired, &update, clock);
    let verdict = evidence.verdict_without_rollback();
    let verdict = evidence.task_causing_rollback(&verdict).map_or(verdict, Verdict::RollBack);
    Update { verdict, ..update }
}

/// Whether a client should stop waiting: a replica has had its attempts with the latest version, and no other service
/// explains its failure. It is false again while a further attempt runs.
pub(crate) fn has_failed(
    state: &ClusterState,
    service: &Service,
    desired: &DesiredSlots,
    update: &Update,
    clock: &Clock,
) -> bool {
    if matches!(update.verdict, Verdict::Held) {
        // The client also waits until the failing replicas have gone back to the earlier version.
        return !update.replicas.iter().any(is_starting_or_stopping);
    }
    let evidence = Evidence::new(state, service, desired, update, clock);
    let failures = update.replicas.iter().filter_map(|replica| evidence.reported_failure(replica));
    failures.min_by_key(|failed| failed.age).is_some_and(|failed| evidence.is_beyond_help_of_peers(&failed))
}

fn is_starting_or_stopping(replica: &Replica) -> bool {
    matches!(replica.newest.condition, ReplicaCondition::Starting | ReplicaCondition::Stopping)
}

/// Whether the service's latest spec has come up, and has not failed its update.
pub(crate) fn has_come_up(state: &ClusterState, service: &Service, clock: &Clock) -> bool {
    let tasks = state.tasks_of(&service.id);
    let tasks = tasks.filter(|task| state.task_spec(task).is_some_and(|spec| **spec == service.spec.task));
    let mut records = tasks.map(|task| TaskRecord::new(state, service, task, clock));
    records.any(|record| record.success >= Success::CameUp)
        && !judge(state, service, &DesiredSlots::new(state, service, clock), clock).verdict.is_failure()
}

/// Whether the update is on trial, and its earlier spec would not write to a volume that another service now writes to.
pub(crate) fn can_roll_back(state: &ClusterState, service: &Service) -> bool {
    service.rollout.is_on_trial() && state.second_writer_after_rollback(&service.id, &BTreeSet::new()).is_none()
}

/// The inputs of a verdict.
#[derive(Clone, Copy)]
struct Evidence<'a> {
    state: &'a ClusterState,
    service: &'a Service,
    desired: &'a DesiredSlots,
    update: &'a Update,
    clock: &'a Clock,
    /// No replica is up.
    is_outage: bool,
}

impl<'a> Evidence<'a> {
    fn new(
        state: &'a ClusterState,
        service: &'a Service,
        desired: &'a DesiredSlots,
        update: &'a Update,
        clock: &'a Clock,
    ) -> Self {
        let is_outage = !update.replicas.iter().any(|replica| replica.condition().is_up());
        Self { state, service, desired, update, clock, is_outage }
    }

    /// The failed task for which an update on trial is rolled back, instead of what `verdict` says.
    fn task_causing_rollback(self, verdict: &Verdict) -> Option<Arc<Task>> {
        let Self { state, service, update, clock, .. } = self;
        if !can_roll_back(state, service) {
            return None;
        }
        let has_awaited_peers = !service.rollout.retries.awaited_peers.is_empty() && service.rollout.paused.is_none();
        if matches!(verdict, Verdict::Held) && has_awaited_peers {
            // The peers have not helped. The failing replicas have gone back already, so `update.failures` lacks them.
            let tasks = state.tasks_of(&service.id).filter(|task| task.spec_version == service.spec_version);
            return tasks.max_by_key(|task| (task.status.state == TaskState::Failed, task.created)).cloned();
        }
        if update.phase != UpdatePhase::Failed {
            return None;
        }
        // A version that has lasted and then failed had no trouble starting, so it gets no further attempts.
        let has_lasted = |failed: &TaskRecord| failed.success == Success::Lasted;
        let is_held = matches!(verdict, Verdict::Hold { .. } | Verdict::Held);
        let failures = update.failures.values().map(|task| TaskRecord::new(state, service, task, clock));
        let failed = failures
            .filter(|failed| is_held || has_lasted(failed) || self.should_stop_retrying(&failed.task))
            .min_by_key(|failed| (!has_lasted(failed), failed.age))?;
        let is_decisive = match verdict {
            Verdict::Hold { awaited_peers, .. } => {
                awaited_peers.is_empty() || !peers::may_help(state, service, &failed, clock)
            }
            Verdict::Held => true,
            Verdict::AwaitPeers | Verdict::Retry(_) => false,
            _ => has_lasted(&failed) || self.is_beyond_help_of_peers(&failed),
        };
        is_decisive.then_some(failed.task)
    }

    /// The replica's last failure, if it has had its attempts and no other is in progress.
    fn reported_failure(self, replica: &Replica) -> Option<TaskRecord> {
        let newest = &replica.newest.task;
        if newest.desired != Desired::Run || may_recover_without_restart(newest) {
            return None;
        }
        let failed = TaskRecord::new(self.state, self.service, replica.failure.as_ref()?, self.clock);
        let has_failed_repeatedly = failed.failures == Failures::Several;
        let is_reported = if has_exceeded_start_allowance(&failed) {
            self.update.verdict.is_failure() || has_failed_repeatedly
        } else {
            has_failed_repeatedly && (failed.task.id == newest.id || self.is_between_attempts(&replica.newest))
        };
        let has_had_attempts = is_reported && self.should_stop_retrying(&failed.task);
        (has_had_attempts || self.is_final_attempt(newest)).then_some(failed)
    }

    /// Whether the task waits for its backoff. Without a backoff, any task that is not up counts.
    fn is_between_attempts(self, newest: &TaskRecord) -> bool {
        let is_backing_off = newest.task.node.is_none() && newest.task.not_before.is_some();
        let has_no_backoff = self.service.spec.restart.delay == Some(Duration::ZERO);
        is_backing_off || has_no_backoff && !newest.condition.is_up()
    }

    /// Whether no other service's update can make a later attempt succeed, or there is no later attempt.
    fn is_beyond_help_of_peers(self, failed: &TaskRecord) -> bool {
        self.is_final_attempt(&failed.task) || !peers::may_help(self.state, self.service, failed, self.clock)
    }

    /// Whether the replica has had its attempts. If no replica is up, they end sooner, so that the earlier version can
    /// start while new connections still wait. However long that start takes, a first exit gets another attempt.
    fn should_stop_retrying(self, failed: &Task) -> bool {
        let earlier_start = failed.predecessor.as_ref().and_then(|predecessor| predecessor.listeners.start_time);
        let can_go_back = failed.past.can_fall_back || self.service.rollout.is_on_trial();
        let needs_reserve = can_go_back && self.is_outage && failed.attempt > 0;
        let reserve = if needs_reserve { earlier_start.unwrap_or_default() } else { Duration::ZERO };
        history::should_stop_retrying(self.service, failed, reserve) || self.is_final_attempt(failed)
    }

    fn verdict_without_rollback(self) -> Verdict {
        let Self { state, service, update, clock, .. } = self;
        let Some(earlier) = service.rollout.earlier.as_ref().filter(|_| !service.spec.is_job()) else {
            return Verdict::Continue;
        };
        if service.is_held_as_failed() {
            return peers::verdict_on_held_update(state, service, update, clock);
        }
        if let Some(hold) = self.hold() {
            return hold;
        }
        if update.phase != UpdatePhase::Failed {
            return Verdict::Continue;
        }
        if service.rollout.is_on_trial()
            && let Some((volume, writer)) = state.second_writer_after_rollback(&service.id, &BTreeSet::new())
        {
            return Verdict::SecondWriter { volume: volume.clone(), writer: writer.clone() };
        }
        let needs_fallback = self.is_outage && !update.has_lasted;
        if needs_fallback && fallback::can_migrate(service, &earlier.spec.task, service.task_spec()) {
            return Verdict::MayHaveMigrated;
        }
        // Once a version has worked, a crash is the update's problem only while it keeps the update from continuing.
        let has_never_worked = update.working_replicas(service) == 0;
        if has_never_worked || self.is_blocked_by_crash_loop() { Verdict::Failing } else { Verdict::Continue }
    }

    /// Whether an updated replica keeps crashing while others have yet to be updated.
    fn is_blocked_by_crash_loop(self) -> bool {
        let newest = self.update.replicas.iter().map(|replica| &replica.newest);
        let mut updated = newest.filter(|record| record.task.spec_version == self.service.spec_version);
        let is_unfinished = updated.clone().count() < self.desired.count() as usize;
        is_unfinished && updated.any(|record| record.condition.is_crash_looping())
    }

    fn hold(self) -> Option<Verdict> {
        self.hold_for_fallback().or_else(|| self.hold_for_scale_down()).or_else(|| self.hold_for_earlier_task())
    }

    /// Holds an update whose version has never lasted, so that the earlier version ends an outage, or serves until
    /// other services have been updated.
    fn hold_for_fallback(self) -> Option<Verdict> {
        let Self { state, service, update, clock, .. } = self;
        if update.phase != UpdatePhase::Failed || update.has_lasted {
            return None;
        }
        let failing = update.replicas.iter().filter(|replica| replica.failure.is_some());
        let can_fall_back =
            |replica: &Replica| spec_version::fallback_version(state, service, &replica.newest).is_some();
        if !failing.clone().all(can_fall_back) {
            return None;
        }
        let failed = failing.filter_map(|replica| self.conclusive_failure(replica)).min_by_key(|failed| failed.age)?;
        // While other replicas serve, the restart policy does the retrying, until it gives up.
        let needs_retry =
            self.is_final_attempt(&failed.task) && self.state.update_order(service) == UpdateOrder::StopFirst;
        if !self.is_outage && !needs_retry {
            return None;
        }
        let awaited_peers = peers::awaited(state, service, &failed, clock);
        if !self.is_outage && awaited_peers.is_empty() {
            return None;
        }
        Some(Verdict::Hold { failure: Some(restart::failure_cause(&failed.task)), awaited_peers })
    }

    /// The replica's last failure, if it justifies going back. Exits may be due to a lease or a late dependency, so the
    /// restart policy gets its attempts first. The failure need not be the newest task's: if another replica was up
    /// until now, the next attempt may already be waiting or starting.
    fn conclusive_failure(self, replica: &Replica) -> Option<TaskRecord> {
        let failed = TaskRecord::new(self.state, self.service, replica.failure.as_ref()?, self.clock);
        let newest = &replica.newest.task;
        // A user's retry is judged by its own result.
        if newest.desired != Desired::Run || self.was_restarted_since(&failed.task) {
            return None;
        }
        let has_exited = failed.task.status.state.is_terminal();
        let was_unhealthy = matches!(failed.task.status.cause, Some(Cause::Unhealthy { .. }));
        // A database may be recovering, so its agent decides when to stop it.
        let has_data = self.service.has_image_volumes || self.service.spec.task.has_writable_data();
        if has_data && newest.status.state == TaskState::Running && (has_exited || was_unhealthy) {
            return None;
        }
        let is_first_exit = has_exited && !was_unhealthy && failed.failures == Failures::None;
        let has_had_attempts = !is_first_exit && self.should_stop_retrying(&failed.task);
        (has_had_attempts || self.is_final_attempt(newest)).then_some(failed)
    }

    /// Whether the failed task, or a later one of its slot, was stopped for a restart.
    fn was_restarted_since(self, failed: &Task) -> bool {
        let tasks = self.state.tasks_in(&self.service.id, &failed.slot);
        tasks.skip_while(|task| task.id != failed.id).any(|task| task.desired == Desired::Stop(StopReason::Restarted))
    }

    /// Whether the task has terminated, and is not restarted.
    fn is_final_attempt(self, task: &Task) -> bool {
        let restart = restart::decide(self.state, self.service, task, task.spec_version, self.clock);
        task.status.state.is_terminal() && matches!(restart, Restart::Finished | Restart::GiveUp { .. })
    }

    /// Holds an update whose failing replicas a scale-down removes. Without them, the update would look healthy and
    /// replace the next replica.
    fn hold_for_scale_down(self) -> Option<Verdict> {
        let Self { state, service, desired, update, clock, .. } = self;
        let surplus: Vec<_> = state.slots_of(&service.id).filter(|slot| !desired.contains(slot)).cloned().collect();
        let surplus = Replica::all(state, service, &surplus, clock);
        let failing = *self.untolerated_failures(&surplus).first()?;
        let is_reached = |replica: &Replica| is_reached_by_update(state, service, &replica.newest.task);
        if update.phase == UpdatePhase::Failed || update.replicas.iter().all(is_reached) {
            return None;
        }
        let failure = failing.failure.as_deref();
        Some(Verdict::Hold { failure: failure.map(restart::failure_cause), awaited_peers: BTreeSet::new() })
    }

    /// Holds a start-first update whose failing task occupies a slot in which the earlier version must restart.
    fn hold_for_earlier_task(self) -> Option<Verdict> {
        if self.state.update_order(self.service) != UpdateOrder::StartFirst {
            return None;
        }
        let mut failing = self.untolerated_failures(&self.update.replicas);
        // A retry gets its attempt, whatever failed before it.
        failing.retain(|Replica { newest, failure, .. }| newest.has_failed() || failure.as_ref() == Some(&newest.task));
        let must_restart_earlier = failing.into_iter().any(|replica| self.has_lost_earlier_task(replica));
        must_restart_earlier.then(|| Verdict::Hold { failure: None, awaited_peers: BTreeSet::new() })
    }

    /// The replicas in which the latest spec has only failed, if they are more than the update tolerates.
    fn untolerated_failures(self, replicas: &[Replica]) -> Vec<&Replica> {
        let failing: Vec<&Replica> = replicas.iter().filter(|replica| has_only_failed(replica)).collect();
        let count = failing.len().try_into().unwrap_or(u32::MAX);
        if self.service.update_policy().tolerates(count, self.desired.count()) { Vec::new() } else { failing }
    }

    /// Whether the replica's last task that worked with another spec cannot stay, although the update has not stopped
    /// it.
    fn has_lost_earlier_task(self, replica: &Replica) -> bool {
        let Self { state, service, clock, .. } = self;
        // The task that runs comes first, because a cancelled move leaves a newer one with the same spec.
        let newest_first = || state.tasks_in(&service.id, replica.slot()).rev();
        let running = newest_first().filter(|task| task.desired == Desired::Run && !task.status.state.is_terminal());
        for task in running.chain(newest_first()) {
            let is_earlier = state.task_spec(task).is_some_and(|spec| **spec != service.spec.task);
            if is_earlier && TaskRecord::new(state, service, task, clock).success >= Success::Confirmed {
                return task.desired != Desired::Stop(StopReason::Updated) && !can_keep_running(state, service, task);
            }
        }
        false
    }
}

/// Whether the task is impaired, but may only be overloaded, and no restart has been ordered yet.
fn may_recover_without_restart(task: &Task) -> bool {
    task.status.impairment.is_some_and(|impairment| impairment != Impairment::MissingPorts)
        && task.status.handling != Handling::Replace
}

/// Whether the failed task was never healthy, and its start allowance has ended. The restart that follows is immediate,
/// so this stays true for [`REPORT_TIME`], or clients could miss it.
fn has_exceeded_start_allowance(failed: &TaskRecord) -> bool {
    let status = &failed.task.status;
    let was_just_stopped = matches!(status.cause, Some(Cause::Unhealthy { .. })) && failed.age < REPORT_TIME;
    status.healthy_for.is_none() && (!status.state.is_terminal() || was_just_stopped)
}

/// Whether the latest spec has failed in the replica without ever working, and the replica was not broken before.
fn has_only_failed(Replica { newest, failure, .. }: &Replica) -> bool {
    failure.is_some()
        && newest.task.desired == Desired::Run
        && !newest.task.past.was_broken
        && newest.success < Success::Confirmed
}

/// Whether the task is live, and nothing makes it leave its node.
fn can_keep_running(state: &ClusterState, service: &Service, task: &Task) -> bool {
    let Some(node) = task.node.as_ref().and_then(|node| state.nodes.get(node)) else { return false };
    task.desired == Desired::Run
        && !task.status.state.is_terminal()
        && node.state == NodeState::Ready
        && node.current_availability() != Availability::Drain
        && placement::allows(state, service, node)
}
