//! Tells a service that is starting from one with a problem.

use std::{collections::BTreeSet, time::Duration};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    collect::CollectBTree,
    id::{ServiceName, StackName},
    service_state::{Assessment, Problem},
};

use crate::{
    clock::Clock,
    locality::placement,
    replica::{condition::ReplicaCondition, desired_slots::DesiredSlots, record::TaskRecord, update::Update, verdict},
    wait::Wait,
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
        assessment.problem = assessment.problem.max(replica.serving.problem(state));
        assessment.stable_in = assessment.stable_in.max(stable_in(service, &replica.serving));
    }
    assessment.problem = assessment.problem.max(match wait {
        Some(Wait::Room(_)) => Some(Problem::Unschedulable),
        Some(Wait::FailedPreparation { failure, .. }) if !failure.is_transient => Some(Problem::UpdateFailed),
        _ => None,
    });
    if service.rollout.earlier.is_some() && !service.spec.is_job() {
        assessment.is_monitored =
            update.working_replicas(service) < wanted.count() as usize || assessment.is_provisional;
    }
    if update.verdict.is_failure() {
        assessment.problem = Some(Problem::UpdateFailed);
    }
    assessment.awaits_retry = update.verdict.awaits_retry();
    assessment.is_starting = update.replicas.iter().any(|replica| replica.may_be_migrating(state, service));
    assessment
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
        .filter(|service| {
            is_tried(service)
                && (placement::allows_no_node(state, service) || !verdict::has_come_up(state, service, clock))
        })
        .map(|service| service.id.name.clone())
        .collect_set()
}
