//! Decides which spec version a slot's next task runs, from the slot's last task and the update's phase.
//!
//! | term | meaning |
//! |---|---|
//! | *slot* | a replica's position, such as `web.2`. It gets a new task for each restart, move or update |
//! | *latest version* | the version to which the service is being updated |
//! | *earlier version* | the version that a rollback restores |
//! | *reached* | the slot's last task has the latest spec, or was stopped in order to get it |
//! | *held* | the update waits for a user: it is paused, stops after its canaries, or has failed |
//!
//! A slot that the update has not reached keeps its version through restarts and moves, unless the latest version is
//! working wherever it has been tried. When a failed update is held, its failing slots go back to the earlier version
//! if [`fallback`] finds that safe.
//!
//! For example, `web` is updated from version 10 to 20, one replica at a time. The update has reached only `web.1` when
//! `web.3` crashes for the first time:
//!
//! | the update | next task of `web.3` |
//! |---|---|
//! | is held | 10 |
//! | is `Trying`: `web.1` has yet to show that 20 works | 10 |
//! | is `Failed`: `web.1` crashes with 20 | 10 |
//! | is `Advancing`: `web.1` works with 20 | 20, which saves a second restart |

use std::{collections::BTreeSet, sync::Arc};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    cause::StopReason,
    id::{Slot, Version, VolumeName},
    spec::{FileMount, RestartCondition, UpdateOrder},
    task::{Desired, PastRuns, Task},
};

use super::{
    fallback,
    history::Failures,
    record::{Success, TaskRecord},
    restart::{self, Restart},
    update::UpdatePhase,
};
use crate::clock::Clock;

/// The spec version for a slot's next task. `last` is the slot's last task, if it ever had one. `phase` takes time in
/// proportion to the service's size, and is called only if it matters.
pub(crate) fn next_version(
    state: &ClusterState,
    service: &Service,
    last: Option<&Arc<Task>>,
    clock: &Clock,
    phase: impl FnOnce() -> UpdatePhase,
) -> Version {
    let current = current_version(state, service, last, clock);
    let latest = service.spec_version;
    if current == latest || service.rollout.is_held() {
        return current;
    }
    // An update of all replicas at once has reached every slot.
    let is_rolling = service.update_policy().parallelism > 0 && is_long_running(service);
    if !is_rolling || !can_still_start(state, service, current) {
        return latest;
    }
    match phase() {
        UpdatePhase::Failed => current,
        UpdatePhase::Trying if last.is_none_or(|last| is_worth_keeping(state, service, last)) => current,
        UpdatePhase::Trying | UpdatePhase::Advancing | UpdatePhase::Monitoring | UpdatePhase::Complete => latest,
    }
}

/// The version that the slot has as long as the update does not advance.
fn current_version(state: &ClusterState, service: &Service, last: Option<&Arc<Task>>, clock: &Clock) -> Version {
    // A job's run always starts with the spec that is current at that time.
    if service.runs.is_some() {
        return service.spec_version;
    }
    let Some(last) = last else { return version_for_new_slot(state, service) };
    let is_reached = is_reached_by_update(state, service, last);
    if !service.is_held_as_failed() {
        return if is_reached { service.spec_version } else { last.spec_version };
    }
    let record = || TaskRecord::new(state, service, last, clock);
    let was_stopped_for_update = last.desired == Desired::Stop(StopReason::Updated);
    if was_stopped_for_update && last.spec_version != service.spec_version {
        // The update has failed in another replica since this one was stopped for it.
        fallback_version(state, service, &record()).unwrap_or(service.spec_version)
    } else if is_reached || is_abandoned_attempt(service, last) {
        version_after_failure(state, service, &record())
    } else {
        last.spec_version
    }
}

