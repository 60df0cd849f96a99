//! Moving tasks off nodes that are being drained, or that their service does not want them on ([`placement`]), in the
//! order and as many at once as their service is updated: either each is stopped once another node has room for it, and its slot is refilled there when it has ended; or another is
//! started first, and takes over when it is up.
//!
//! A task that fits nowhere else stays, and says why. What runs once stays to its end, for it would not begin anew.

use std::{collections::BTreeMap, sync::Arc};

use roster_model::{
    cause::Cause,
    id::{ServiceId, Slot},
    node::{Availability, Node, NodeState},
    spec::UpdateOrder,
    task::{Desired, StopReason, Task, TaskState},
};

use super::{
    draft::{Creation, Draft},
    hold, placement, restart, rollout,
    schedule::{Ask, Hosts, MAX_REJECTIONS},
    slot,
    wanted::Wanted,
};
use crate::state::{ClusterState, Service, command::Change};

/// A task that must stay, with its service.
pub(super) type Stuck = (Arc<Service>, Arc<Task>);

/// Those that fit nowhere else: why is said by [`explain`], once nothing more is placed.
pub(super) fn tend(draft: &mut Draft) -> Vec<Stuck> {
    let mut staying: BTreeMap<ServiceId, Vec<Arc<Task>>> = BTreeMap::new();
    for task in unwelcome(draft).filter(|task| stays(&draft.state, task)) {
        staying.entry(task.service.clone()).or_default().push(Arc::clone(task));
    }
    if staying.is_empty() {
        return Vec::new();
    }
    let mut leaving = Leaving::of(draft);
    let mut stuck = Vec::new();
    for (id, tasks) in staying {
        let Some(service) = draft.state.services.get(&id).cloned() else { continue };
        let wanted = Wanted::of(&draft.state, &service, &draft.clock);
        let movable = |task: &&Arc<Task>| matches!(task.slot, Slot::Replica(_)) && wanted.contains(&task.slot);
        let at_once = match service.update_policy().parallelism {
            0 => usize::MAX,
            most => usize::try_from(most).unwrap_or(usize::MAX),
        };
        let mut moving = in_motion(&draft.state, &service, &wanted);
        for task in tasks.iter().filter(movable) {
            if draft.full() {
                return Vec::new();
            }
            if let Some(cause) = draft.waits_for_others(&service) {
                // It would not be started elsewhere yet.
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

/// With the room that is left after all that this pass sent on its way, as the next pass will find it.
pub(super) fn explain(draft: &mut Draft, stuck: &[Stuck]) {
    if stuck.is_empty() {
        return;
    }
    let leaving = Leaving::of(draft);
    for (service, task) in stuck {
        if draft.full() {
            return;
        }
        // That it waits for its data is more important, and `volume rm --force` goes by it.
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

/// Tasks that are stopped first take no room before they have ended: it is set aside, without taking it from what this
/// pass placed for good.
struct Leaving(Hosts);

impl Leaving {
    fn of(draft: &Draft) -> Self {
        let mut leaving = Self(draft.room.hosts().clone());
        let moving = StopReason::Moved;
        for task in unwelcome(draft).filter(|task| task.desired == Desired::Stop(moving.clone())) {
            if let Some(service) = draft.state.services.get(&task.service) {
                leaving.set_aside(&draft.state, service, task);
            }
        }
        leaving
    }

    /// True when the task is on its way.
    fn send(&mut self, draft: &mut Draft, service: &Arc<Service>, task: &Arc<Task>) -> bool {
        // `start-first` is the user's choice for updates. A move never runs two writers on the same data.
        let writes = draft.state.task_spec(task).is_some_and(|spec| rollout::writes_shared_data(spec));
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
        let version = hold::next_version(&draft.state, service, Some(task));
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

    /// `None` when there is room for it after all.
    fn why_not(&self, state: &ClusterState, service: &Service, task: &Task) -> Option<Cause> {
        let ask = Ask::of(state, service, &task.slot, hold::next_version(state, service, Some(task)))?;
        let rejections = self.0.explain(&ask);
        let all = rejections.len() == self.0.len().min(MAX_REJECTIONS);
        all.then_some(Cause::NoNode { rejections })
    }

    fn set_aside(&mut self, state: &ClusterState, service: &Service, task: &Task) -> bool {
        let version = hold::next_version(state, service, Some(task));
        Ask::of(state, service, &task.slot, version).is_some_and(|ask| self.0.take(state, &ask).is_some())
    }
}

/// The tasks that are to be elsewhere.
fn unwelcome(draft: &Draft) -> impl Iterator<Item = &Arc<Task>> {
    let state = &draft.state;
    let drained = |node: &&Arc<Node>| node.current_availability() == Availability::Drain;
    let elsewhere = move |task: &&Arc<Task>| {
        let node = task.node.as_ref().and_then(|node| state.nodes.get(node));
        node.is_none_or(|node| !drained(&node))
    };
    let off_drained = state.nodes.values().filter(drained).flat_map(|node| state.tasks_on(&node.id));
    let placed =
        state.services.values().filter(move |service| placement::is_limited(service) && !draft.rests(&service.id));
    let misplaced = placed.flat_map(move |service| placement::misplaced(state, service));
    off_drained.chain(misplaced.filter(elsewhere))
}

/// Runs on a node that answers, and not in the middle of a hand-over.
fn stays(state: &ClusterState, task: &Task) -> bool {
    let node = task.node.as_ref().and_then(|node| state.nodes.get(node));
    let once = state.services.get(&task.service).is_some_and(|service| restart::runs_once(service, task));
    task.desired == Desired::Run
        && !once
        // It goes when the one it shares with does.
        && task.shares_with.is_none()
        && node.is_some_and(|node| node.state == NodeState::Ready)
        && state.tasks_in(&task.service, &task.slot).filter(|other| !other.status.state.is_terminal()).count() == 1
}

/// Another was started beside it, and ended. That one's restart policy says when the next one is.
fn has_failed_elsewhere(state: &ClusterState, task: &Task) -> bool {
    state.newest_task(&task.service, &task.slot).is_some_and(|newest| newest.id != task.id)
}

/// Slots of the service that are being moved or updated and are not up again. One whose task failed counts no more: it
/// must not keep its siblings on a node that people want empty.
fn in_motion(state: &ClusterState, service: &Service, wanted: &Wanted) -> usize {
    let moves = |task: &Task| {
        let replaced =
            matches!(task.desired, Desired::Stop(StopReason::Moved | StopReason::Updated | StopReason::Restarted));
        replaced && task.status.state != TaskState::Orphaned
    };
    let moving = |slot: &&Slot| {
        let Some(task) = state.newest_task(&service.id, slot) else { return false };
        let before = task.replaces.as_ref().and_then(|before| state.tasks.get(before));
        let beside = |before: &Arc<Task>| before.desired == Desired::Run && !before.status.state.is_terminal();
        let starts = !task.status.state.is_terminal() && !task.is_up();
        moves(task) || starts && before.is_some_and(|before| beside(before) || moves(before))
    };
    state.slots_of(&service.id).filter(|slot| wanted.contains(slot)).filter(moving).count()
}
