//! Rollouts that wait for the user: paused ones, and those that stop after their canary replicas (`x-canary`).
//! Meanwhile every slot keeps its current spec, even if its tasks or their nodes fail.

use std::sync::Arc;

use roster_controller_core::state::{ClusterState, Service, command::Change};
use roster_model::{cause::StopReason, id::Slot, task::Task};

use crate::{
    draft::{Creation, Draft},
    replica::{desired_slots::DesiredSlots, spec_version::is_begun},
};

/// How many more slots may be updated for now.
pub(crate) fn room(state: &ClusterState, service: &Service, wanted: &DesiredSlots) -> usize {
    if service.rollout.paused.is_some() || service.is_held_as_failed() {
        return 0;
    }
    if !service.rollout.canary {
        return usize::MAX;
    }
    let newest = |slot: &Slot| state.newest_task(&service.id, slot);
    let begun = wanted.slots().iter().filter_map(newest).filter(|task| is_begun(state, service, task)).count();
    usize::try_from(service.spec.canary).unwrap_or(usize::MAX).saturating_sub(begun)
}

/// Chooses slots with no running task as the first canaries, because updating them interrupts nothing.
pub(crate) fn reconcile(draft: &mut Draft, service: &Arc<Service>, wanted: &DesiredSlots) {
    if !service.rollout.canary || service.runs.is_some() {
        return;
    }
    let mut room = room(&draft.state, service, wanted);
    for slot in wanted.slots() {
        if room == 0 || draft.full() {
            return;
        }
        let last = draft.state.newest_task(&service.id, &slot).cloned();
        let runs = |task: &Arc<Task>| task.node.is_some() && !task.status.state.is_terminal();
        if draft.state.tasks_in(&service.id, &slot).any(runs)
            || last.as_ref().is_some_and(|last| {
                is_begun(&draft.state, service, last) || draft.may_change_version(service, last).is_err()
            })
        {
            continue;
        }
        if let Some(last) = last.as_ref().filter(|last| !last.status.state.is_terminal()) {
            draft.push(Change::StopTask { task: last.id.clone(), reason: StopReason::Updated });
        }
        let (service, version) = (Arc::clone(service), service.spec_version);
        let replaces = last.map(|last| last.id.clone());
        // The slot is reconciled next, which assigns the task to a node.
        draft.create_pending(Creation { service, slot, version, attempt: 0, replaces }, None, None);
        room -= 1;
    }
}
