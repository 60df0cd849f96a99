//! Which version of its spec a slot's next task runs during an update.
//!
//! A slot that the update has not reached keeps its version through restarts and moves, unless the new version is
//! working wherever it has been tried.

use std::time::Duration;

use roster_model::{
    cause::StopReason,
    id::Version,
    spec::{FileMount, RestartCondition, UpdateOrder},
    task::{Desired, Task, TaskState},
};

use crate::{
    plan::{
        clock::Clock,
        replica::{desired_slots::DesiredSlots, partner, restart, stability},
    },
    state::{ClusterState, Service},
};

/// After this many consecutive restarts, a slot's version is no better than an unproven one.
const BROKEN_AFTER: u32 = 2;

/// How the latest spec is doing in the slots that have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UpdateHealth {
    Working,
    Unproven,
    /// More slots fail than the update policy tolerates.
    Failed,
}

/// Also returns how soon the result may improve without any event.
pub(crate) fn update_health(
    state: &ClusterState,
    service: &Service,
    clock: &Clock,
) -> (UpdateHealth, Option<Duration>) {
    let wanted = DesiredSlots::of(state, service, clock);
    let (mut failing, mut health, mut soonest) = (0, UpdateHealth::Working, None);
    for slot in wanted.slots() {
        let Some(task) = state.newest_task(&service.id, &slot) else { continue };
        let has_it = task.spec_version == service.spec_version || task.desired == Desired::Stop(StopReason::Updated);
        if !has_it || proves_nothing(state, service, task, clock) {
            continue;
        }
        let proof = stability::proven(state, service, task, clock);
        soonest = soonest.into_iter().chain(proof.err().flatten()).min();
        if proof.is_err() && stability::failure(state, service, &slot, clock).is_some() {
            failing += 1;
        } else if proof.is_err() || task.spec_version != service.spec_version {
            health = UpdateHealth::Unproven;
        }
    }
    (if service.update_policy().tolerates(failing, wanted.count()) { health } else { UpdateHealth::Failed }, soonest)
}

/// Whether the task's spec is not to blame that it does not run: it has completed, is a new slot's and fits on no node,
/// or has no partner to share namespaces with.
pub(crate) fn proves_nothing(state: &ClusterState, service: &Service, task: &Task, clock: &Clock) -> bool {
    if task.status.state.is_terminal() {
        return task.status.state == TaskState::Complete && restart::finished(state, service, TaskState::Complete);
    }
    task.node.is_none() && task.replaces.is_none() || partner::is_surplus(state, task, clock)
}

/// The spec version for a slot's next task. `last` is the slot's last task, if it ever had one. `health` takes time in
/// proportion to the service's size, and is called only if it matters.
pub(crate) fn next_version(
    state: &ClusterState,
    service: &Service,
    last: Option<&Task>,
    health: impl FnOnce() -> UpdateHealth,
) -> Version {
    let starts_first = service.update_policy().order == UpdateOrder::StartFirst;
    let kept = match last {
        // A job's run always starts with the spec that is current at that time.
        _ if service.runs.is_some() => service.spec_version,
        None => of_new_slot(state, service),
        Some(last) if service.is_held_as_failed() && starts_first && is_failing_update(service, last) => {
            service.rollout.needed().filter(|it| can_still_start(state, service, *it)).unwrap_or(service.spec_version)
        }
        Some(last) if is_begun(state, service, last) => service.spec_version,
        Some(last) => last.spec_version,
    };
    if kept == service.spec_version || service.rollout.is_held() {
        return kept;
    }
    // An update of all replicas at once has reached every slot.
    let is_rolling = service.update_policy().parallelism > 0
        && service.is_applied()
        && !service.spec.job
        && service.spec.restart.condition != RestartCondition::Never;
    let was_working = |last: &Task| {
        let was_unwanted = [StopReason::ScaledDown, StopReason::Removed].map(Desired::Stop);
        // The last task with a node decides, so that the result is the same during the backoff that follows it.
        let placed = state.tasks_in(&service.id, &last.slot).rfind(|task| task.node.is_some());
        placed.is_some_and(|task| task.attempt < BROKEN_AFTER)
            && !was_unwanted.contains(&last.desired)
            && !service.rollout.goes_back()
    };
    let keeps = is_rolling
        && can_still_start(state, service, kept)
        && match health() {
            UpdateHealth::Working => false,
            UpdateHealth::Unproven => last.is_none_or(was_working),
            UpdateHealth::Failed => true,
        };
    if keeps { kept } else { service.spec_version }
}

/// Whether the task has the latest spec, and has failed or follows a failure.
pub(crate) fn is_failing_update(service: &Service, task: &Task) -> bool {
    task.spec_version == service.spec_version && (task.attempt > 0 || stability::has_crashed(task))
}

/// What only an earlier spec uses can be removed while no task runs that spec, as in a stopped service.
fn can_still_start(state: &ClusterState, service: &Service, version: Version) -> bool {
    let exists =
        |it: &FileMount| state.files.get(&it.file).is_some_and(|file| file.contents.contains_key(&it.revision));
    service.specs.get(&version).is_some_and(|spec| {
        spec.files.iter().all(exists)
            && spec.networks.iter().all(|it| state.networks.contains_key(&it.network))
            && spec.volumes().all(|name| name.is_template() || state.volumes.get(name).is_some_and(|it| !it.removing))
    })
}

/// Whether the slot, whose last task is `last`, has the latest spec or is being updated to it.
pub(crate) fn is_begun(state: &ClusterState, service: &Service, last: &Task) -> bool {
    // The same spec under another version is only a restart, which carries no risk.
    let same = || state.task_spec(last).is_none_or(|spec| **spec == service.spec.task);
    last.spec_version == service.spec_version || last.desired == Desired::Stop(StopReason::Updated) || same()
}

/// The spec version for a new slot. Scaling up must not spread the unconfirmed spec, so this prefers the earlier one.
fn of_new_slot(state: &ClusterState, service: &Service) -> Version {
    let earlier = service.rollout.earlier.as_ref().map(|earlier| earlier.version);
    let runs = |version: &Version| service.rollout.canary || state.tasks_now(&service.id).any_runs(*version);
    earlier.filter(|version| service.specs.contains_key(version) && runs(version)).unwrap_or(service.spec_version)
}
