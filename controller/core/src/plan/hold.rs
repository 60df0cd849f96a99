//! Rollouts that wait for the user: paused ones, and those that stop after their canary replicas (`x-canary`).
//! Meanwhile every slot keeps its current spec, even if its tasks or their nodes fail.

use std::sync::Arc;

use roster_model::{
    id::{Slot, Version},
    task::{Desired, StopReason, Task},
};

use super::{
    desired_slots::DesiredSlots,
    draft::{Creation, Draft},
};
use crate::state::{ClusterState, Service, command::Change};

/// The spec version for a slot's next task. `last` is the slot's last task, if it ever had one.
pub(super) fn next_version(state: &ClusterState, service: &Service, last: Option<&Task>) -> Version {
    match last {
        // A job's run always starts with the spec that is current at that time.
        _ if !service.rollout.is_held() || service.runs.is_some() => service.spec_version,
        None => of_new_slot(state, service),
        Some(last) if is_begun(state, service, last) => service.spec_version,
        Some(last) => last.spec_version,
    }
}

/// Whether the slot, whose last task is `last`, has the latest spec or is being updated to it.
pub(super) fn is_begun(state: &ClusterState, service: &Service, last: &Task) -> bool {
    // The same spec under another version is only a restart, which carries no risk.
    let same = || state.task_spec(last).is_none_or(|spec| **spec == service.spec.task);
    last.desired == Desired::Stop(StopReason::Updated) || same()
}

/// The spec version for a new slot. Scaling up must not spread the unconfirmed spec, so this prefers the earlier one.
fn of_new_slot(state: &ClusterState, service: &Service) -> Version {
    let earlier = service.rollout.earlier.as_ref().map(|earlier| earlier.version);
    let runs = |version: &Version| {
        let mut tasks = state.tasks_of(&service.id).filter(|task| !task.status.state.is_terminal());
        service.rollout.canary || tasks.any(|task| task.spec_version == *version)
    };
    earlier.filter(|version| service.specs.contains_key(version) && runs(version)).unwrap_or(service.spec_version)
}

/// How many more slots may be updated for now.
pub(super) fn room(state: &ClusterState, service: &Service, wanted: &DesiredSlots) -> usize {
    if service.rollout.paused.is_some() {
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
pub(super) fn reconcile(draft: &mut Draft, service: &Arc<Service>, wanted: &DesiredSlots) {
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
            || last.as_ref().is_some_and(|last| is_begun(&draft.state, service, last))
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
