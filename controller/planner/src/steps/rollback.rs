//! Automatic rollback of failed updates (`failure_action: rollback`).
//!
//! Such an update is on trial until each of its slots has run for the monitor period. It fails as soon as more slots
//! fail than its policy tolerates. The service then reverts to its earlier spec, and the tasks that were already
//! updated are replaced again.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use roster_controller_core::{
    protocol::SAFE_UPDATES,
    state::{ClusterState, Service, command::Change},
};
use roster_model::spec::FileKind;

use crate::{
    draft::Draft,
    policy::{
        update::{Update, UpdatePhase},
        wait::Wait,
    },
    replica::{desired_slots::DesiredSlots, restart::original},
};

/// Rolls back or confirms an update that is not final yet. Returns the service after that change.
pub(crate) fn reconcile(draft: &mut Draft, service: &Arc<Service>) -> Arc<Service> {
    let must_keep_earlier = !service.rollout.keeps_earlier && would_lose_resources(&draft.state, service);
    if !service.rollout.is_provisional() && !must_keep_earlier || service.removing || draft.full() {
        return Arc::clone(service);
    }
    let (id, wanted) = (&service.id, DesiredSlots::of(&draft.state, service, &draft.clock));
    let update = Update::new(&draft.state, service, &wanted, &draft.clock);
    match (update.phase, update.failures.values().next()) {
        (UpdatePhase::Failed, Some(crash)) if is_possible(&draft.state, service) => {
            draft.push(Change::RollBack { service: id.clone(), task: crash.id.clone(), cause: original(crash) });
        }
        (UpdatePhase::Complete, _) if service.rollout.is_provisional() => {
            draft.push(Change::Settle { service: id.clone() })
        }
        (UpdatePhase::Complete, _) => {}
        _ => {
            if must_keep_earlier {
                draft.push(Change::KeepEarlier { service: id.clone() });
            }
            update.changes_in.into_iter().for_each(|left| draft.wake_in(left));
        }
    }
    Arc::clone(draft.state.services.get(id).unwrap_or(service))
}

/// Rolls back an update on trial if its replacement cannot start, and waiting would not change that.
pub(crate) fn after_preparation(draft: &mut Draft, service: &Service, wait: &Wait) {
    if let Wait::FailedPreparation { task, failure, .. } = wait
        && !failure.is_transient
        && is_possible(&draft.state, service)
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

fn is_possible(state: &ClusterState, service: &Service) -> bool {
    service.rollout.on_trial && state.second_writer_after_rollback(&service.id, &BTreeSet::new()).is_none()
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
