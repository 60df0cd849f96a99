//! Decides which replicas an apply restarts although their spec has not changed, from their newest tasks and restart
//! policies.
//!
//! An apply retries the servers that are down, and the failed one-shots that those wait for. It runs no other work
//! again, because a seed job may destroy data. Nor does it stop a container that may be migrating data.

use std::{collections::BTreeSet, sync::Arc};

use roster_model::{
    cause::{Cause, StopReason},
    id::ServiceId,
    spec::{RestartCondition, StackSpec},
    task::{Desired, Health, Impairment, Task, TaskState},
};

use super::Edit;
use crate::state::{ClusterState, Service};

/// What an apply does for the newest task of a slot.
enum Repair {
    /// The task has terminated, and its restart policy starts no other. Its slot gets a new task anyway.
    RestartAbandoned,
    Unpause,
    /// The task has not become healthy within its start allowance. The next one gets a longer allowance.
    RetryStart,
    /// The task has turned unhealthy, and no replica of its service is up.
    RestartUnhealthy,
    /// The task needs no restart, but starts at once if it is waiting after a failure.
    EndBackoff,
}

impl Edit<'_> {
    /// Repairs the stack's servers and the one-shots that they wait for. `restarts_unhealthy` is false for log entries
    /// of releases that did not restart unhealthy replicas.
    pub(super) fn repair(&mut self, stack: &StackSpec, restarts_unhealthy: bool) {
        let mut pending: Vec<ServiceId> =
            stack.services.keys().map(|name| ServiceId::new(stack.name.clone(), name.clone())).collect();
        pending.retain(|id| is_meant_to_keep_running(self.state, id));
        let mut visited = BTreeSet::new();
        while let Some(id) = pending.pop() {
            let Some(service) = self.state.services.get(&id).cloned() else { continue };
            if service.stopped || service.removing || service.runs.is_some() || !visited.insert(id) {
                continue;
            }
            if waits_for_dependencies(self.state, &service) {
                pending.extend(required_one_shots(&service));
            }
            if self.began_trial_too_early(&service) {
                self.bump_spec_version(&service.id);
            } else {
                self.repair_service(&service, restarts_unhealthy);
            }
        }
    }

    /// Whether an update on trial is starting without a migration that this apply brings. The update is then restarted,
    /// because its failure would roll back a correct version.
    fn began_trial_too_early(&self, service: &Service) -> bool {
        let is_on_trial = service.rollout.is_on_trial() && !service.rollout.is_held();
        let is_starting = || service.begun == Some(service.spec_version) && !self.state.has_updated_task_up(service);
        let mut one_shots = service.awaited_completions().filter_map(|id| self.state.services.get(&id));
        let has_new_one_shot = one_shots.any(|one_shot| one_shot.spec_version == self.version);
        is_on_trial && has_new_one_shot && !may_migrate_data(service) && is_starting()
    }

    fn repair_service(&mut self, service: &Service, restarts_unhealthy: bool) {
        let id = &service.id;
        // While any replica is up, the planner decides about the unhealthy ones.
        let restarts_unhealthy = restarts_unhealthy && !self.state.tasks_of(id).any(|task| self.state.is_up(task));
        let tasks: Vec<Arc<Task>> =
            self.state.slots_of(id).filter_map(|slot| self.state.newest_task(id, slot)).cloned().collect();
        let (mut is_repaired, mut retries) = (false, service.rollout.retries.clone());
        // An outdated task is replaced anyway.
        for task in tasks.iter().filter(|task| task.spec_version == service.spec_version) {
            let Some(repair) = choose_repair(self.state, service, task, restarts_unhealthy) else { continue };
            match repair {
                Repair::RestartAbandoned => self.mark_for_restart(task),
                Repair::Unpause => self.put_paused(task, false),
                Repair::RetryStart => {
                    self.stop_task(&task.id, &StopReason::Restarted);
                    retries = service.rollout.retries.after_user_retry();
                }
                Repair::RestartUnhealthy => self.stop_task(&task.id, &StopReason::Restarted),
                Repair::EndBackoff => {
                    self.end_backoff(task);
                    continue;
                }
            }
            is_repaired = true;
            self.clear_permanent_causes(id);
        }
        if is_repaired {
            let mut next = Service { version: self.version, updated_at: self.at, ..service.clone() };
            next.rollout.retries = retries;
            self.put_service(next);
        }
    }

    /// Lets a task that waits after a failure start now. It keeps its count of failures.
    fn end_backoff(&mut self, task: &Task) {
        let is_delayed = task.node.is_none() && task.not_before.is_some();
        if is_delayed && matches!(task.status.cause, Some(Cause::Backoff { .. })) {
            self.put_task(Task { not_before: None, ..task.clone() });
        }
    }

    /// Removes from the waiting dependents' causes that `dependency` is never restarted. With that cause, rctl would
    /// stop waiting for them.
    fn clear_permanent_causes(&mut self, dependency: &ServiceId) {
        let dependents =
            self.state.stack_services(dependency).filter(|other| other.spec.depends_on.contains_key(&dependency.name));
        let waiting: Vec<Arc<Task>> = dependents
            .flat_map(|other| self.state.tasks_of(&other.id))
            .filter(|task| task.node.is_none())
            .cloned()
            .collect();
        for task in waiting {
            let mut next = Task::clone(&task);
            if let Some(Cause::Dependencies { unmet }) = &mut next.status.cause {
                unmet.iter_mut().filter(|unmet| unmet.service == dependency.name).for_each(|unmet| unmet.never = None);
                self.put_task(next);
            }
        }
    }
}

