//! Moves tasks off nodes that are being drained or that violate their service's [`placement`] rules, with the order and
//! parallelism of the service's update policy. With stop-first, a task is stopped once another node has capacity for
//! it, and its slot is refilled there after it has exited. With start-first, a replacement starts first and takes over
//! when it is up.
//!
//! A task that fits nowhere else stays, and its cause says why. A task that runs only once stays until it exits,
//! because it would not be restarted.

use std::{collections::BTreeMap, sync::Arc};

use roster_model::{
    cause::{Cause, StopReason},
    id::{ServiceId, Slot},
    node::{Availability, Node, NodeState},
    spec::UpdateOrder,
    task::{Desired, Task, TaskState},
};

use super::{
    desired_slots::DesiredSlots,
    draft::{Creation, Draft},
    placement, replacement, restart, rollout,
    scheduler::{Hosts, MAX_REJECTIONS, Requirements},
    slot, spec_version,
};
use crate::state::{ClusterState, Service, command::Change};

/// A task that cannot be moved, with its service.
pub(super) type Stuck = (Arc<Service>, Arc<Task>);

/// Starts the moves. Returns the tasks that fit nowhere else; [`explain`] records why, after all placements.
pub(super) fn reconcile(draft: &mut Draft) -> Vec<Stuck> {
    let mut staying: BTreeMap<ServiceId, Vec<Arc<Task>>> = BTreeMap::new();
    for task in tasks_to_evict(draft).filter(|task| stays(&draft.state, task)) {
        staying.entry(task.service.clone()).or_default().push(Arc::clone(task));
    }
    if staying.is_empty() {
        return Vec::new();
    }
    let mut leaving = Leaving::of(draft);
    let mut stuck = Vec::new();
    for (id, tasks) in staying {
        let Some(service) = draft.state.services.get(&id).cloned() else { continue };
        let wanted = DesiredSlots::of(&draft.state, &service, &draft.clock);
        let movable = |task: &&Arc<Task>| matches!(task.slot, Slot::Replica(_)) && wanted.contains(&task.slot);
        let at_once = match service.update_policy().parallelism {
            0 => usize::MAX,
            most => usize::try_from(most).unwrap_or(usize::MAX),
        };
        let mut moving = slots_in_transition(&draft.state, &service, &wanted);
        for task in tasks.iter().filter(movable) {
            if draft.full() {
                return Vec::new();
            }
            if let Some(cause) = draft.waits_for_dependencies(&service) {
                // Its replacement could not start yet.
                slot::explain(draft, task, cause);
            } else if has_failed_elsewhere(&draft.state, task) {
                slot::refill(draft, &service, &task.slot);
            } else if moving < at_once {
                match leaving.send(draft, &service, task) {
                    true => moving += 1,
                    false => stuck.push((Arc::clone(&service), Arc::clone(task))),
                }
            }
        }
    }
    stuck
}

/// Records why the tasks cannot move. Uses the capacity left after this pass's moves, so that the next pass finds the
/// same causes.
pub(super) fn explain(draft: &mut Draft, stuck: &[Stuck]) {
    if stuck.is_empty() {
        return;
    }
    let leaving = Leaving::of(draft);
    for (service, task) in stuck {
        if draft.full() {
            return;
        }
        // A missing volume is the more important cause, and `volume rm --force` depends on it.
        if matches!(task.status.cause, Some(Cause::VolumeMissing { .. })) {
            continue;
        }
        if let Some(cause) =
            leaving.why_not(&draft.state, service, task).filter(|cause| task.status.cause.as_ref() != Some(cause))
        {
            draft.push(Change::Explain { task: task.id.clone(), cause });
        }
    }
}

/// Capacity set aside for moves. A stop-first task reserves nothing on its new node until it has exited, so this is a
/// separate copy that does not affect the actual placements of this pass.
struct Leaving(Hosts);

impl Leaving {
    fn of(draft: &Draft) -> Self {
        let mut leaving = Self(draft.room.hosts().clone());
        let moving = StopReason::Moved;
        for task in tasks_to_evict(draft).filter(|task| task.desired == Desired::Stop(moving.clone())) {
            if let Some(service) = draft.state.services.get(&task.service) {
                leaving.set_aside(&draft.state, service, task);
            }
        }
        leaving
    }

