//! Tells a service that is starting from one with a problem.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    cause::Cause,
    collect::CollectBTree,
    id::{ServiceName, Slot, StackName},
    service_state::{Assessment, Problem},
    task::{Desired, Health, Task, TaskState},
};

use crate::{
    clock::Clock,
    locality::placement,
    policy::{
        update::{Update, UpdatePhase, monitor_left},
        wait::Wait,
    },
    replica::{
        condition::{self, ReplicaCondition},
        desired_slots::DesiredSlots,
    },
};

/// `wait` is what the service's rollout waits for.
pub(crate) fn assess(
    state: &ClusterState,
    service: &Service,
    slots: &[Slot],
    update: &Update,
    wait: Option<&Wait>,
    clock: &Clock,
) -> Assessment {
    let mut assessment = Assessment { is_provisional: service.rollout.is_provisional(), ..Assessment::default() };
    for (task, condition) in slots.iter().filter_map(|slot| ReplicaCondition::for_slot(state, service, slot, clock)) {
        assessment.problem = assessment.problem.max(problem(state, task, condition));
        assessment.stable_in = assessment.stable_in.max(stable_in(service, task, condition, clock));
    }
    assessment.problem = assessment.problem.max(match wait {
        Some(Wait::Room(_)) => Some(Problem::Unschedulable),
        Some(Wait::FailedPreparation { failure, .. }) if !failure.is_transient => Some(Problem::UpdateFailed),
        _ => None,
    });
    if service.rollout.earlier.is_none() || service.spec.is_job() {
        return assessment;
    }
    let newest = slots.iter().filter_map(|slot| state.newest_task(&service.id, slot));
    let updated: Vec<&Arc<Task>> = newest.filter(|task| task.spec_version == service.spec_version).collect();
    let worked = updated.iter().filter(|task| condition::has_worked(state, service, task, clock)).count();
    assessment.is_monitored = worked < slots.len() || assessment.is_provisional;
    // Once a version has worked, a crash is the update's problem only while it keeps the update from continuing.
    let is_looping = |task: &&Arc<Task>| ReplicaCondition::for_task(state, service, task, clock).is_crash_looping();
    let is_to_blame = || worked == 0 || updated.len() < slots.len() && updated.iter().any(is_looping);
    if service.is_held_as_failed() || update.phase == UpdatePhase::Failed && is_to_blame() {
        assessment.problem = Some(Problem::UpdateFailed);
    }
    assessment
}

fn problem(state: &ClusterState, task: &Task, condition: ReplicaCondition) -> Option<Problem> {
    let predecessor = || state.tasks.get(task.replaces.as_ref()?);
    match (condition, &task.status.cause) {
        _ if task.desired != Desired::Run => None,
        (_, Some(Cause::NoNode { .. } | Cause::NetworkFull { .. } | Cause::AddressTaken { .. }))
            if task.node.is_none() =>
        {
            Some(Problem::Unschedulable)
        }
        (ReplicaCondition::Lost | ReplicaCondition::Abandoned, _) | (_, Some(Cause::VolumeMissing { .. })) => {
            Some(Problem::Degraded)
        }
        _ if condition.is_crash_looping() => Some(Problem::CrashLooping),
        (ReplicaCondition::Failing { .. }, _) => Some(Problem::Degraded),
        (ReplicaCondition::Starting | ReplicaCondition::Unplaced, _) => {
            let was_lost = predecessor().is_some_and(|last| last.status.state == TaskState::Orphaned);
            (was_lost || task.attempt > 0).then_some(Problem::Degraded)
        }
        _ => None,
    }
}

/// How much longer a command waits before it reports the replica as working.
fn stable_in(service: &Service, task: &Task, condition: ReplicaCondition, clock: &Clock) -> Duration {
    let left = || monitor_left(service, task, clock);
    match condition {
        ReplicaCondition::Monitored { .. } | ReplicaCondition::Recovering { .. } => left(),
        ReplicaCondition::Stable if service.rollout.is_provisional() || !has_frequent_probe(service) => left(),
        _ => Duration::ZERO,
    }
}

/// Without one, only an early probe can pass within the monitor period, and that says no more than that it has started.
fn has_frequent_probe(service: &Service) -> bool {
    let spec = service.task_spec();
    let mut intervals = spec.healthcheck.iter().flat_map(|check| [check.interval, check.start_interval]).flatten();
    spec.readiness.is_some() || intervals.any(|interval| interval < service.update_policy().monitor)
}

/// The stack's services that have not come up with their current specs, so that a rollback should not return to these.
pub fn never_up(state: &ClusterState, stack: &StackName, clock: &Clock) -> BTreeSet<ServiceName> {
    let services = state.services.values().filter(|service| service.id.stack == *stack && service.is_applied());
    let is_tried =
        |service: &Service| !service.removing && !service.awaits_run() && state.tasks_of(&service.id).next().is_some();
    services
        .filter(|service| is_tried(service) && !has_come_up(state, service, clock))
        .map(|service| service.id.name.clone())
        .collect_set()
}

/// A first start that is up counts at once, because the next apply may follow within the monitor period.
fn has_come_up(state: &ClusterState, service: &Service, clock: &Clock) -> bool {
    let versions: Vec<_> =
        service.specs.iter().filter(|(_, spec)| ***spec == service.spec.task).map(|(version, _)| *version).collect();
    let is_up_without_failure = |task: &Task| {
        let was_stopped_while_up = task.status.state == TaskState::Shutdown
            && task.status.started.is_some()
            && task.status.health != Health::Starting;
        task.attempt == 0 && (task.status.has_come_up() || was_stopped_while_up)
    };
    let mut tasks = state.tasks_of(&service.id).filter(|task| versions.contains(&task.spec_version));
    let wanted = DesiredSlots::of(state, service, clock);
    let update = Update::new(state, service, &wanted, clock);
    !placement::allows_no_node(state, service)
        && tasks.any(|task| is_up_without_failure(task) || condition::has_worked(state, service, task, clock))
        && assess(state, service, &wanted.slots(), &update, None, clock).problem != Some(Problem::UpdateFailed)
}