/// Whether the version of the slot's last task is a better choice than one that is only being tried. It is not if it
/// keeps failing in this slot, if the slot was scaled away, or if the service is being rolled back from it.
fn is_worth_keeping(state: &ClusterState, service: &Service, last: &Task) -> bool {
    // A task that waits out a restart delay has no node yet, and counts one more failure than the task before it. It is
    // skipped, so that the result does not change during that delay.
    let last_placed = state.tasks_in(&service.id, &last.slot).rfind(|task| task.node.is_some());
    let was_placed_with_few_failures = last_placed.is_some_and(|task| Failures::before(task) != Failures::Several);
    let was_scaled_away = matches!(last.desired, Desired::Stop(StopReason::ScaledDown | StopReason::Removed));
    was_placed_with_few_failures && !was_scaled_away && !service.rollout.goes_back()
}

/// The version that follows `last` while the update is held as failed. A replica that works keeps its version. One that
/// has failed, or has never come up, goes back to the earlier version if it can.
fn version_after_failure(state: &ClusterState, service: &Service, last: &TaskRecord) -> Version {
    let has_never_come_up = !last.task.status.has_come_up() && !last.task.past.was_stable;
    let is_failing = last.has_failed() || has_never_come_up;
    if !is_failing {
        return last.task.spec_version;
    }
    let earlier = match state.update_order(service) {
        // The earlier version has been running beside the failed one.
        UpdateOrder::StartFirst => service.rollout.needed().filter(|version| can_still_start(state, service, *version)),
        UpdateOrder::StopFirst => fallback_version(state, service, last),
    };
    earlier.unwrap_or(last.task.spec_version)
}

/// Whether the task's version is newer than the earlier one, and has never been up in its slot.
///
/// For example, version 10 works, 20 does not come up, and the user applies 30, which fails too. The earlier version is
/// still 10, and a slot that was left with 20 should go back to it like those with 30.
fn is_abandoned_attempt(service: &Service, task: &Task) -> bool {
    service.rollout.earlier.as_ref().is_some_and(|earlier| earlier.version < task.spec_version)
        && task.predecessor.as_ref().is_some_and(|predecessor| predecessor.version != task.spec_version)
}

/// The version before the update, if it can safely follow this task.
pub(super) fn fallback_version(state: &ClusterState, service: &Service, last: &TaskRecord) -> Option<Version> {
    let version = service.rollout.earlier.as_ref()?.version;
    let is_possible = is_long_running(service)
        && fallback::is_safe_after(state, service, last)
        && can_still_start(state, service, version)
        && !state.runs_to_completion(&service.id)
        && state.second_writer_after_rollback(&service.id, &BTreeSet::new()).is_none();
    is_possible.then_some(version)
}

/// Whether the slot has run the version of its last task, and would simply restart with it if there were no update.
pub(crate) fn can_keep_version(state: &ClusterState, service: &Service, last: &Task, clock: &Clock) -> bool {
    let has_run_same_version =
        |task: &Arc<Task>| task.spec_version == last.spec_version && task.status.started.is_some();
    !is_reached_by_update(state, service, last)
        && !was_shut_down(state, last)
        && is_long_running(service)
        && state.tasks_in(&service.id, &last.slot).any(has_run_same_version)
        && can_still_start(state, service, last.spec_version)
        && is_live_or_restarts(state, service, last, clock)
}

fn was_shut_down(state: &ClusterState, task: &Task) -> bool {
    match task.desired {
        // A stopped service starts with its latest spec, but that may have to wait for the upgrade of this node.
        Desired::Stop(StopReason::Requested) => !is_on_outdated_node(state, task),
        Desired::Stop(StopReason::Removed) => true,
        // A global replica gets this reason if its node is drained while it is down.
        Desired::Stop(StopReason::ScaledDown) => matches!(task.slot, Slot::Replica(_)),
        _ => false,
    }
}

fn is_on_outdated_node(state: &ClusterState, task: &Task) -> bool {
    let node = task.node.as_ref().and_then(|node| state.nodes.get(node));
    node.is_some_and(|node| node.description.has_outdated_agent())
}