    /// Starts moving the task; false if that is not possible.
    fn send(&mut self, draft: &mut Draft, service: &Arc<Service>, task: &Arc<Task>) -> bool {
        // `start-first` is the user's choice for updates. A move never runs two writers on the same data.
        let writes = draft.state.task_spec(task).is_some_and(|spec| replacement::writes_shared_data(spec));
        match if writes { UpdateOrder::StopFirst } else { rollout::order(&draft.state, service, task) } {
            UpdateOrder::StopFirst => {
                let moves = self.set_aside(&draft.state, service, task);
                if moves {
                    draft.push(Change::StopTask { task: task.id.clone(), reason: StopReason::Moved });
                }
                moves
            }
            UpdateOrder::StartFirst => self.start_beside(draft, service, task),
        }
    }

    fn start_beside(&mut self, draft: &mut Draft, service: &Arc<Service>, task: &Arc<Task>) -> bool {
        if !self.set_aside(&draft.state, service, task) {
            return false;
        }
        let version = spec_version::next_version(&draft.state, service, Some(task));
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
    fn why_not(&self, state: &ClusterState, service: &Service, task: &Task) -> Option<Cause> {
        let ask = Requirements::of(state, service, &task.slot, spec_version::next_version(state, service, Some(task)))?;
        let rejections = self.0.explain(&ask);
        let all = rejections.len() == self.0.len().min(MAX_REJECTIONS);
        all.then_some(Cause::NoNode { rejections })
    }

    fn set_aside(&mut self, state: &ClusterState, service: &Service, task: &Task) -> bool {
        let version = spec_version::next_version(state, service, Some(task));
        Requirements::of(state, service, &task.slot, version).is_some_and(|ask| self.0.take(state, &ask).is_some())
    }
}

/// The tasks that must leave their node.
fn tasks_to_evict(draft: &Draft) -> impl Iterator<Item = &Arc<Task>> {
    let state = &draft.state;
    let drained = |node: &&Arc<Node>| node.current_availability() == Availability::Drain;
    let elsewhere = move |task: &&Arc<Task>| {
        let node = task.node.as_ref().and_then(|node| state.nodes.get(node));
        node.is_none_or(|node| !drained(&node))
    };
    let off_drained = state.nodes.values().filter(drained).flat_map(|node| state.tasks_on(&node.id));
    let placed =
        state.services.values().filter(move |service| placement::is_limited(service) && !draft.is_steady(&service.id));
    let misplaced = placed.flat_map(move |service| placement::misplaced(state, service));
    off_drained.chain(misplaced.filter(elsewhere))
}

/// Whether the task is a candidate for a move: it runs on a Ready node and is not in the middle of a handover.
fn stays(state: &ClusterState, task: &Task) -> bool {
    let node = task.node.as_ref().and_then(|node| state.nodes.get(node));
    let once = state.services.get(&task.service).is_some_and(|service| restart::runs_once(service, task));
    task.desired == Desired::Run
        && !once
        // A task that shares namespaces moves when its partner does.
        && task.shares_with.is_none()
        && node.is_some_and(|node| node.state == NodeState::Ready)
        && state.tasks_in(&task.service, &task.slot).filter(|other| !other.status.state.is_terminal()).count() == 1
}

/// Whether a start-first replacement of the task has terminated. The restart policy then decides when to retry.
fn has_failed_elsewhere(state: &ClusterState, task: &Task) -> bool {
    state.newest_task(&task.service, &task.slot).is_some_and(|newest| newest.id != task.id)
}

/// Counts the service's slots that are being moved or updated and are not up again yet. A slot whose task failed no
/// longer counts, so that it does not keep the other replicas on a node that is being drained.
fn slots_in_transition(state: &ClusterState, service: &Service, wanted: &DesiredSlots) -> usize {
    let moves = |task: &Task| {
        let replaced =
            matches!(task.desired, Desired::Stop(StopReason::Moved | StopReason::Updated | StopReason::Restarted));
        replaced && task.status.state != TaskState::Orphaned
    };
    let moving = |slot: &&Slot| {
        let Some(task) = state.newest_task(&service.id, slot) else { return false };
        let before = task.replaces.as_ref().and_then(|before| state.tasks.get(before));
        let beside = |before: &Arc<Task>| before.desired == Desired::Run && !before.status.state.is_terminal();
        let starts = !task.status.state.is_terminal() && !task.status.has_come_up();
        moves(task) || starts && before.is_some_and(|before| beside(before) || moves(before))
    };
    state.slots_of(&service.id).filter(|slot| wanted.contains(slot)).filter(moving).count()
}
