//! Turns the decisions of [`crate::replica::verdict`] on updates into changes.
//!
//! An update replaces a service's *earlier* spec with its *latest* one. These terms describe its state:
//!
//! | an update that is | means |
//! |---|---|
//! | *on trial* | a failure rolls it back automatically, because the file has `failure_action: rollback` |
//! | *held* | it replaces no further replicas, because it has failed, has reached its canaries or was paused |
//! | *untried* | it began while the service had no replicas, and none has completed it since |
//! | *keeping the earlier spec* | that spec's secrets and networks are retained, so that failing replicas can return to it |
//! | *provisional* | it is on trial, untried or keeping the earlier spec. [`Change::Settle`] ends that once it is complete |
//!
//! For example, `web` has three replicas, and an apply gives it a new image and removes a secret. The first pass pushes
//! `KeepEarlier`, so that the secret is not deleted together with the last old task. If all new replicas work, a later
//! pass pushes `Settle`, and the secret goes. If instead they keep exiting until none is up, a pass pushes `HoldUpdate`,
//! and the failing replicas start again with the old image and its secret. On trial, it pushes `RollBack` instead.
//!
//! Each function asks [`judge`] anew, because the changes that this pass has pushed meanwhile can alter the verdict.

use std::sync::Arc;

use roster_controller_core::state::{ClusterState, Service, command::Change};
use roster_model::{
    cause::Cause,
    spec::{FileKind, UpdateOrder},
    task::Task,
};

use crate::{
    builder::PlanBuilder,
    replica::{
        desired_slots::DesiredSlots,
        fallback, peers,
        restart::failure_cause,
        spec_version,
        update::{UpdatePhase, Verdict},
        verdict::{can_roll_back, judge},
    },
    wait::Wait,
};

/// Rolls back, holds or confirms the service's update. Returns the service after that change.
pub(crate) fn reconcile(builder: &mut PlanBuilder, service: &Arc<Service>) -> Arc<Service> {
    let may_need_verdict = service.rollout.earlier.is_some() || service.replicas() == Some(0);
    if service.removing || !may_need_verdict {
        return Arc::clone(service);
    }
    let id = &service.id;
    let desired = DesiredSlots::new(&builder.state, service, &builder.clock);
    record_scale_to_zero(builder, service, &desired);
    let service = &Arc::clone(&builder.state.services[id]);
    if fallback::awaits_replicas(service) || is_update_over(&builder.state, service, &desired) || builder.is_full() {
        return Arc::clone(service);
    }
    let update = judge(&builder.state, service, &desired, &builder.clock);
    if let Verdict::RollBack(task) = &update.verdict {
        roll_back(builder, service, task, failure_cause(task));
        // A rollback that is refused ends the trial, and the update then needs another verdict.
        return reconcile(builder, &Arc::clone(&builder.state.services[id]));
    }
    // While the update is unfinished, a failing replica may have to return to the earlier spec, which then needs its
    // secrets and networks.
    let must_keep_earlier = !service.rollout.keeps_earlier() && would_lose_resources(&builder.state, service);
    if update.phase == UpdatePhase::Complete && service.rollout.is_provisional() {
        builder.push(Change::Settle { service: id.clone() });
    } else if update.phase != UpdatePhase::Complete && must_keep_earlier {
        builder.push(Change::KeepEarlier { service: id.clone() });
    }
    if let Verdict::Hold { failure, awaited_peers } = update.verdict {
        builder.push(Change::HoldUpdate { service: id.clone(), failure, awaited_peers });
    }
    let service = Arc::clone(&builder.state.services[id]);
    if let Some(left) = update.changes_in.filter(|_| service.rollout.is_provisional()) {
        builder.wake_in(left);
    }
    service
}

fn roll_back(builder: &mut PlanBuilder, service: &Service, failed: &Task, cause: Cause) {
    builder.push(Change::RollBack { service: service.id.clone(), task: failed.id.clone(), cause });
}

