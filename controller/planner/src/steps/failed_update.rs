//! A failed update stays where it is because its tasks keep failing. When those tasks have to go, it is put on hold
//! instead, so that it does not take the next replica.

use std::{sync::Arc, time::Duration};

use roster_controller_core::{
    protocol::{HELD_FAILURES, SAFE_UPDATES},
    state::{Service, command::Change},
};
use roster_model::{
    cause::StopReason,
    id::Slot,
    node::{Availability, NodeState},
    spec::UpdateOrder,
    task::{Desired, Task, TaskState},
};

use crate::{
    draft::Draft,
    locality::placement,
    policy::{
        spec_version::is_begun,
        update::{Update, UpdatePhase},
    },
    replica::{
        condition::{self, ReplicaCondition},
        desired_slots::DesiredSlots,
        history,
    },
};

/// A new replica that has run this long without coming up counts as failing here.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the service after any change.
pub(crate) fn reconcile(draft: &mut Draft, service: &Arc<Service>, wanted: &DesiredSlots) -> Arc<Service> {
    let can_hold = service.rollout.earlier.is_some()
        && !service.is_held_as_failed()
        && !service.spec.is_job()
        && draft.state.controllers_support(if service.spec.canary == 0 { HELD_FAILURES } else { SAFE_UPDATES });
    if can_hold
        && (is_scaled_away(draft, service, wanted) || must_restart_earlier(draft, service, wanted))
        && !draft.full()
    {
        draft.push(Change::HoldUpdate { service: service.id.clone() });
        return Arc::clone(draft.state.services.get(&service.id).unwrap_or(service));
    }
    Arc::clone(service)
}

/// If the latest spec has never worked in the slot: how long until that counts as a failure.
fn fails_in(Draft { state, clock, .. }: &Draft, service: &Service, slot: &Slot) -> Option<Duration> {
    let task = state.newest_task(&service.id, slot)?;
    let is_tried = task.desired == Desired::Run && task.spec_version == service.spec_version && !task.past.was_broken;
    if !is_tried || condition::has_worked(state, service, task, clock) {
        return None;
    }
    if history::failure(state, service, slot, clock).is_some() {
        return Some(Duration::ZERO);
    }
    let is_starting = ReplicaCondition::for_task(state, service, task, clock) == ReplicaCondition::Starting;
    (is_starting && task.status.state == TaskState::Running)
        .then(|| STALL_TIMEOUT.saturating_sub(clock.since_transition(task)))
}

/// Whether the failing slots are all surplus, while others have yet to be updated.
fn is_scaled_away(draft: &Draft, service: &Service, wanted: &DesiredSlots) -> bool {
    let state = &draft.state;
    if wanted.are_filled(&state.tasks_now(&service.id)) {
        return false;
    }
    let failing = state
        .slots_of(&service.id)
        .filter(|slot| !wanted.contains(slot) && fails_in(draft, service, slot) == Some(Duration::ZERO))
        .count();
    let is_outdated =
        |slot: &Slot| state.newest_task(&service.id, slot).is_some_and(|it| !is_begun(state, service, it));
    !service.update_policy().tolerates(failing.try_into().unwrap_or(u32::MAX), wanted.count())
        && wanted.slots().iter().any(is_outdated)
        && Update::new(state, service, wanted, &draft.clock).phase != UpdatePhase::Failed
}

/// Whether a task that worked beside its failing start-first replacement has exited or must leave its node.
fn must_restart_earlier(draft: &mut Draft, service: &Service, wanted: &DesiredSlots) -> bool {
    let (state, tasks) = (&draft.state, draft.state.tasks_now(&service.id));
    let is_settled = tasks.all_run(service.spec_version) && tasks.unsteady().next().is_none();
    if service.update_policy().order != UpdateOrder::StartFirst || is_settled {
        return false;
    }
    let can_stay = |task: &Task| {
        let node = task.node.as_ref().and_then(|node| state.nodes.get(node));
        let is_allowed = node.is_some_and(|it| {
            it.state == NodeState::Ready
                && it.current_availability() != Availability::Drain
                && placement::allows(state, service, it)
        });
        is_allowed && task.desired == Desired::Run && !task.status.state.is_terminal()
    };
    let must_restart = |slot: &Slot| {
        let mut earlier = state
            .tasks_in(&service.id, slot)
            .filter(|task| state.task_spec(task).is_some_and(|spec| **spec != service.spec.task));
        let worked = earlier.rfind(|task| condition::has_worked(state, service, task, &draft.clock));
        worked.is_some_and(|task| task.desired != Desired::Stop(StopReason::Updated) && !can_stay(task))
    };
    let slots = wanted.slots();
    let unproven: Vec<_> = slots.iter().filter_map(|slot| Some((fails_in(draft, service, slot)?, slot))).collect();
    let failing = unproven.iter().filter(|(left, _)| left.is_zero()).count();
    match unproven.iter().filter(|(_, slot)| must_restart(slot)).map(|(left, _)| *left).min() {
        Some(Duration::ZERO) => {
            !service.update_policy().tolerates(failing.try_into().unwrap_or(u32::MAX), wanted.count())
        }
        Some(left) => {
            draft.wake_in(left);
            false
        }
        None => false,
    }
}
