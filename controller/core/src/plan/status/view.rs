//! Services as shown to the user: the spec and task counts, computed from the state on each call.

use std::sync::Arc;

use roster_model::{
    cause::Cause,
    id::{ServiceId, Slot},
    report::ServiceView,
    service_state::Assessment,
    task::{Desired, Task, TaskState},
};

use super::assessment::assess;
use crate::{
    plan::{
        clock::Clock,
        policy::removal,
        replica::{desired_slots::DesiredSlots, restart},
        steps::{cron, rollout},
    },
    state::{ClusterState, Service},
};

/// `None` when there is no such service.
///
/// `converged` depends on the state alone, not on the clock, so that a watcher of the state never misses it. A slot
/// that failed permanently counts as finished, but keeps the service from converging.
pub fn service_view(state: &ClusterState, id: &ServiceId, clock: &Clock) -> Option<ServiceView> {
    let service = state.services.get(id)?;
    let wanted = DesiredSlots::of(state, service, clock);
    let (waits, blocked_update) = match removal::waits_for(state, service) {
        Some(task) => (Some(format!("waits for {} to stop", task.name())), None),
        None => rollout::waits(state, service, &wanted, clock).unzip(),
    };
    let mut view = ServiceView {
        id: id.clone(),
        spec: service.spec.clone(),
        version: service.version,
        spec_version: service.spec_version,
        ports: service.ports.clone(),
        wanted: wanted.count(),
        up: 0,
        updated: 0,
        finished: 0,
        removing: service.removing,
        converged: !service.removing && service.rebalance.is_none(),
        waits,
        created: service.created,
        updated_at: service.updated_at,
        one_off: service.one_off.as_ref().map(|it| it.of.clone()),
        rolled_back: service.rollout.rolled_back.clone(),
        hold: service.hold(),
        undone: service.rollout.undone.clone(),
        runs: cron::view(state, service, clock),
        scaled: service.scaled.clone(),
        unmeasured: service.unmeasured.clone(),
        local_data: state.local_data_warnings(service),
        waits_for_node: None,
        addresses: service.addresses.clone(),
        stopped: state.is_stopped(service),
        container: service.container.clone(),
        assessment: Assessment::default(),
    };
    if view.stopped && !service.removing {
        view.up = u32::try_from(state.tasks_of(id).filter(|task| state.is_up(task)).count()).unwrap_or(u32::MAX);
        (view.wanted, view.waits, view.converged) = (0, None, !state.has_live_task(id));
        return Some(view);
    }
    let slots = wanted.slots();
    for slot in &slots {
        count_slot(state, service, slot, &mut view);
    }
    view.assessment = Assessment { blocked_update: blocked_update.flatten(), ..assess(state, service, &slots, clock) };
    let surplus = state.slots_of(id).any(|slot| !wanted.contains(slot));
    view.converged &= !surplus;
    Some(view)
}

fn count_slot(state: &ClusterState, service: &Service, slot: &Slot, view: &mut ServiceView) {
    if service.awaits_run() {
        // Nothing has to run before the job is due, and tasks left from the last run do not affect convergence.
        view.up += u32::from(state.tasks_in(&service.id, slot).any(|task| state.is_up(task)));
        return;
    }
    let Some(task) = state.current_task(&service.id, slot) else {
        view.converged = false;
        return;
    };
    let up = state.tasks_in(&service.id, slot).any(|task| state.is_up(task));
    let updated = task.spec_version == service.spec_version;
    let finished = updated && is_finished(state, service, task);
    let alone = state.tasks_in(&service.id, slot).filter(|task| !task.status.state.is_terminal()).count() <= 1;
    let silent = task.status.cause.as_ref().filter(|_| !task.status.state.is_terminal()).and_then(Cause::silent_node);
    view.waits_for_node = view.waits_for_node.take().or_else(|| silent.cloned());
    view.up += u32::from(up);
    view.updated += u32::from(updated);
    view.finished += u32::from(finished);
    let done = finished && task.status.state == TaskState::Complete;
    // A stopping task in a desired slot will be replaced, so the slot has not converged.
    let stays = task.desired == Desired::Run;
    view.converged &= alone && updated && stays && (up || done);
}

/// Whether the task has terminated and will not be restarted.
fn is_finished(cluster: &ClusterState, service: &Service, task: &Task) -> bool {
    let state = task.status.state;
    if service.one_off.is_some() {
        return state.is_terminal();
    }
    let gave_up = matches!(task.status.cause, Some(Cause::GaveUp { .. }));
    let by_itself = matches!(state, TaskState::Complete | TaskState::Failed | TaskState::Rejected);
    restart::was_interrupted(service, task)
        || task.desired == Desired::Run && (gave_up || (by_itself && restart::finished(cluster, service, state)))
}

/// The current task of each slot of the service, in slot order.
pub fn current_tasks<'a>(state: &'a ClusterState, service: &ServiceId) -> Vec<&'a Arc<Task>> {
    state.slots_of(service).filter_map(|slot| state.current_task(service, slot)).collect()
}
