//! Decides whether a new replica must be watched for the monitor period, from the service's earlier tasks.
//!
//! For example, `web` has run for an hour, and a user restarts it. Its next container has the same program and data, so
//! it counts as working once it listens or passes a probe. After an update, a restore or a crash, it must first last.

use std::{collections::BTreeSet, sync::Arc};

use roster_controller_core::state::{ClusterState, CopyReason, Service};
use roster_model::{collect::CollectBTree, id::Version, spec::UpdatePolicy, task::Task, time::Timestamp};

use super::{
    condition::ReplicaCondition,
    history::{self, Exit},
    record::TaskRecord,
};
use crate::clock::Clock;

/// Whether a command that has started the task must keep watching it, although it is up.
pub fn must_be_watched(state: &ClusterState, task: &Arc<Task>, clock: &Clock) -> bool {
    let Some(service) = state.services.get(&task.service) else { return false };
    let record = TaskRecord::new(state, service, task, clock);
    if shows_that_it_works(&record) && has_been_stable(state, service, clock) {
        return false;
    }
    matches!(record.condition, ReplicaCondition::Monitored { .. } | ReplicaCondition::Recovering { .. })
}

/// Whether the service's task spec has been up for the monitor period, with its present data, and since its last crash
/// and the last other spec, which may have migrated that data. False if the file asks for that period, or if a failure
/// could still roll the service back.
pub(super) fn has_been_stable(state: &ClusterState, service: &Service, clock: &Clock) -> bool {
    let monitor = service.update_policy().monitor;
    if monitor != UpdatePolicy::default().monitor || service.rollout.is_provisional() {
        return false;
    }
    // A restart stores the same spec under another version.
    let same_spec = service.specs.iter().filter(|(_, spec)| ***spec == service.spec.task);
    let versions: BTreeSet<Version> = same_spec.map(|(version, _)| *version).collect_set();
    let mut last_stable = None;
    let mut last_doubtful = None;
    for task in state.tasks_of(&service.id) {
        if !versions.contains(&task.spec_version) || history::exit(task) == Some(Exit::ByItself) {
            last_doubtful = last_doubtful.max(Some(task.created));
        } else if history::has_lasted(task, monitor, clock) {
            last_stable = last_stable.max(Some(task.created));
        }
    }
    last_stable > last_doubtful.max(last_data_change(state, service))
}

/// Whether a probe or a listening socket shows that the task has started, and it follows no failure.
pub(super) fn shows_that_it_works(record: &TaskRecord) -> bool {
    let status = &record.task.status;
    let listens = status.listeners.as_ref().is_some_and(|listeners| listeners.any);
    let is_up = matches!(record.condition, ReplicaCondition::Monitored { .. } | ReplicaCondition::Stable);
    is_up && (listens || status.is_confirmed())
}

/// When data was last replaced that the service may use. All volumes count, because a wrong guess costs only one wait.
fn last_data_change(state: &ClusterState, service: &Service) -> Option<Timestamp> {
    if !service.has_storage() {
        return None;
    }
    let replaced = state.volume_copies.values().filter(|copy| {
        matches!(copy.reason, CopyReason::Revert | CopyReason::Import | CopyReason::Abandoned | CopyReason::LeftBehind)
    });
    let restores = state.restores.values().map(|restore| restore.began);
    replaced.map(|copy| copy.since).chain(restores).max()
}
