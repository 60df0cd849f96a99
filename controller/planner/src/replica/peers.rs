//! Decides whether a failed update is retried after the updates of its *peers*, the other services of its stack. The
//! inputs are when the failed task started, and since when each peer has been usable.
//!
//! A new version often needs the new version of its API or its migration, whether or not it has `depends_on`.
//!
//! For example, one apply updates `web` and `api`. The new `web` exits at its start, because `api` still has its old
//! version, and uses up its attempts. Its update is put on hold, with `api` as an awaited peer. The verdict is
//! `AwaitPeers` until the new `api` has passed its probe and has been up for its monitor period, and then `Retry`. If
//! `web` fails again, `api` causes no second retry.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc, time::Duration};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    cause::Cause,
    id::{ServiceId, ServiceName},
    task::Task,
};

use super::{
    condition::ReplicaCondition,
    desired_slots::DesiredSlots,
    history,
    record::TaskRecord,
    restart::sibling_id,
    update::{Update, UpdatePhase, Verdict},
};
use crate::clock::Clock;

/// How long a new service or a dependency may be unusable after it is up, if it has no probe that would show that. An
/// example is a database that an apply adds, and that takes 20 s to initialize.
const START_WITHOUT_PROBE: Duration = Duration::from_secs(30);

/// Limits the wait for a service that never finishes. With the default backoff, these take about five minutes.
const MAX_RESTARTS_FOR_PEERS: u32 = 11;

/// How far a peer is with its latest spec. The replica with the least progress decides.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PeerProgress {
    /// The peer is of no use to others, and nothing says that this will change: it has failed, or it listens nowhere.
    Unusable,
    /// The peer is being replaced, or is running to completion.
    Updating,
    /// The peer is up, and will count as usable this soon. Each peer causes only one retry, which must not be spent on
    /// a peer that exits again after a moment, such as an API whose own database is still starting.
    Settling(Reverse<Duration>),
    /// The peer has been usable for this long.
    Finished(Duration),
    /// The peer has no replicas to wait for: it is stopped, scaled to zero, or runs on a schedule.
    Idle,
}

fn peers_of<'a>(state: &'a ClusterState, service: &'a Service) -> impl Iterator<Item = &'a Arc<Service>> {
    state.stack_services(&service.id).filter(|peer| peer.id != service.id && peer.is_applied())
}

/// The services that may have caused this failure, because they were not usable when the task started.
fn possible_causes<'a>(
    state: &'a ClusterState,
    service: &'a Service,
    failed: &TaskRecord,
    clock: &Clock,
) -> Vec<(&'a ServiceName, PeerProgress)> {
    let status = &failed.task.status;
    let Some(started) = status.started else { return Vec::new() };
    let since_start = failed.age + status.finished.unwrap_or(started).since(started);
    let mut causes = Vec::new();
    for peer in peers_of(state, service) {
        let progress = progress(state, service, peer, clock);
        let is_possible_cause = match progress {
            // An unusable peer counts only if it was changed together with the service, or later.
            PeerProgress::Unusable => peer.spec_version >= service.spec_version,
            PeerProgress::Updating | PeerProgress::Settling(_) => true,
            // The peer became usable only after the failed task had started.
            PeerProgress::Finished(usable_for) => usable_for < since_start,
            PeerProgress::Idle => false,
        };
        let was_retried_for_peer = service.rollout.retries.finished_peers.contains(&peer.id.name);
        // A peer that depends on this service waits for it, and so cannot be what the service was missing.
        let starts_after_service = || transitive_dependencies(state, peer).contains(&service.id.name);
        if is_possible_cause && !was_retried_for_peer && !starts_after_service() {
            causes.push((&peer.id.name, progress));
        }
    }
    causes
}

/// The services after whose update a failed one is retried.
pub(super) fn awaited(
    state: &ClusterState,
    service: &Service,
    failed: &TaskRecord,
    clock: &Clock,
) -> BTreeSet<ServiceName> {
    possible_causes(state, service, failed, clock).into_iter().map(|(name, _)| name.clone()).collect()
}

/// Whether another attempt may succeed, because a service that was not usable for this one is, or will be.
pub(super) fn may_help(state: &ClusterState, service: &Service, failed: &TaskRecord, clock: &Clock) -> bool {
    if history::cannot_run(&failed.task) || failed.task.total_restarts() >= MAX_RESTARTS_FOR_PEERS {
        return false;
    }
    possible_causes(state, service, failed, clock).into_iter().any(|(_, progress)| match progress {
        PeerProgress::Unusable | PeerProgress::Idle => false,
        PeerProgress::Updating | PeerProgress::Settling(_) => true,
        // A task that still runs could have used the service by now.
        PeerProgress::Finished(_) => failed.task.status.state.is_terminal(),
    })
}

/// How soon the next of the service's peers counts as usable.
pub(crate) fn settles_in(state: &ClusterState, service: &Service, clock: &Clock) -> Option<Duration> {
    let time_left = |peer: &Arc<Service>| match progress(state, service, peer, clock) {
        PeerProgress::Settling(Reverse(left)) => Some(left),
        _ => None,
    };
    peers_of(state, service).filter_map(time_left).min()
}

