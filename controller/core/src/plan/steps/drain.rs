//! Moves tasks off nodes that are being drained or that violate their service's [`placement`] rules, in the order of the
//! service's update policy and within its disruption [`Budget`].
//!
//! With stop-first, a task is stopped once another node has capacity for it, and its slot is refilled there after it has
//! exited. With start-first, a replacement starts first and takes over when it is up.
//!
//! A task that fits nowhere else stays, and its cause says why. A task that runs only once stays until it exits,
//! because it would not be restarted.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use roster_model::{
    cause::{Cause, StopReason},
    id::{ServiceId, Slot},
    node::{Availability, Node, NodeState},
    service_state::Blocked,
    spec::UpdateOrder,
    task::{Desired, Task, TaskState},
};

use super::{rollout, slot};
use crate::{
    plan::{
        clock::Clock,
        draft::{Creation, Draft},
        locality::{placement, volumes},
        policy::budget::{Budget, Disruption},
        replica::{desired_slots::DesiredSlots, replacement, restart},
        scheduler::{Hosts, MAX_REJECTIONS, Requirements},
    },
    state::{ClusterState, Service, command::Change},
};

/// A task that cannot be moved, with its service.
pub(crate) type Stuck = (Arc<Service>, Arc<Task>);

/// Starts the moves. Returns the tasks that may fit nowhere else; [`explain`] records why, after all placements.
pub(crate) fn reconcile(draft: &mut Draft) -> Vec<Stuck> {
    let mut staying: BTreeMap<ServiceId, Vec<Arc<Task>>> = BTreeMap::new();
    for task in tasks_to_evict(draft).filter(|task| stays(&draft.state, task)) {
        staying.entry(task.service.clone()).or_default().push(Arc::clone(task));
    }
    if staying.is_empty() {
        return Vec::new();
    }
    let mut leaving = Leaving::of(draft);
    let mut stuck = Vec::new();
    for (id, mut tasks) in staying {
        let Some(service) = draft.state.services.get(&id).cloned() else { continue };
        let wanted = DesiredSlots::of(&draft.state, &service, &draft.clock);
        // These slots already have a start-first replacement, which waits for a node.
        let unplaced = draft.unplaced_slots(&service);
        tasks.retain(|it| {
            matches!(it.slot, Slot::Replica(_)) && wanted.contains(&it.slot) && !unplaced.contains(&it.slot)
        });
        tasks.sort_by(|a, b| a.slot.cmp(&b.slot));
        let mut budget = draft.budget(&service, Disruption::Move);
        let mut handovers = budget.handovers_left();
        for task in &tasks {
            if draft.full() {
                return Vec::new();
            }
            if let Some(cause) = draft.waits_for_dependencies(&service, service.spec_version) {
                // Its replacement could not start yet.
                slot::explain(draft, task, cause);
            } else if has_failed_elsewhere(&draft.state, &service, task) {
                slot::refill(draft, &service, &task.slot);
            } else if is_pinned(&draft.state, &service, task) {
                // While it starts, each report of its agent would replace the cause.
                stuck.extend(
                    (task.status.state == TaskState::Running).then(|| (Arc::clone(&service), Arc::clone(task))),
                );
            } else if order(&draft.state, &service, task) == UpdateOrder::StartFirst {
                if handovers > 0 && leaving.start_beside(draft, &service, task) {
                    handovers -= 1;
                } else if handovers > 0 {
                    stuck.push((Arc::clone(&service), Arc::clone(task)));
                }
            } else if let Err(wait) = budget.allows(&[&task.slot]) {
                wait.left.into_iter().for_each(|left| draft.wake_in(left));
                // If it fits nowhere either, that is what the user must know: `--force` would not help.
                stuck.extend(task.is_up().then(|| (Arc::clone(&service), Arc::clone(task))));
            } else if leaving.set_aside(draft, &service, task) {
                budget.spend(&task.slot);
                draft.push(Change::StopTask { task: task.id.clone(), reason: StopReason::Moved });
            } else {
                stuck.push((Arc::clone(&service), Arc::clone(task)));
            }
        }
    }
    stuck
}

/// The service's tasks that must leave their nodes and could, but wait for other tasks.
pub(crate) fn blocked(state: &ClusterState, service: &Service, clock: &Clock) -> Option<Blocked> {
    let mut tasks = if placement::is_limited(service) { placement::misplaced(state, service) } else { Vec::new() };
    tasks.retain(|task| !is_on_drained_node(state, task));
    if on_drained_nodes(state).next().is_some() {
        tasks.extend(
            state.tasks_of(&service.id).filter(|it| !it.status.state.is_terminal() && is_on_drained_node(state, it)),
        );
    }
    tasks.retain(|task| {
        let fits_nowhere = is_pinned(state, service, task) || matches!(task.status.cause, Some(Cause::NoNode { .. }));
        is_movable(state, task) && matches!(task.slot, Slot::Replica(_)) && !fits_nowhere
    });
    let first = tasks.iter().min_by_key(|task| &task.slot)?;
    let has_successor =
        |task: &&&Arc<Task>| state.newest_task(&service.id, &task.slot).is_some_and(|it| it.id != task.id);
    let waits_for = match tasks.iter().find(has_successor) {
        Some(task) => format!("the replacement of {} to be up", task.name()),
        None => {
            let budget = Budget::new(state, service, Disruption::Move, &BTreeSet::new(), clock);
            match budget.allows(&[&first.slot]) {
                Err(wait) => wait.what,
                Ok(()) if budget.handovers_left() == 0 => "the replacement of another replica to be up".to_owned(),
                Ok(()) => return None,
            }
        }
    };
    Some(Blocked { tasks: tasks.iter().map(|task| task.id.clone()).collect(), waits_for })
}

