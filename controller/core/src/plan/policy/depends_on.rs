//! Service dependencies (`depends_on`): the start order, and which conditions are currently unmet.
//!
//! Only unassigned tasks wait; running tasks continue whatever happens to their dependencies. Before a service first
//! starts with its latest spec, every replica of each dependency must meet the condition, except that a replica that
//! keeps failing is ignored if another one meets it. After that, one such replica is enough, and `completed` conditions
//! are not checked again: a failed task must be restarted even while other services are being changed.

use std::{collections::BTreeMap, sync::Arc};

use roster_model::{
    cause::{Cause, Never, Unmet},
    id::{ServiceId, Slot, Version},
    spec::Condition,
    task::{Desired, Task, TaskState},
};

use super::spec_version::{UpdateHealth, next_version};
use crate::{
    plan::{
        clock::Clock,
        replica::{
            desired_slots::DesiredSlots,
            replacement,
            restart::{self, Restart, sibling},
        },
    },
    state::{ClusterState, Service},
};

/// From this consecutive restart attempt on, a task has certainly been started since its last healthy run.
const STARTED_SINCE: u32 = 2;

/// Whether a service, or one of its slots, meets a dependency condition.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ConditionStatus {
    Met,
    /// Not yet, but it is starting.
    Coming,
    /// It failed or is unavailable; `Some` if that is permanent.
    Lacking(Option<Never>),
}

/// All services in dependency order, and by name within a level.
pub(crate) fn sorted(state: &ClusterState) -> Vec<Arc<Service>> {
    let mut levels: BTreeMap<&ServiceId, usize> = BTreeMap::new();
    let mut followers: BTreeMap<ServiceId, Vec<&Arc<Service>>> = BTreeMap::new();
    let mut left: BTreeMap<&ServiceId, usize> = BTreeMap::new();
    for service in state.services.values() {
        let before: Vec<ServiceId> = comes_after(service).filter(|id| state.services.contains_key(id)).collect();
        left.insert(&service.id, before.len());
        before.into_iter().for_each(|id| followers.entry(id).or_default().push(service));
    }
    let mut next: Vec<&ServiceId> = left.iter().filter(|(_, left)| **left == 0).map(|(id, _)| *id).collect();
    while let Some(id) = next.pop() {
        let level = levels.get(id).copied().unwrap_or_default() + 1;
        for follower in followers.get(id).into_iter().flatten() {
            let highest = levels.entry(&follower.id).or_default();
            *highest = level.max(*highest);
            if let Some(left) = left.get_mut(&follower.id) {
                *left -= 1;
                next.extend((*left == 0).then_some(&follower.id));
            }
        }
    }
    let mut services: Vec<Arc<Service>> = state.services.values().cloned().collect();
    services.sort_by_key(|service| levels.get(&service.id).copied().unwrap_or_default());
    services
}

/// The services that this one must follow: its `depends_on`, and those whose namespaces any of its specs shares.
fn comes_after(service: &Service) -> impl Iterator<Item = ServiceId> {
    let shared = service.specs.values().filter_map(|spec| spec.shares_with());
    service.spec.depends_on.keys().chain(shared).map(|name| sibling(service, name))
}

/// The dependencies that block tasks of the service's latest spec from being assigned to nodes.
pub(crate) fn unmet(state: &ClusterState, service: &Service, clock: &Clock) -> Vec<Unmet> {
    unmet_for(state, service, service.spec_version, clock)
}

pub(crate) fn unmet_for(state: &ClusterState, service: &Service, version: Version, clock: &Clock) -> Vec<Unmet> {
    let again = service.begun == Some(version) || version != service.spec_version && service.begun.is_some();
    let mut unmet = Vec::new();
    for (name, dependency) in &service.spec.depends_on {
        // Do not wait for a service that is being removed, is a one-off or runs on a schedule.
        let wanted = |other: &&Arc<Service>| !other.removing && other.is_applied() && other.runs.is_none();
        let Some(other) = state.services.get(&sibling(service, name)).filter(wanted) else { continue };
        let condition = dependency.condition;
        let never = match standing(state, other, condition, again, clock) {
            ConditionStatus::Met => continue,
            ConditionStatus::Coming => None,
            ConditionStatus::Lacking(_) if !dependency.required => continue,
            ConditionStatus::Lacking(never) => never,
        };
        unmet.push(Unmet { service: name.clone(), condition, never });
    }
    unmet
}

/// Whether the service waits for dependencies, and all of them are merely starting.
pub(crate) fn are_starting(state: &ClusterState, service: &Service, clock: &Clock) -> bool {
    let (unmet, again) = (unmet(state, service, clock), service.begun == Some(service.spec_version));
    let status = |it: &Unmet| {
        Some(standing(state, state.services.get(&sibling(service, &it.service))?, it.condition, again, clock))
    };
    !unmet.is_empty() && unmet.iter().all(|it| status(it) == Some(ConditionStatus::Coming))
}