/// The verdict on an update that is held as failed.
pub(super) fn verdict_on_held_update(
    state: &ClusterState,
    service: &Service,
    update: &Update,
    clock: &Clock,
) -> Verdict {
    let mut finished = BTreeSet::new();
    for name in service.rollout.retries.awaited_peers.iter().filter(|_| service.rollout.paused.is_none()) {
        let Some(peer) = state.services.get(&sibling_id(service, name)) else { continue };
        match progress(state, service, peer, clock) {
            PeerProgress::Unusable => {}
            PeerProgress::Updating | PeerProgress::Settling(_) => return Verdict::AwaitPeers,
            PeerProgress::Finished(_) | PeerProgress::Idle => _ = finished.insert(name.clone()),
        }
    }
    if finished.is_empty() {
        Verdict::Held
    } else if !update.failures.is_empty() {
        // A failed task that has not been replaced yet would fail the retry too.
        Verdict::AwaitPeers
    } else {
        Verdict::Retry(finished)
    }
}

fn progress(state: &ClusterState, service: &Service, peer: &Service, clock: &Clock) -> PeerProgress {
    let desired = DesiredSlots::new(state, peer, clock);
    if peer.stopped || peer.runs.is_some() || desired.count() == 0 {
        return PeerProgress::Idle;
    }
    let update = Update::new(state, peer, &desired, clock);
    let context = PeerContext::new(state, service, peer, &update);
    let has_all_replicas = update.replicas.len() == desired.count() as usize;
    let missing = (!has_all_replicas).then_some(PeerProgress::Updating);
    let existing = update.replicas.iter().map(|replica| context.replica_progress(&replica.serving));
    existing.chain(missing).min().unwrap_or(PeerProgress::Idle)
}

/// What holds for all replicas of a peer, from the view of the service that may wait for it.
struct PeerContext<'a> {
    peer: &'a Service,
    /// The peer's own update is on hold, or has failed after its attempts.
    is_stuck: bool,
    /// The peer is a job, or a service waits for its completion. Any other peer is up when it runs.
    runs_to_completion: bool,
    /// Without a probe, the peer gets [`START_WITHOUT_PROBE`] before it counts as usable.
    may_start_slowly: bool,
}

impl<'a> PeerContext<'a> {
    fn new(state: &ClusterState, service: &Service, peer: &'a Service, update: &Update) -> Self {
        let has_had_attempts = |failed: &Arc<Task>| history::should_stop_retrying(peer, failed, Duration::ZERO);
        let has_failed = update.phase == UpdatePhase::Failed && update.failures.values().any(has_had_attempts);
        let is_dependency = service.spec.depends_on.contains_key(&peer.id.name);
        let is_related = is_dependency || peer.spec_version >= service.spec_version;
        let is_new = is_related && peer.rollout.earlier.is_none();
        Self {
            peer,
            is_stuck: peer.rollout.is_held() || has_failed,
            runs_to_completion: is_related && (peer.spec.is_job() || state.runs_to_completion(&peer.id)),
            // The longer wait keeps an update from being given up too early. A first deployment, which has no earlier
            // version, is never given up in this way, and needs no such wait.
            may_start_slowly: service.rollout.earlier.is_some() && (is_dependency || is_new),
        }
    }

    fn replica_progress(&self, record: &TaskRecord) -> PeerProgress {
        let TaskRecord { task, condition, .. } = record;
        if matches!(condition, ReplicaCondition::Lost | ReplicaCondition::Unplaced) {
            return PeerProgress::Unusable;
        }
        let is_updated = task.spec_version == self.peer.spec_version;
        if is_updated && (condition.is_up() || *condition == ReplicaCondition::Completed) {
            return self.progress_after_start(record);
        }
        let has_failed = is_updated && (task.status.was_ready || *condition == ReplicaCondition::Abandoned);
        // The dependency that such a replica waits for is a peer too, and is judged on its own.
        let awaits_dependency = matches!(task.status.cause, Some(Cause::Dependencies { .. }));
        if self.is_stuck || awaits_dependency || has_failed { PeerProgress::Unusable } else { PeerProgress::Updating }
    }

    /// The progress of a replica that is up with the latest spec, or has completed.
    fn progress_after_start(&self, TaskRecord { task, condition, age, .. }: &TaskRecord) -> PeerProgress {
        let is_unconfirmed = condition.is_up() && !task.status.is_confirmed();
        // Both are false if the agent has not reported the task's listeners.
        let listens = task.status.listeners.as_ref().is_some_and(|listeners| listeners.any);
        let listens_nowhere = task.status.listeners.as_ref().is_some_and(|listeners| !listeners.any);
        let settling_time = if is_unconfirmed && self.may_start_slowly {
            START_WITHOUT_PROBE
        } else {
            self.peer.update_policy().monitor
        };
        if is_unconfirmed && self.runs_to_completion && !listens {
            PeerProgress::Updating
        } else if *age < settling_time {
            PeerProgress::Settling(Reverse(settling_time - *age))
        } else if is_unconfirmed && listens_nowhere {
            PeerProgress::Unusable
        } else {
            PeerProgress::Finished(age.saturating_sub(settling_time))
        }
    }
}

/// The service's direct and transitive dependencies.
pub(crate) fn transitive_dependencies<'a>(state: &'a ClusterState, service: &'a Service) -> BTreeSet<&'a ServiceName> {
    let (mut dependencies, mut unvisited) = (BTreeSet::new(), Vec::from_iter(service.stops_before()));
    while let Some(name) = unvisited.pop() {
        let id = ServiceId::new(service.id.stack.clone(), name.clone());
        if let Some(other) = state.services.get(&id).filter(|_| dependencies.insert(name)) {
            unvisited.extend(other.stops_before());
        }
    }
    dependencies
}
