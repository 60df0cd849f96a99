//! Builds the view of a service that users see: its replica counts, whether it has converged, and what it waits for.
//! Each call computes the view from the cluster state and the clock.

use std::{fmt, sync::Arc};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    cause::{Cause, StopReason},
    id::{ServiceId, Slot},
    report::{RolloutHold, ServiceView},
    service_state::{Assessment, Blocked},
    task::{Desired, Task, TaskState},
};

use super::assessment::assess;
use crate::{
    builder::PlanBuilder,
    cache::PlanCache,
    clock::Clock,
    replica::{
        desired_slots::{DesiredSlots, current_slots},
        restart,
        update::{Update, Verdict},
        verdict::judge,
    },
    steps::{
        cron, drain, removal,
        rollout::{self, Decision},
        succession,
    },
};

/// Describes the services of one state. What they wait for comes from the planner's own decisions, on a builder that they
/// share and that is never applied.
pub struct ServiceViews(PlanBuilder);

impl ServiceViews {
    pub fn new(state: &ClusterState, clock: &Clock) -> Self {
        Self(PlanBuilder::new(state, clock, 0, PlanCache::default()))
    }

    /// `None` when there is no such service.
    pub fn get(&mut self, id: &ServiceId) -> Option<ServiceView> {
        let builder = &mut self.0;
        let service = &Arc::clone(builder.state.services.get(id)?);
        let desired = DesiredSlots::new(&builder.state, service, &builder.clock);
        let mut view = counted_view(&builder.state, service, &desired, &builder.clock);
        if view.stopped && !service.removing {
            view.assessment.data_warnings.extend(super::data_warnings::stopped_for_restore(&builder.state, service));
            return Some(view);
        }
        let update = judge(&builder.state, service, &desired, &builder.clock);
        let mut decision = rollout::decide(builder, service, &desired, &update);
        if service.removing {
            decision.wait = removal::check(builder, service).err();
        }
        if let Err(wait) = succession::decide(builder, service) {
            decision.outdated = desired.count().saturating_sub(view.up) as usize;
            decision.wait = Some(wait);
        }
        view.waits = wait_message(service, &desired, &update, &decision);
        if !service.awaits_run() {
            let Decision { wait, blocked, .. } = decision;
            view.assessment = assess(&builder.state, service, &desired, &update, wait.as_ref(), &builder.clock);
            view.assessment.blocked_moves = drain::blocked(builder, service);
            if !blocked.is_empty() {
                view.assessment.blocked_update =
                    wait.map(|wait| Blocked { tasks: blocked, waits_for: wait.to_string() });
            }
        }
        view.assessment.closed_ports = super::closed_ports::closed_ports(&builder.state, service);
        view.assessment.earlier_route_port = service.earlier_detected_port;
        view.assessment.is_internal =
            service.spec.task.has_only_networks(|name| builder.state.is_internal_network(name));
        view.assessment.health_warnings.extend(moved_route_warnings(&builder.state, service));
        view.assessment.data_warnings = super::data_remedies::data_remedies(&builder.state, service, builder.clock.now);
        view.assessment.data_warnings.extend(super::data_warnings::data_warnings(&builder.state, service));
        super::certificates::assess(&builder.state, service, builder.clock.now, &mut view.assessment);
        Some(view)
    }
}

impl fmt::Debug for ServiceViews {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ServiceViews").field(&self.0.state.version).finish()
    }
}

fn moved_route_warnings(state: &ClusterState, service: &Service) -> Vec<String> {
    let mut warnings = Vec::new();
    for route in &service.spec.routes {
        if let Some(previous) = state.previous_holder(service, route) {
            warnings.push(format!(
                "{} keeps serving {route} until a new replica of {} is up",
                previous.service, service.id
            ));
        }
    }
    warnings
}

/// Explains why the removal or the update of the service does not continue, and which command continues it.
fn wait_message(service: &Service, desired: &DesiredSlots, update: &Update, decision: &Decision) -> Option<String> {
    let id = &service.id;
    if service.removing {
        return Some(format!("waits for {}", decision.wait.as_ref()?));
    }
    if let Some(Err(error)) = service.spec.schedule.as_ref().map(|schedule| schedule.times()) {
        return Some(format!("invalid schedule: {error}"));
    }
    if let Verdict::SecondWriter { volume, writer } = &update.verdict {
        return Some(format!(
            "not rolled back, because {writer} now writes to volume {volume}; use `rctl rollback --prune {}`",
            id.stack
        ));
    }
    let (resume, undo) = (format!("`rctl rollout resume {id}`"), format!("`rctl rollout undo {id}`"));
    let reason = match &decision.hold {
        Some(RolloutHold::Paused(paused)) => format!("paused by {}: {resume} continues", paused.by),
        Some(RolloutHold::Canary { .. }) => format!("{resume} updates the others, {undo} rolls back"),
        Some(RolloutHold::Failed) => {
            let failure = service.rollout.failure().map(|cause| format!("the new version failed: {cause}; "));
            format!("{}{}, {undo} rolls back", failure.unwrap_or_default(), retry_advice(service, update, &resume))
        }
        None if matches!(update.verdict, Verdict::MayHaveMigrated) => {
            return Some(format!(
                "the new version may have migrated its data, so the earlier one does not start by itself: correct the \
                 file, or {undo} starts the earlier version on that data"
            ));
        }
        None => format!("waits for {}", decision.wait.as_ref()?),
    };
    let total = desired.count() as usize;
    Some(format!("{} of {total} updated, {reason}", total.saturating_sub(decision.outdated)))
}