fn standing(
    state: &ClusterState,
    other: &Service,
    condition: Condition,
    again: bool,
    clock: &Clock,
) -> ConditionStatus {
    if again && condition == Condition::Completed {
        return ConditionStatus::Met;
    }
    let slots = DesiredSlots::of(state, other, clock).slots();
    let (mut met, mut coming, mut lacking) = (slots.is_empty(), false, Vec::new());
    for slot in &slots {
        let standing = match condition {
            Condition::Started => started(state, other, slot, again, clock),
            Condition::Healthy => healthy(state, other, slot, again, clock),
            Condition::Completed => completed(state, other, slot, clock),
        };
        match standing {
            ConditionStatus::Met => met = true,
            ConditionStatus::Coming => coming = true,
            ConditionStatus::Lacking(never) => lacking.push(never),
        }
    }
    match condition {
        Condition::Completed if !lacking.is_empty() => ConditionStatus::Lacking(lacking.into_iter().flatten().next()),
        _ if coming && !(again && met) => ConditionStatus::Coming,
        _ if met => ConditionStatus::Met,
        // The failure is not permanent while any slot is still being retried.
        _ if lacking.iter().any(Option::is_none) => ConditionStatus::Lacking(None),
        _ => ConditionStatus::Lacking(lacking.into_iter().flatten().next()),
    }
}

fn started(state: &ClusterState, other: &Service, slot: &Slot, again: bool, clock: &Clock) -> ConditionStatus {
    let runs = |task: &Task| task.status.state == TaskState::Running;
    if let Some(standing) = serving(state, other, slot, again, runs) {
        return standing;
    }
    let last = state.tasks_in(&other.id, slot).rfind(|task| task.status.state.is_terminal());
    let ran = |task: &Arc<Task>| {
        task.spec_version == other.spec_version && matches!(task.status.state, TaskState::Complete | TaskState::Failed)
    };
    let since = || state.newest_task(&other.id, slot).is_some_and(|newest| newest.attempt >= STARTED_SINCE);
    match successor(state, other, slot, clock) {
        standing if !last.is_some_and(ran) => standing,
        // The task started, and has exited since.
        ConditionStatus::Lacking(Some(_)) => ConditionStatus::Met,
        _ if !again || since() => ConditionStatus::Met,
        standing => standing,
    }
}

fn healthy(state: &ClusterState, other: &Service, slot: &Slot, again: bool, clock: &Clock) -> ConditionStatus {
    let well = |task: &Task| task.status.is_confirmed() || again;
    if let Some(standing) = serving(state, other, slot, again, |task| task.is_up() && well(task)) {
        return standing;
    }
    // An optional dependency does not delay a start until a replica that has lost its readiness recovers.
    if state.newest_task(&other.id, slot).is_some_and(|task| task.status.was_ready) {
        return ConditionStatus::Lacking(None);
    }
    let unchecked =
        |task: &&Arc<Task>| state.is_up(task) && !state.task_spec(task).is_some_and(|spec| spec.has_own_probe());
    match state.newest_task(&other.id, slot).filter(unchecked) {
        Some(_) => ConditionStatus::Lacking(Some(Never::NoHealthcheck)),
        None => successor(state, other, slot, clock),
    }
}

fn completed(state: &ClusterState, other: &Service, slot: &Slot, clock: &Clock) -> ConditionStatus {
    let done = |task: &&Arc<Task>| {
        task.spec_version == other.spec_version
            && task.status.state == TaskState::Complete
            && task.desired == Desired::Run
    };
    match state.newest_task(&other.id, slot).filter(done) {
        Some(_) => ConditionStatus::Met,
        None => successor(state, other, slot, clock),
    }
}

/// The status of a slot that has a task meeting the condition, else `None`. Before the dependent service first starts,
/// a task that a newer spec will replace does not count.
///
/// The task's desired state is ignored, because later steps of the same plan may still stop it.
fn serving(
    state: &ClusterState,
    other: &Service,
    slot: &Slot,
    again: bool,
    serves: impl Fn(&Task) -> bool,
) -> Option<ConditionStatus> {
    let ready = |task: &Task| task.node.as_ref().is_some_and(|node| state.node_is_ready(node));
    let task = state.tasks_in(&other.id, slot).rfind(|task| ready(task) && serves(task))?;
    let stays = again || task.spec_version == other.spec_version || !replacement::can_be_replaced(state, task);
    Some(if stays { ConditionStatus::Met } else { ConditionStatus::Coming })
}

/// The status of a slot with no task meeting the condition: whether one will. The result is the same before and after
/// the next task is created.
fn successor(state: &ClusterState, other: &Service, slot: &Slot, clock: &Clock) -> ConditionStatus {
    let lost = |node| !state.node_is_ready(node);
    // The newest task may be a terminated start-first replacement, so look for a live one.
    let live = state.tasks_in(&other.id, slot).find(|task| !task.status.state.is_terminal());
    // A slot that keeps its version for now will get the latest one too.
    let next = |last| next_version(state, other, Some(last), || UpdateHealth::Working);
    let first = match (live, state.newest_task(&other.id, slot)) {
        (None, None) => true,
        (Some(live), _) => live.attempt == 0 && !live.node.as_ref().is_some_and(lost),
        (None, Some(last)) => match restart::decide(state, other, last, next(last), clock) {
            Restart::Now { attempt } | Restart::After { attempt, .. } => attempt == 0,
            Restart::Finished | Restart::GiveUp { .. } => {
                let last = last.status.cause.clone().unwrap_or(Cause::Exited { code: 0 });
                return ConditionStatus::Lacking(Some(Never::Ended { last: Box::new(last) }));
            }
        },
    };
    if first { ConditionStatus::Coming } else { ConditionStatus::Lacking(None) }
}
