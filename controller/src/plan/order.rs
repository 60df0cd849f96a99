//! Which services wait for which others (`depends_on`), and what they wait for now.
//!
//! Only a task that is still to be bound to a node waits: what runs goes on, whatever becomes of the others. Before a
//! service begins with its latest spec, every replica of the others must be as it asks; one that keeps failing does
//! not count where another one serves. From then on one that serves is enough, and what has once completed is not
//! asked for again: a task that fails must have its next one, whatever else is being changed.

use std::{collections::BTreeMap, sync::Arc};

use roster_model::{
    cause::{Cause, Never, Unmet},
    id::{ServiceId, ServiceName, Slot},
    spec::{Condition, HealthTest},
    task::{Desired, Health, Task, TaskState},
};

use super::{
    clock::Clock,
    restart::{self, Restart},
    rollout,
    wanted::Wanted,
};
use crate::state::{ClusterState, Service};

/// From this restart in a row on a task was certainly started since it last ran well.
const STARTED_SINCE: u32 = 2;

/// How a service, or one of its slots, stands to what another service waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Standing {
    Met,
    /// It is on its way.
    Coming,
    /// It failed, or cannot be had; `Some` when that is for good.
    Lacking(Option<Never>),
}

/// Every service after those that it waits for, otherwise by name.
pub(super) fn sorted(state: &ClusterState) -> Vec<Arc<Service>> {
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

/// By its latest spec, or by one that some of its tasks still run.
fn comes_after(service: &Service) -> impl Iterator<Item = ServiceId> {
    let shared = service.specs.values().filter_map(|spec| spec.shares_with());
    service.spec.depends_on.keys().chain(shared).map(|name| sibling(service, name))
}

fn sibling(service: &Service, name: &ServiceName) -> ServiceId {
    ServiceId::new(service.id.stack.clone(), name.clone())
}

/// Those that others wait for to complete: they are run to their end, and not begun again.
pub(super) fn run_to_their_end(state: &ClusterState) -> impl Iterator<Item = ServiceId> {
    let waiting = state.services.values().filter(|service| !service.removing);
    waiting.flat_map(|service| {
        let completed = service.spec.depends_on.iter().filter(|(_, it)| it.condition == Condition::Completed);
        completed.map(|(name, _)| sibling(service, name))
    })
}

/// What its tasks wait for before they are bound to nodes.
pub(super) fn unmet(state: &ClusterState, service: &Service, clock: &Clock) -> Vec<Unmet> {
    let again = service.begun == Some(service.spec_version);
    let mut unmet = Vec::new();
    for (name, dependency) in &service.spec.depends_on {
        // Nobody wants it, or it has its own times: there is nothing to wait for.
        let wanted = |other: &&Arc<Service>| !other.removing && other.one_off.is_none() && other.runs.is_none();
        let Some(other) = state.services.get(&sibling(service, name)).filter(wanted) else { continue };
        let condition = dependency.condition;
        let never = match standing(state, other, condition, again, clock) {
            Standing::Met => continue,
            Standing::Coming => None,
            Standing::Lacking(_) if !dependency.required => continue,
            Standing::Lacking(never) => never,
        };
        unmet.push(Unmet { service: name.clone(), condition, never });
    }
    unmet
}

fn standing(state: &ClusterState, other: &Service, condition: Condition, again: bool, clock: &Clock) -> Standing {
    if again && condition == Condition::Completed {
        return Standing::Met;
    }
    let slots = Wanted::of(state, other, clock).slots();
    let (mut met, mut coming, mut lacking) = (slots.is_empty(), false, Vec::new());
    for slot in &slots {
        let standing = match condition {
            Condition::Started => started(state, other, slot, again, clock),
            Condition::Healthy => healthy(state, other, slot, again, clock),
            Condition::Completed => completed(state, other, slot, clock),
        };
        match standing {
            Standing::Met => met = true,
            Standing::Coming => coming = true,
            Standing::Lacking(never) => lacking.push(never),
        }
    }
    match condition {
        Condition::Completed if !lacking.is_empty() => Standing::Lacking(lacking.into_iter().flatten().next()),
        _ if coming && !(again && met) => Standing::Coming,
        _ if met => Standing::Met,
        // As long as one is tried again there is hope.
        _ if lacking.iter().any(Option::is_none) => Standing::Lacking(None),
        _ => Standing::Lacking(lacking.into_iter().flatten().next()),
    }
}

fn started(state: &ClusterState, other: &Service, slot: &Slot, again: bool, clock: &Clock) -> Standing {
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
        // It was started, and has ended since.
        Standing::Lacking(Some(_)) => Standing::Met,
        _ if !again || since() => Standing::Met,
        standing => standing,
    }
}