/// Says when a failed version is tried again: after the updates of other services, or by the command `resume`.
fn retry_advice(service: &Service, update: &Update, resume: &str) -> String {
    if !update.verdict.awaits_retry() {
        return format!("{resume} tries the failed version again");
    }
    let peers: Vec<&str> = service.rollout.retries.awaited_peers.iter().map(|name| name.as_str()).collect();
    format!("it is tried again after the update of {}", peers.join(", "))
}

/// The view with its replica counts, but without the assessment.
///
/// `converged` depends on the state alone, not on the clock, so that a watcher of the state never misses it. A slot
/// that failed permanently counts as finished, but keeps the service from converging.
fn counted_view(state: &ClusterState, service: &Service, desired: &DesiredSlots, clock: &Clock) -> ServiceView {
    let id = &service.id;
    let mut view = ServiceView {
        id: id.clone(),
        spec: service.spec.clone(),
        version: service.version,
        spec_version: service.spec_version,
        ports: service.ports.clone(),
        wanted: desired.count(),
        up: 0,
        updated: 0,
        finished: 0,
        removing: service.removing,
        converged: !service.removing && service.rebalance.is_none(),
        waits: None,
        created: service.created,
        updated_at: service.updated_at,
        one_off: service.one_off.as_ref().map(|one_off| one_off.of.clone()),
        rolled_back: service.rollout.rolled_back.clone(),
        hold: service.hold(),
        undone: service.rollout.undone.clone(),
        runs: cron::view(state, service, clock),
        scaled: service.scaled.clone(),
        unmeasured: service.unmeasured.clone(),
        local_data: state.local_data_warnings(service),
        waits_for_node: None,
        last_update: service.last_update,
        addresses: service.addresses.clone(),
        stopped: state.is_stopped(service),
        container: service.container.clone(),
        assessment: Assessment::default(),
    };
    if view.stopped && !service.removing {
        view.up = u32::try_from(state.tasks_of(id).filter(|task| state.is_up(task)).count()).unwrap_or(u32::MAX);
        (view.wanted, view.converged) = (0, !state.has_live_task(id));
        return view;
    }
    for slot in &desired.slots() {
        count_slot(state, service, slot, &mut view);
    }

    let has_surplus_slot = state.slots_of(id).any(|slot| !desired.contains(slot));
    view.converged &= !has_surplus_slot;
    view
}

/// Adds the slot to the view's counts, and clears `converged` unless the slot has converged.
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
    let is_scaled_away = |task: &Task| task.desired == Desired::Stop(StopReason::ScaledDown);
    let up = state.tasks_in(&service.id, slot).any(|task| state.is_up(task) && !is_scaled_away(task));
    let updated = task.spec_version == service.spec_version;
    let finished = updated && is_finished(state, service, task);
    let has_no_overlap = state.tasks_in(&service.id, slot).filter(|task| !task.status.state.is_terminal()).count() <= 1;
    let silent_node =
        task.status.cause.as_ref().filter(|_| !task.status.state.is_terminal()).and_then(Cause::silent_node);
    view.waits_for_node = view.waits_for_node.take().or_else(|| silent_node.cloned());
    view.up += u32::from(up);
    view.updated += u32::from(updated);
    view.finished += u32::from(finished);
    let has_completed = finished && task.status.state == TaskState::Complete;
    // A stopping task in a desired slot will be replaced, so the slot has not converged.
    let keeps_running = task.desired == Desired::Run;
    let is_resuming = task.status.paused && !task.paused;
    view.converged &= has_no_overlap && updated && keeps_running && !is_resuming && (up || has_completed);
}

/// Whether the task has terminated and will not be restarted.
fn is_finished(cluster: &ClusterState, service: &Service, task: &Task) -> bool {
    let state = task.status.state;
    if service.one_off.is_some() {
        return state.is_terminal();
    }
    let gave_up = matches!(task.status.cause, Some(Cause::GaveUp { .. }));
    let has_ended = matches!(state, TaskState::Complete | TaskState::Failed | TaskState::Rejected);
    let is_final = || gave_up || (has_ended && !cluster.restarts(service, task));
    restart::was_interrupted(service, task) || (task.desired == Desired::Run && is_final())
}

/// The current task of each slot of the service, in slot order.
pub fn current_tasks<'a>(state: &'a ClusterState, service: &ServiceId) -> Vec<&'a Arc<Task>> {
    current_slots(state, service).filter_map(|slot| state.current_task(service, slot)).collect()
}