fn is_live_or_restarts(state: &ClusterState, service: &Service, task: &Task, clock: &Clock) -> bool {
    if !task.status.state.is_terminal() {
        return true;
    }
    let restart = restart::decide(state, service, task, task.spec_version, clock);
    matches!(restart, Restart::Now { .. } | Restart::After { .. })
}

/// Whether the service should keep running. It must come from a Compose file and be no job. It must also have a restart
/// policy, or its update must replace a server, whose clients expect the new version to keep running too.
pub(crate) fn is_long_running(service: &Service) -> bool {
    let keeps_running = service.spec.restart.condition != RestartCondition::Never || service.rollout.replaces_server();
    service.is_applied() && !service.spec.is_job() && keeps_running
}

/// Whether the slot restarts with its old version while the next one is being prepared, for example while its image is
/// pulled. It does not if the old version is failing and has never been up for the monitor period.
pub(crate) fn runs_during_preparation(
    state: &ClusterState,
    service: &Service,
    last: &Arc<Task>,
    clock: &Clock,
) -> bool {
    let record = TaskRecord::new(state, service, last, clock);
    record.success == Success::Lasted || !record.has_failed()
}

/// Whether the pending task is the first attempt of a job's run. It then keeps its spec, even if the next run has
/// another.
pub(crate) fn is_due_run(service: &Service, pending: &Task) -> bool {
    service.awaits_run() && Failures::before(pending) == Failures::None
}

/// What the task that follows `last` with this version must know of the slot's history.
pub(crate) fn past_runs(
    state: &ClusterState,
    service: &Service,
    last: &Arc<Task>,
    version: Version,
    clock: &Clock,
) -> PastRuns {
    let keeps_history = last.spec_version == version;
    let record = TaskRecord::new(state, service, last, clock);
    let can_fall_back = fallback::is_safe_after(state, service, &record);
    let past = if keeps_history { record.past_runs(clock) } else { PastRuns::default() };
    PastRuns { can_fall_back, ..past }
}

/// Whether the version's secrets, configs, networks and volumes still exist. What only an earlier spec uses can be
/// removed while no task runs that spec, as in a stopped service.
fn can_still_start(state: &ClusterState, service: &Service, version: Version) -> bool {
    let Some(spec) = service.specs.get(&version) else { return false };
    let file_exists = |mount: &FileMount| {
        state.files.get(&mount.file).is_some_and(|file| file.contents.contains_key(&mount.revision))
    };
    let volume_exists = |name: &VolumeName| state.volumes.get(name).is_some_and(|volume| !volume.removing);
    spec.files.iter().all(file_exists)
        && spec.networks.iter().all(|connection| state.networks.contains_key(&connection.network))
        && spec.volumes().all(|name| name.is_template() || volume_exists(name))
}

/// Whether the slot, whose last task is `last`, has the latest spec or is being updated to it.
pub(crate) fn is_reached_by_update(state: &ClusterState, service: &Service, last: &Task) -> bool {
    // The same spec under another version is only a restart, which carries no risk.
    let has_same_spec = || state.task_spec(last).is_none_or(|spec| **spec == service.spec.task);
    last.spec_version == service.spec_version || last.desired == Desired::Stop(StopReason::Updated) || has_same_spec()
}

/// The spec version for a new slot. Scaling up must not spread the unconfirmed spec, so this prefers the earlier one.
fn version_for_new_slot(state: &ClusterState, service: &Service) -> Version {
    let earlier = service.rollout.earlier.as_ref().map(|earlier| earlier.version);
    let is_in_use = |version: &Version| {
        service.rollout.stops_after_canaries() || state.task_snapshot(&service.id).any_runs(*version)
    };
    earlier.filter(|version| service.specs.contains_key(version) && is_in_use(version)).unwrap_or(service.spec_version)
}
