//! Decides whether a service is starting, has a problem or has failed, and how long a command waits for its replicas.
//!
//! The inputs are the records of the replicas, the verdict on the update, and what the rollout waits for.

use std::{collections::BTreeSet, time::Duration};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    cause::Cause,
    collect::CollectBTree,
    id::{ServiceName, StackName},
    service_state::{Assessment, Problem},
    task::{Handling, Impairment},
    units::HumanDuration,
};

use crate::{
    clock::Clock,
    locality::placement,
    replica::{
        condition::ReplicaCondition,
        desired_slots::DesiredSlots,
        fallback,
        impaired::{self, Decision, DelayReason},
        record::{Replica, TaskRecord},
        update::Update,
        verdict,
    },
    wait::Wait,
};

/// Limits the size of a large service's status. `rctl ps` lists all unhealthy replicas.
const MAX_RESTART_WARNINGS: usize = 10;

/// `wait` is what the service's rollout waits for.
pub(crate) fn assess(
    state: &ClusterState,
    service: &Service,
    desired: &DesiredSlots,
    update: &Update,
    wait: Option<&Wait>,
    clock: &Clock,
) -> Assessment {
    let is_untried = fallback::awaits_replicas(service);
    let is_provisional = service.rollout.is_provisional() && !is_untried;
    let mut assessment = Assessment { is_provisional, ..Assessment::default() };
    for replica in &update.replicas {
        assessment.problem = assessment.problem.max(replica.serving.problem(state));
        assessment.stable_in = assessment.stable_in.max(stable_in(service, update, &replica.serving));
    }
    let rollout_problem = match wait {
        Some(Wait::Capacity(_)) => Some(Problem::Unschedulable),
        Some(Wait::FailedPreparation { failure, .. }) if !failure.is_transient => Some(Problem::UpdateFailed),
        _ => None,
    };
    let is_unschedulable = assessment.problem == Some(Problem::Unschedulable);
    let cannot_start = rollout_problem.is_some() || is_unschedulable || update.replicas.iter().any(lacks_image);
    assessment.has_failed = Some(cannot_start || verdict::has_failed(state, service, desired, update, clock));
    assessment.problem = assessment.problem.max(rollout_problem);
    let decisions = impaired::decide(state, service, clock);
    assessment.health_warnings = decisions.iter().filter_map(restart_warning).take(MAX_RESTART_WARNINGS).collect();
    if is_untried {
        assessment.health_warnings.push(format!("{} has no replicas, so its new version is untried", service.id));
    }
    if service.rollout.earlier.is_some() && !service.spec.is_job() {
        assessment.is_monitored =
            update.working_replicas(service) < desired.count() as usize || assessment.is_provisional;
    }
    if update.verdict.is_failure() {
        assessment.problem = Some(Problem::UpdateFailed);
    }
    assessment.awaits_retry = update.verdict.awaits_retry();
    assessment.is_starting = update.replicas.iter().any(|replica| replica.may_be_migrating(state, service));
    assessment
}

fn lacks_image(replica: &Replica) -> bool {
    matches!(replica.newest.task.status.cause, Some(Cause::ImageUnavailable { .. }))
}

/// The warning about an unhealthy replica whose restart is delayed.
fn restart_warning(Decision { task, handling, delay }: &Decision) -> Option<String> {
    let delay = delay.as_ref()?;
    let name = format!("{}/{}", task.service.stack, task.name());
    let reason = match delay.reason {
        DelayReason::MayBeOverloaded if task.status.impairment == Some(Impairment::Untested) => {
            return Some(match handling {
                Handling::KeepTraffic => {
                    format!("{name} is unhealthy, and serves while the others are tested for overload")
                }
                _ => format!("{name} is unhealthy, and is restarted unless it passes its probes without traffic"),
            });
        }
        DelayReason::MayBeOverloaded => "its open connections keep it busy, so it may only be overloaded",
        DelayReason::LastRestartFailed => "its last restart did not help",
        DelayReason::Turn => "it waits for the start of another replica",
    };
    let remaining = HumanDuration(Duration::from_secs(delay.left.as_secs().max(1)));
    Some(format!(
        "{name} is unhealthy, and is restarted within {remaining}: {reason}. `rctl restart {name}` does it now"
    ))
}

/// How much longer a command waits before it reports the replica as working.
fn stable_in(service: &Service, update: &Update, record: &TaskRecord) -> Duration {
    let remaining = record.monitor_left(service);
    // A new version may pass a probe and then crash, which would end a service that has worked.
    let is_unproven = service.rollout.is_provisional() || record.task.past.can_fall_back && !update.has_lasted;
    match record.condition {
        _ if update.trusts(record) => Duration::ZERO,
        ReplicaCondition::Monitored { .. } | ReplicaCondition::Recovering { .. } => remaining,
        ReplicaCondition::Stable if is_unproven || !has_frequent_probe(service) => remaining,
        _ => Duration::ZERO,
    }
}

/// Whether a probe repeats within the monitor period. Otherwise only an early probe can pass in that period, which
/// shows no more than that the replica has started.
fn has_frequent_probe(service: &Service) -> bool {
    let spec = service.task_spec();
    let mut intervals = spec.healthcheck.iter().flat_map(|check| [check.interval, check.start_interval]).flatten();
    spec.readiness.is_some() || intervals.any(|interval| interval < service.update_policy().monitor)
}

/// The stack's services that have not come up with their current specs, so that a rollback should not return to these.
pub fn never_up(state: &ClusterState, stack: &StackName, clock: &Clock) -> BTreeSet<ServiceName> {
    let services = state.services.values().filter(|service| service.id.stack == *stack && service.is_applied());
    let never_up = services.filter(|service| has_failed_to_come_up(state, service, clock));
    never_up.map(|service| service.id.name.clone()).collect_set()
}

fn has_failed_to_come_up(state: &ClusterState, service: &Service, clock: &Clock) -> bool {
    let is_tried = !service.removing && !service.awaits_run() && state.tasks_of(&service.id).next().is_some();
    is_tried && (placement::allows_no_node(state, service) || !verdict::has_come_up(state, service, clock))
}