fn healthy(state: &ClusterState, other: &Service, slot: &Slot, again: bool, clock: &Clock) -> Standing {
    let well = |task: &Task| task.status.health == Health::Healthy || again;
    if let Some(standing) = serving(state, other, slot, again, |task| task.is_up() && well(task)) {
        return standing;
    }
    let unchecked = |task: &&Arc<Task>| state.is_up(task) && !has_own_test(state, task);
    match state.newest_task(&other.id, slot).filter(unchecked) {
        Some(_) => Standing::Lacking(Some(Never::NoHealthcheck)),
        None => successor(state, other, slot, clock),
    }
}

/// Else it may be its image's, or there is none.
fn has_own_test(state: &ClusterState, task: &Task) -> bool {
    let check = state.task_spec(task).and_then(|spec| spec.healthcheck.as_ref());
    check.is_some_and(|check| matches!(check.test, HealthTest::Command(_) | HealthTest::Shell(_)))
}

fn completed(state: &ClusterState, other: &Service, slot: &Slot, clock: &Clock) -> Standing {
    let done = |task: &&Arc<Task>| {
        task.spec_version == other.spec_version
            && task.status.state == TaskState::Complete
            && task.desired == Desired::Run
    };
    match state.newest_task(&other.id, slot).filter(done) {
        Some(_) => Standing::Met,
        None => successor(state, other, slot, clock),
    }
}

/// Of a slot that has a task that does what is asked. One that is to be replaced by a newer spec does not count before
/// a service begins.
///
/// Whether it is told to stop is no matter: later parts of the same plan may tell it so.
fn serving(
    state: &ClusterState,
    other: &Service,
    slot: &Slot,
    again: bool,
    serves: impl Fn(&Task) -> bool,
) -> Option<Standing> {
    let ready = |task: &Task| task.node.as_ref().is_some_and(|node| state.node_is_ready(node));
    let task = state.tasks_in(&other.id, slot).rfind(|task| ready(task) && serves(task))?;
    let stays = again || task.spec_version == other.spec_version || !rollout::can_be_replaced(state, task);
    Some(if stays { Standing::Met } else { Standing::Coming })
}

/// Of a slot none of whose tasks does what is asked: whether one will. The same before the next task is made and after.
fn successor(state: &ClusterState, other: &Service, slot: &Slot, clock: &Clock) -> Standing {
    let lost = |node| !state.node_is_ready(node);
    // Another may have been started beside it.
    let live = state.tasks_in(&other.id, slot).find(|task| !task.status.state.is_terminal());
    let first = match (live, state.newest_task(&other.id, slot)) {
        (None, None) => true,
        (Some(live), _) => live.attempt == 0 && !live.node.as_ref().is_some_and(lost),
        (None, Some(last)) => match restart::decide(state, other, last, clock) {
            Restart::Now { attempt } | Restart::After { attempt, .. } => attempt == 0,
            Restart::Finished | Restart::GiveUp { .. } => {
                let last = last.status.cause.clone().unwrap_or(Cause::Exited { code: 0 });
                return Standing::Lacking(Some(Never::Ended { last: Box::new(last) }));
            }
        },
    };
    if first { Standing::Coming } else { Standing::Lacking(None) }
}
