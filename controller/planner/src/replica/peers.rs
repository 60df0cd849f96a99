//! The other services of a stack, for whose updates a failed one is retried.
//!
//! A new version often needs the new version of its API or its migration, whether or not it has `depends_on`.

use std::{collections::BTreeSet, time::Duration};

use roster_controller_core::{
    protocol::CONVERGENCE,
    state::{ClusterState, Service},
};
use roster_model::{
    id::{ServiceId, ServiceName},
    spec::RestartCondition,
    task::TaskState,
};

use super::{
    condition::ReplicaCondition,
    desired_slots::DesiredSlots,
    record::TaskRecord,
    restart::sibling,
    update::{Update, UpdatePhase, Verdict},
};
use crate::clock::Clock;

/// How far another service is with its latest spec. The least of its replicas counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    Stuck,
    Updating,
    /// It looks like a migration, but may never exit.
    Running,
    /// It has been up or complete for this long.
    Finished(Duration),
}

/// The services that may have caused this failure, because they had not finished updating when the task started.
pub(super) fn awaited(
    state: &ClusterState,
    service: &Service,
    failed: &TaskRecord,
    clock: &Clock,
) -> BTreeSet<ServiceName> {
    let status = &failed.task.status;
    let Some(started) = status.started.filter(|_| state.controllers_support(CONVERGENCE)) else {
        return BTreeSet::new();
    };
    let since_start = failed.age + status.finished.unwrap_or(started).since(started);
    let mut names = BTreeSet::new();
    for peer in state.stack_services(&service.id).filter(|peer| peer.id != service.id && peer.is_applied()) {
        let is_same_apply = peer.spec_version >= service.spec_version;
        let is_awaited = match progress(state, peer, clock) {
            Progress::Updating => true,
            Progress::Stuck | Progress::Running => is_same_apply,
            Progress::Finished(time) if is_same_apply => time < since_start + peer.update_policy().monitor,
            Progress::Finished(time) => time < since_start,
        };
        if is_awaited
            && !service.rollout.retries.finished_peers.contains(&peer.id.name)
            && !dependencies(state, peer).contains(&service.id.name)
        {
            names.insert(peer.id.name.clone());
        }
    }
    names
}

/// The verdict on an update that is held as failed.
pub(super) fn verdict(state: &ClusterState, service: &Service, update: &Update, clock: &Clock) -> Verdict {
    let (mut finished, mut is_running) = (BTreeSet::new(), false);
    for name in service.rollout.retries.awaited_peers.iter().filter(|_| service.rollout.paused.is_none()) {
        let Some(peer) = state.services.get(&sibling(service, name)) else { continue };
        let monitor = peer.update_policy().monitor;
        match progress(state, peer, clock) {
            Progress::Stuck => {}
            Progress::Updating => return Verdict::AwaitPeers(None),
            Progress::Running => is_running = true,
            Progress::Finished(time) if time < monitor => return Verdict::AwaitPeers(Some(monitor - time)),
            Progress::Finished(_) => _ = finished.insert(name.clone()),
        }
    }
    if finished.is_empty() && !is_running {
        Verdict::Held
    } else if finished.is_empty() || !update.failures.is_empty() {
        // A failed task that has not been replaced yet would fail the retry too.
        Verdict::AwaitPeers(None)
    } else {
        Verdict::Retry(finished)
    }
}

fn progress(state: &ClusterState, peer: &Service, clock: &Clock) -> Progress {
    let wanted = DesiredSlots::of(state, peer, clock);
    if peer.stopped || peer.runs.is_some() || wanted.count() == 0 {
        return Progress::Finished(Duration::MAX);
    }
    let update = Update::new(state, peer, &wanted, clock);
    let is_stuck = peer.rollout.is_held() || update.phase == UpdatePhase::Failed;
    // What had to be stopped for its update is a worker, whatever its restart policy.
    let is_worker =
        state.tasks_of(&peer.id).any(|task| task.status.state == TaskState::Shutdown && task.status.started.is_some());
    let runs_once = peer.spec.is_job()
        || state.runs_to_completion(&peer.id)
        || peer.spec.restart.condition != RestartCondition::Always && !is_worker;
    let mut least = if update.replicas.len() < wanted.count() as usize {
        Progress::Updating
    } else {
        Progress::Finished(Duration::MAX)
    };
    for TaskRecord { task, condition, age, .. } in update.replicas.iter().map(|replica| &replica.serving) {
        let is_latest = task.spec_version == peer.spec_version;
        let serves =
            task.status.is_confirmed() || task.status.listeners.as_ref().is_some_and(|listeners| listeners.any);
        least = least.min(match condition {
            ReplicaCondition::Lost | ReplicaCondition::Unplaced => Progress::Stuck,
            _ if is_latest && condition.is_up() && runs_once && !serves => Progress::Running,
            _ if is_latest && (condition.is_up() || *condition == ReplicaCondition::Completed) => {
                Progress::Finished(*age)
            }
            _ if is_stuck || is_latest && (task.status.was_ready || *condition == ReplicaCondition::Abandoned) => {
                Progress::Stuck
            }
            _ => Progress::Updating,
        });
    }
    least
}

/// The service's direct and transitive dependencies.
pub(crate) fn dependencies<'a>(state: &'a ClusterState, service: &'a Service) -> BTreeSet<&'a ServiceName> {
    let (mut found, mut next) = (BTreeSet::new(), Vec::from_iter(service.stops_before()));
    while let Some(name) = next.pop() {
        let id = ServiceId::new(service.id.stack.clone(), name.clone());
        if let Some(other) = state.services.get(&id).filter(|_| found.insert(name)) {
            next.extend(other.stops_before());
        }
    }
    found
}
