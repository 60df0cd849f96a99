//! Limits the rollouts that wait for the user: paused ones, and those that stop after their canary replicas
//! (`x-canary`). Decides how many more slots they may update, and which slots are the first canaries.
//!
//! During a hold, every slot keeps its current spec, even if its tasks or their nodes fail.

use std::sync::Arc;

use roster_controller_core::state::{ClusterState, Service, command::Change};
use roster_model::{cause::StopReason, task::Task};

use crate::{
    builder::{NewTask, PlanBuilder},
    replica::{desired_slots::DesiredSlots, spec_version::is_reached_by_update},
};

/// How many more slots may be updated for now. `None` if there is no limit.
pub(crate) fn remaining_quota(state: &ClusterState, service: &Service, desired: &DesiredSlots) -> Option<usize> {
    if service.rollout.paused.is_some() || service.is_held_as_failed() {
        return Some(0);
    }
    if !service.rollout.stops_after_canaries() {
        return None;
    }
    let slots = desired.slots();
    let newest = slots.iter().filter_map(|slot| state.newest_task(&service.id, slot));
    let reached = newest.filter(|task| is_reached_by_update(state, service, task)).count();
    Some(usize::try_from(service.spec.canary).unwrap_or(usize::MAX).saturating_sub(reached))
}

/// Chooses slots with no running task as the first canaries, because updating them interrupts nothing.
pub(crate) fn reconcile(builder: &mut PlanBuilder, service: &Arc<Service>, desired: &DesiredSlots) {
    if !service.rollout.stops_after_canaries() || service.runs.is_some() {
        return;
    }
    let Some(mut quota) = remaining_quota(&builder.state, service, desired) else { return };
    for slot in desired.slots() {
        if quota == 0 || builder.is_full() {
            return;
        }
        let last = builder.state.newest_task(&service.id, &slot).cloned();
        if last.as_ref().is_some_and(|last| !can_become_canary(builder, service, last)) {
            continue;
        }
        if let Some(last) = last.as_ref().filter(|last| !last.status.state.is_terminal()) {
            builder.push(Change::StopTask { task: last.id.clone(), reason: StopReason::Updated });
        }
        let (service, version) = (Arc::clone(service), service.spec_version);
        let replaces = last.map(|last| last.id.clone());
        // The slot is reconciled next, which assigns the task to a node.
        builder.create_pending(NewTask { service, slot, version, attempt: 0, replaces }, None, None);
        quota -= 1;
    }
}

/// Whether the slot, whose newest task is `last`, runs nothing, and can get the latest version now.
fn can_become_canary(builder: &mut PlanBuilder, service: &Service, last: &Arc<Task>) -> bool {
    let is_running = |task: &Arc<Task>| task.node.is_some() && !task.status.state.is_terminal();
    !builder.state.tasks_in(&service.id, &last.slot).any(is_running)
        && !is_reached_by_update(&builder.state, service, last)
        && builder.may_change_version(service, last).is_ok()
}