/// What the slot's newest task needs. `None` if it is stopping, or has terminated and is left to its restart policy.
fn choose_repair(state: &ClusterState, service: &Service, task: &Task, restarts_unhealthy: bool) -> Option<Repair> {
    if is_abandoned(state, service, task) {
        Some(Repair::RestartAbandoned)
    } else if task.status.state.is_terminal() || task.desired != Desired::Run {
        None
    } else if task.paused {
        Some(Repair::Unpause)
    } else if has_failed_to_start(service, task) {
        Some(Repair::RetryStart)
    } else if restarts_unhealthy && is_no_longer_healthy(task) {
        Some(Repair::RestartUnhealthy)
    } else {
        Some(Repair::EndBackoff)
    }
}

/// Whether the service always restarts or, with a restart policy that a one-shot may have too, expects clients or has
/// served some. `expose` or a healthcheck is not enough, because one-shots often share those keys with a server.
fn is_meant_to_keep_running(state: &ClusterState, id: &ServiceId) -> bool {
    let Some(service) = state.services.get(id).filter(|service| state.may_be_server(service)) else { return false };
    if service.spec.restart.condition == RestartCondition::Always {
        return true;
    }
    let serves_clients = service.spec.expects_clients() || state.tasks_of(id).any(|task| has_served(task));
    serves_clients && !state.has_completed(id)
}

/// Whether the task has been healthy, or it or its predecessor has listened on a port.
fn has_served(task: &Task) -> bool {
    let has_listened = task.status.listeners.as_ref().is_some_and(|listeners| listeners.any);
    let predecessor_has_listened = task.predecessor.as_ref().is_some_and(|predecessor| predecessor.listeners.any);
    task.status.healthy_for.is_some() || has_listened || predecessor_has_listened
}

/// Whether the service's next task must wait for its dependencies.
fn waits_for_dependencies(state: &ClusterState, service: &Service) -> bool {
    let has_begun = service.begun == Some(service.spec_version);
    (!has_begun || state.update_awaits_completions(service)) && service.replicas() != Some(0)
}

/// The one-shots without whose completion the service does not start.
fn required_one_shots(service: &Service) -> impl Iterator<Item = ServiceId> {
    service.awaited_completions().filter(|awaited| service.spec.depends_on[&awaited.name].required)
}

/// Whether the task has ended without completing its work, and its restart policy starts no other.
fn is_abandoned(state: &ClusterState, service: &Service, task: &Task) -> bool {
    let condition = state.restart_condition(service);
    let (restarts_after_success, restarts_after_failure) = (condition.restarts(true), condition.restarts(false));
    match task.status.state {
        // The task was lost with its node, and nobody had stopped it before.
        TaskState::Orphaned => !restarts_after_failure && task.desired == Desired::Stop(StopReason::Moved),
        _ if task.desired != Desired::Run => false,
        _ if matches!(task.status.cause, Some(Cause::GaveUp { .. })) => true,
        // A server that exits with code 0 on a user's signal has not completed any work.
        TaskState::Complete => !restarts_after_success && task.status.was_signaled && state.may_be_server(service),
        other => other.is_terminal() && !restarts_after_failure,
    }
}

/// Whether the task still runs after its start allowance, and neither has data to migrate nor serves a port.
fn has_failed_to_start(service: &Service, task: &Task) -> bool {
    let status = &task.status;
    let has_timed_out = status.health == Health::Unhealthy && matches!(status.cause, Some(Cause::NotReady { .. }));
    has_timed_out && status.impairment.is_none() && !may_migrate_data(service)
}

/// Whether the container has been healthy and is broken. One that is busy, or lacks a port, still serves.
fn is_no_longer_healthy(task: &Task) -> bool {
    matches!(task.status.impairment, Some(Impairment::Errors | Impairment::Untested | Impairment::Broken))
}

/// Whether the service has writable data. A slow start may then be a migration, which must not be interrupted.
fn may_migrate_data(service: &Service) -> bool {
    service.has_image_volumes || service.spec.task.has_writable_data()
}