/// Whether the update has reached every replica, and one is up. A restart in a large service then needs no verdict.
fn is_update_over(state: &ClusterState, service: &Service, desired: &DesiredSlots) -> bool {
    let tasks = state.task_snapshot(&service.id);
    !service.rollout.is_provisional()
        && tasks.all_run(service.spec_version)
        && desired.are_filled(&tasks)
        && (state.update_order(service) == UpdateOrder::StopFirst || tasks.unsteady().next().is_none())
        && state.tasks_of(&service.id).any(|task| state.is_up(task) && !task.is_stopped_for_replacement())
}

/// Retries or rolls back an update that has waited for other services, once this pass has reconciled those.
pub(crate) fn reconcile_after_peers(builder: &mut PlanBuilder, service: &Service) {
    let awaits_peers = !service.rollout.retries.awaited_peers.is_empty();
    let depends_on_peers = awaits_peers || service.rollout.is_on_trial();
    if !depends_on_peers || service.stopped || service.removing || builder.is_full() {
        return;
    }
    let desired = DesiredSlots::new(&builder.state, service, &builder.clock);
    let update = judge(&builder.state, service, &desired, &builder.clock);
    if (awaits_peers || update.phase == UpdatePhase::Failed)
        && let Some(left) = peers::settles_in(&builder.state, service, &builder.clock)
    {
        builder.wake_in(left);
    }
    match update.verdict {
        Verdict::Retry(finished_peers) => {
            builder.push(Change::RetryUpdate { service: service.id.clone(), finished_peers });
        }
        Verdict::RollBack(task) => roll_back(builder, service, &task, failure_cause(&task)),
        _ => {}
    }
}

/// Records whether the latest version works, before a scale-down to zero removes the tasks that show it.
///
/// If that version has not lasted yet, and the earlier one has worked, the update stays provisional. When the service is
/// scaled up again and its replicas fail, they can then still return to the earlier version.
fn record_scale_to_zero(builder: &mut PlanBuilder, service: &Service, desired: &DesiredSlots) {
    let is_recorded = service.rollout.has_worked() || service.rollout.is_held();
    let needs_record = service.replicas() == Some(0) && !is_recorded;
    if !needs_record || builder.is_full() {
        return;
    }
    if judge(&builder.state, service, desired, &builder.clock).has_lasted {
        builder.push(Change::MarkWorking { service: service.id.clone() });
    } else if !fallback::awaits_replicas(service) && is_leaving_working_spec(&builder.state, service) {
        builder.push(Change::KeepEarlier { service: service.id.clone() });
    }
}

/// Whether a long-running service is being updated to another spec, and its tasks show that the earlier one has worked.
fn is_leaving_working_spec(state: &ClusterState, service: &Service) -> bool {
    let Some(earlier) = &service.rollout.earlier else { return false };
    let is_update = earlier.spec.task != service.spec.task && !service.rollout.goes_back();
    let has_worked = |task: &Arc<Task>| task.spec_version == earlier.version && task.is_up() || task.past.can_fall_back;
    is_update && spec_version::is_long_running(service) && state.tasks_of(&service.id).any(has_worked)
}

/// Rolls back an update on trial if its replacement cannot start, and waiting would not change that.
pub(crate) fn roll_back_if_unprepared(builder: &mut PlanBuilder, service: &Service, wait: &Wait) {
    if let Wait::FailedPreparation { task, failure, .. } = wait
        && !failure.is_transient
        && can_roll_back(&builder.state, service)
    {
        roll_back(builder, service, task, failure.cause.clone());
    }
}

/// Whether the earlier spec still runs, and has secrets or networks that would be deleted after its last task.
fn would_lose_resources(state: &ClusterState, service: &Service) -> bool {
    let Some(earlier) = &service.rollout.earlier else { return false };
    let (old, new) = (&earlier.spec.task, service.task_spec());
    let loses_secret = old.files.iter().any(|mount| mount.file.kind == FileKind::Secret && !new.files.contains(mount));
    let loses_network = old.networks.iter().any(|old| new.networks.iter().all(|new| new.network != old.network));
    (loses_secret || loses_network)
        && !service.spec.is_job()
        && state.task_snapshot(&service.id).any_runs(earlier.version)
}
