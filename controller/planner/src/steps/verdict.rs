//! Carries out the verdicts on updates and on impaired replicas.

use std::{sync::Arc, time::Duration};

use roster_controller_core::{
    protocol::SAFE_UPDATES,
    state::{ClusterState, Service, command::Change},
};
use roster_model::spec::{FileKind, UpdateOrder};

use crate::{
    draft::Draft,
    replica::{
        desired_slots::DesiredSlots,
        impaired,
        restart::original,
        update::{UpdatePhase, Verdict},
        verdict::{can_roll_back, judge},
    },
    wait::Wait,
};

/// Rolls back, holds or confirms the service's update. Returns the service after that change.
pub(crate) fn reconcile(draft: &mut Draft, service: &Arc<Service>) -> Arc<Service> {
    if service.rollout.earlier.is_none() || service.removing {
        return Arc::clone(service);
    }
    let (id, wanted) = (&service.id, DesiredSlots::of(&draft.state, service, &draft.clock));
    if is_over(&draft.state, service, &wanted) || draft.full() {
        return Arc::clone(service);
    }
    let update = judge(&draft.state, service, &wanted, &draft.clock);
    let must_keep_earlier = !service.rollout.keeps_earlier && would_lose_resources(&draft.state, service);
    if let Verdict::RollBack(task) = &update.verdict {
        draft.push(Change::RollBack { service: id.clone(), task: task.id.clone(), cause: original(task) });
        // A rollback that is refused ends the trial, and the update then needs another verdict.
        return reconcile(draft, &Arc::clone(&draft.state.services[id]));
    } else if update.phase == UpdatePhase::Complete && service.rollout.is_provisional() {
        draft.push(Change::Settle { service: id.clone() });
    } else if update.phase != UpdatePhase::Complete && must_keep_earlier {
        draft.push(Change::KeepEarlier { service: id.clone() });
    }
    if let Verdict::Hold { failure, awaited_peers } = update.verdict {
        draft.push(Change::HoldUpdate { service: id.clone(), failure, awaited_peers });
    }
    let service = Arc::clone(&draft.state.services[id]);
    if let Some(left) = update.changes_in.filter(|_| service.rollout.is_provisional()) {
        draft.wake_in(left);
    }
    service
}

/// Whether the update has reached every replica, and one is up. A restart in a large service then needs no verdict.
fn is_over(state: &ClusterState, service: &Service, wanted: &DesiredSlots) -> bool {
    let tasks = state.tasks_now(&service.id);
    !service.rollout.is_provisional()
        && tasks.all_run(service.spec_version)
        && wanted.are_filled(&tasks)
        && (service.update_policy().order == UpdateOrder::StopFirst || tasks.unsteady().next().is_none())
        && state.tasks_of(&service.id).any(|task| state.is_up(task) && !task.is_stopped_for_replacement())
}

pub(crate) fn retry(draft: &mut Draft, service: &Service) {
    if service.rollout.retries.awaited_peers.is_empty() || service.stopped || draft.full() {
        return;
    }
    match judge(&draft.state, service, &DesiredSlots::of(&draft.state, service, &draft.clock), &draft.clock).verdict {
        Verdict::Retry(finished_peers) => {
            draft.push(Change::RetryUpdate { service: service.id.clone(), finished_peers });
            // This pass has reconciled the slots under the hold.
            draft.wake_in(Duration::ZERO);
        }
        Verdict::AwaitPeers(Some(left)) => draft.wake_in(left),
        _ => {}
    }
}

pub(crate) fn handle_impaired(draft: &mut Draft, service: &Service) {
    let decision = impaired::decide(&draft.state, service, &draft.clock);
    decision.changes_in.into_iter().for_each(|left| draft.wake_in(left));
    for (task, handling) in decision.handlings {
        if !draft.full() {
            draft.push(Change::HandleTask { task: task.id.clone(), handling });
        }
    }
}

/// Rolls back an update on trial if its replacement cannot start, and waiting would not change that.
pub(crate) fn after_preparation(draft: &mut Draft, service: &Service, wait: &Wait) {
    if let Wait::FailedPreparation { task, failure, .. } = wait
        && !failure.is_transient
        && can_roll_back(&draft.state, service)
    {
        draft.push(Change::RollBack {
            service: service.id.clone(),
            task: task.id.clone(),
            cause: failure.cause.clone(),
        });
        // This pass has reconciled the slots with the spec that is now gone.
        draft.wake_in(Duration::ZERO);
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
        && state.tasks_now(&service.id).any_runs(earlier.version)
        && state.controllers_support(SAFE_UPDATES)
}