/// `start-first` is the user's choice for updates. A move never runs two writers on the same data.
fn order(state: &ClusterState, service: &Service, task: &Task) -> UpdateOrder {
    let writes = state.task_spec(task).is_some_and(|spec| replacement::writes_shared_data(spec));
    if writes { UpdateOrder::StopFirst } else { rollout::order(state, service, task) }
}

/// Whether the task has data that is only on its node.
fn is_pinned(state: &ClusterState, service: &Service, task: &Task) -> bool {
    let Some(spec) = state.task_spec(task) else { return false };
    volumes::pins(state, service, spec, &task.slot).iter().any(|pin| pin.nodes.iter().copied().eq(&task.node))
}

/// Records why the tasks cannot move. Uses the capacity left after this pass's moves, so that the next pass finds the
/// same causes.
pub(crate) fn explain(draft: &mut Draft, stuck: &[Stuck]) {
    if stuck.is_empty() {
        return;
    }
    let leaving = Leaving::of(draft);
    let mut fitting = None;
    for (service, task) in stuck {
        let kind = (!volumes::differ_by_slot(service)).then_some((&service.id, task.spec_version));
        if kind.is_some() && kind == fitting {
            continue;
        }
        if draft.full() {
            return;
        }
        // A missing volume is the more important cause, and `volume rm --force` depends on it.
        if matches!(task.status.cause, Some(Cause::VolumeMissing { .. })) {
            continue;
        }
        match leaving.why_not(draft, service, task) {
            Some(cause) => slot::explain(draft, task, cause),
            None => fitting = kind,
        }
    }
}

/// Capacity set aside for moves. A stop-first task reserves nothing on its new node until it has exited, so this is a
/// separate copy that does not affect the actual placements of this pass.
struct Leaving(Hosts);

impl Leaving {
    fn of(draft: &mut Draft) -> Self {
        let mut leaving = Self(draft.room.hosts().clone());
        let moving = tasks_to_evict(draft).filter(|task| task.desired == Desired::Stop(StopReason::Moved));
        for task in moving.cloned().collect::<Vec<_>>() {
            if let Some(service) = draft.state.services.get(&task.service).cloned() {
                leaving.set_aside(draft, &service, &task);
            }
        }
        leaving
    }

    fn start_beside(&mut self, draft: &mut Draft, service: &Arc<Service>, task: &Arc<Task>) -> bool {
        if !self.set_aside(draft, service, task) {
            return false;
        }
        let version = draft.next_version(service, Some(task));
        let Some(node) = draft.find_node(service, &task.slot, version) else { return false };
        let creation = Creation {
            service: Arc::clone(service),
            slot: task.slot.clone(),
            version,
            attempt: 0,
            replaces: Some(task.id.clone()),
        };
        draft.create_on(creation, node);
        true
    }

    /// Why no node can take the task; `None` if one can after all.
    fn why_not(&self, draft: &mut Draft, service: &Service, task: &Task) -> Option<Cause> {
        let version = draft.next_version(service, Some(task));
        let ask = Requirements::of(&draft.state, service, &task.slot, version)?;
        let rejections = self.0.explain(&ask);
        let all = rejections.len() == self.0.len().min(MAX_REJECTIONS);
        all.then_some(Cause::NoNode { rejections })
    }

    fn set_aside(&mut self, draft: &mut Draft, service: &Service, task: &Task) -> bool {
        let (version, state) = (draft.next_version(service, Some(task)), &draft.state);
        Requirements::of(state, service, &task.slot, version).is_some_and(|ask| self.0.take(state, &ask).is_some())
    }
}

/// The tasks that must leave their node.
fn tasks_to_evict(draft: &Draft) -> impl Iterator<Item = &Arc<Task>> {
    let state = &draft.state;
    let placed =
        state.services.values().filter(move |service| placement::is_limited(service) && !draft.is_steady(&service.id));
    let misplaced = placed.flat_map(move |service| placement::misplaced(state, service));
    on_drained_nodes(state).chain(misplaced.filter(|task| !is_on_drained_node(state, task)))
}

fn is_drained(node: &Node) -> bool {
    node.current_availability() == Availability::Drain
}

fn on_drained_nodes(state: &ClusterState) -> impl Iterator<Item = &Arc<Task>> {
    state.nodes.values().filter(|node| is_drained(node)).flat_map(|node| state.tasks_on(&node.id))
}

fn is_on_drained_node(state: &ClusterState, task: &Task) -> bool {
    task.node.as_ref().and_then(|node| state.nodes.get(node)).is_some_and(|node| is_drained(node))
}

/// Whether the task is a candidate for a move, and not in the middle of a handover.
fn stays(state: &ClusterState, task: &Task) -> bool {
    let live = state.tasks_in(&task.service, &task.slot).filter(|other| !other.status.state.is_terminal());
    is_movable(state, task) && live.count() == 1
}

fn is_movable(state: &ClusterState, task: &Task) -> bool {
    let node = task.node.as_ref().and_then(|node| state.nodes.get(node));
    let once = state.services.get(&task.service).is_some_and(|service| restart::runs_once(service, task));
    task.desired == Desired::Run
        && !once
        // A task that shares namespaces moves when its partner does.
        && task.shares_with.is_none()
        && node.is_some_and(|node| node.state == NodeState::Ready)
}

/// Whether a start-first replacement of the task has terminated. The restart policy then decides when to retry.
fn has_failed_elsewhere(state: &ClusterState, service: &Service, task: &Task) -> bool {
    let is_retried = |newest: &Task| newest.spec_version == task.spec_version || !service.is_held_as_failed();
    state.newest_task(&task.service, &task.slot).is_some_and(|newest| newest.id != task.id && is_retried(newest))
}
