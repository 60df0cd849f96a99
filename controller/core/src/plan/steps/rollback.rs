//! Automatic rollback of failed updates (`failure_action: rollback`).
//!
//! Such an update is on trial until each of its slots has run for the monitor period. It fails as soon as more slots
//! fail than its policy tolerates. The service then reverts to its earlier spec, and the tasks that were already
//! updated are replaced again.

use std::{sync::Arc, time::Duration};

use roster_model::task::Task;

use crate::{
    plan::{
        clock::Clock,
        draft::Draft,
        replica::{
            desired_slots::DesiredSlots,
            restart::{self, original},
            stability::failure,
        },
    },
    state::{ClusterState, Service, command::Change},
};

enum Verdict {
    Failed(Arc<Task>),
    Works,
    /// Undecided. Holds the remaining time if the tasks only have to keep running.
    Open(Option<Duration>),
}

/// Rolls back or confirms an update that is on trial. Returns the service after that change.
pub(crate) fn reconcile(draft: &mut Draft, service: &Arc<Service>) -> Arc<Service> {
    if !service.rollout.on_trial || service.removing || draft.full() {
        return Arc::clone(service);
    }
    match judge(&draft.state, service, &draft.clock) {
        Verdict::Failed(task) => {
            let (service, cause) = (service.id.clone(), original(&task));
            draft.push(Change::RollBack { service, task: task.id.clone(), cause });
        }
        Verdict::Works => draft.push(Change::Settle { service: service.id.clone() }),
        Verdict::Open(left) => left.into_iter().for_each(|left| draft.wake_in(left)),
    }
    draft.state.services.get(&service.id).map_or_else(|| Arc::clone(service), Arc::clone)
}

fn judge(state: &ClusterState, service: &Service, clock: &Clock) -> Verdict {
    let wanted = DesiredSlots::of(state, service, clock);
    let (mut failing, mut open, mut left) = (Vec::new(), false, None);
    for slot in wanted.slots() {
        if let Some(failed) = failure(state, service, &slot, clock) {
            failing.push(failed);
            continue;
        }
        let current = state.current_task(&service.id, &slot);
        match current.filter(|task| task.spec_version == service.spec_version) {
            Some(task) if state.is_up(task) => {
                let rest = service.spec.update.monitor.saturating_sub(clock.since_transition(task));
                left = left.max(Some(rest).filter(|rest| !rest.is_zero()));
            }
            Some(task) if task.status.state.is_terminal() && restart::finished(state, service, task.status.state) => {}
            _ => open = true,
        }
    }
    let count = u32::try_from(failing.len()).unwrap_or(u32::MAX);
    match failing.into_iter().next() {
        Some(first) if !service.spec.update.tolerates(count, wanted.count()) => Verdict::Failed(first),
        _ if open => Verdict::Open(None),
        _ if left.is_some() => Verdict::Open(left),
        _ => Verdict::Works,
    }
}
