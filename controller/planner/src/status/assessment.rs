//! Tells a service that is starting from one with a problem.

use std::{collections::BTreeSet, time::Duration};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    cause::Cause,
    collect::CollectBTree,
    id::{ServiceName, StackName},
    service_state::{Assessment, Problem},
    task::{Desired, TaskState},
};

use crate::{
    clock::Clock,
    locality::placement,
    policy::{
        update::{Update, UpdatePhase},
        wait::Wait,
    },
    replica::{condition::ReplicaCondition, desired_slots::DesiredSlots, history::Failures, record::TaskRecord},
};

/// `wait` is what the service's rollout waits for.
pub(crate) fn assess(
    state: &ClusterState,
    service: &Service,
    wanted: &DesiredSlots,
    update: &Update,
    wait: Option<&Wait>,
) -> Assessment {
    let mut assessment = Assessment { is_provisional: service.rollout.is_provisional(), ..Assessment::default() };
    for replica in &update.replicas {
        assessment.problem = assessment.problem.max(problem(state, &replica.serving));
        assessment.stable_in = assessment.stable_in.max(stable_in(service, &replica.serving));
    }
    assessment.problem = assessment.problem.max(match wait {
        Some(Wait::Room(_)) => Some(Problem::Unschedulable),
        Some(Wait::FailedPreparation { failure, .. }) if !failure.is_transient => Some(Problem::UpdateFailed),
        _ => None,
    });
    if service.rollout.earlier.is_none() || service.spec.is_job() {
        return assessment;
    }
    let newest = update.replicas.iter().map(|replica| &replica.newest);
    let updated: Vec<&TaskRecord> = newest.filter(|record| record.task.spec_version == service.spec_version).collect();
    let (worked, total) = (updated.iter().filter(|record| record.has_worked()).count(), wanted.count() as usize);
    assessment.is_monitored = worked < total || assessment.is_provisional;
    // Once a version has worked, a crash is the update's problem only while it keeps the update from continuing.
    let is_blocking = updated.len() < total && updated.iter().any(|record| record.condition.is_crash_looping());
    if service.is_held_as_failed() || update.phase == UpdatePhase::Failed && (worked == 0 || is_blocking) {
        assessment.problem = Some(Problem::UpdateFailed);
    }
    assessment
}

fn problem(state: &ClusterState, record: &TaskRecord) -> Option<Problem> {
    let (task, condition) = (&record.task, record.condition);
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
            (was_lost || record.failures != Failures::None).then_some(Problem::Degraded)
        }
        _ => None,
    }
}

/// How much longer a command waits before it reports the replica as working.
fn stable_in(service: &Service, record: &TaskRecord) -> Duration {
    let left = record.monitor_left(service);
    match record.condition {
        ReplicaCondition::Monitored { .. } | ReplicaCondition::Recovering { .. } => left,
        ReplicaCondition::Stable if service.rollout.is_provisional() || !has_frequent_probe(service) => left,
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

fn has_come_up(state: &ClusterState, service: &Service, clock: &Clock) -> bool {
    let tasks = state.tasks_of(&service.id);
    let tasks = tasks.filter(|task| state.task_spec(task).is_some_and(|spec| **spec == service.spec.task));
    let mut records = tasks.map(|task| TaskRecord::new(state, service, task, clock));
    let wanted = DesiredSlots::of(state, service, clock);
    let update = Update::new(state, service, &wanted, clock);
    !placement::allows_no_node(state, service)
        && records.any(|record| record.has_started_well() || record.has_worked())
        && assess(state, service, &wanted, &update, None).problem != Some(Problem::UpdateFailed)
}
