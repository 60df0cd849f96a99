//! A failed update stays where it is because its tasks keep failing. When those tasks have to go, it is put on hold
//! instead, so that it does not take the next replica.

use std::sync::Arc;

use roster_model::{
    cause::StopReason,
    id::Slot,
    node::{Availability, NodeState},
    spec::UpdateOrder,
    task::{Desired, Task},
};

use crate::{
    plan::{
        draft::Draft,
        locality::placement,
        policy::spec_version::{UpdateHealth, is_begun, is_failing_update, update_health},
        replica::{desired_slots::DesiredSlots, stability},
    },
    protocol::HELD_FAILURES,
    state::{Service, command::Change},
};

/// Returns the service after any change.
pub(crate) fn reconcile(draft: &mut Draft, service: &Arc<Service>, wanted: &DesiredSlots) -> Arc<Service> {
    let can_hold = service.rollout.earlier.is_some()
        && service.spec.canary == 0
        && !service.rollout.canary
        && !service.spec.is_job()
        && draft.state.controllers_support(HELD_FAILURES);
    if can_hold
        && (is_scaled_away(draft, service, wanted) || must_restart_earlier(draft, service, wanted))
        && !draft.full()
    {
        draft.push(Change::HoldUpdate { service: service.id.clone() });
        return Arc::clone(draft.state.services.get(&service.id).unwrap_or(service));
    }
    Arc::clone(service)
}

/// Whether the latest spec has only ever failed in the slot.
fn fails(Draft { state, clock, .. }: &Draft, service: &Service, slot: &Slot) -> bool {
    // A reboot of the host counts as an attempt too, but says nothing about the spec.
    let has_crashed = |task: &Arc<Task>| task.spec_version == service.spec_version && stability::has_crashed(task);
    state.newest_task(&service.id, slot).is_some_and(|task| {
        task.desired == Desired::Run
            && is_failing_update(service, task)
            && state.tasks_in(&service.id, slot).any(has_crashed)
            && stability::failure(state, service, slot, clock).is_some()
            && !stability::has_been_stable(state, service, task, clock)
    })
}

/// Whether the failing slots are all surplus, while others have yet to be updated.
fn is_scaled_away(draft: &Draft, service: &Service, wanted: &DesiredSlots) -> bool {
    let state = &draft.state;
    if wanted.are_filled(&state.tasks_now(&service.id)) {
        return false;
    }
    let failing =
        state.slots_of(&service.id).filter(|slot| !wanted.contains(slot) && fails(draft, service, slot)).count();
    let is_outdated =
        |slot: &Slot| state.newest_task(&service.id, slot).is_some_and(|it| !is_begun(state, service, it));
    !service.update_policy().tolerates(failing.try_into().unwrap_or(u32::MAX), wanted.count())
        && wanted.slots().iter().any(is_outdated)
        && update_health(state, service, &draft.clock).0 != UpdateHealth::Failed
}

/// Whether a task that worked beside its failing start-first replacement has exited or must leave its node.
fn must_restart_earlier(draft: &Draft, service: &Service, wanted: &DesiredSlots) -> bool {
    let (state, tasks) = (&draft.state, draft.state.tasks_now(&service.id));
    let can_stay = |task: &Task| {
        let node = task.node.as_ref().and_then(|node| state.nodes.get(node));
        let is_allowed = node.is_some_and(|it| {
            it.state == NodeState::Ready
                && it.current_availability() != Availability::Drain
                && placement::allows(state, service, it)
        });
        is_allowed && task.desired == Desired::Run && !task.status.state.is_terminal()
    };
    let must_restart = |(slot, tasks): (&Slot, &[Arc<Task>])| {
        let mut earlier = tasks.iter().filter(|task| state.task_spec(task).is_some_and(|it| **it != service.spec.task));
        let worked = |task: &&Arc<Task>| stability::has_been_stable(state, service, task, &draft.clock);
        wanted.contains(slot)
            && fails(draft, service, slot)
            && earlier.rfind(worked).is_some_and(|it| it.desired != Desired::Stop(StopReason::Updated) && !can_stay(it))
    };
    service.update_policy().order == UpdateOrder::StartFirst
        && (!tasks.all_run(service.spec_version) || tasks.unsteady().next().is_some())
        && tasks.slots().any(must_restart)
        && update_health(state, service, &draft.clock).0 == UpdateHealth::Failed
}
