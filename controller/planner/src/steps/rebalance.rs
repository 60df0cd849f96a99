//! Moves replicas to nodes that have joined, come back or been activated, until every service is spread evenly again.
//!
//! No progress is stored: an uneven service is rebalanced, whatever the reason, and an even one is left alone. Replicas
//! move in batches, with the parallelism of the update policy. Each starts on its target node first, and the old task
//! stops when the new one has proved to work ([`super::slot`]). Rebalancing has the lowest priority: it skips a service
//! that is not in its desired state, and all services while nodes are being drained or the brake is engaged.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use roster_controller_core::state::{ClusterState, Service, command::Change};
use roster_model::{
    cause::StopReason,
    id::{NodeId, ServiceId},
    node::{Availability, Node, NodeState},
    task::{Desired, Task, TaskState},
    time::Timestamp,
};

use crate::{
    builder::PlanBuilder,
    clock::Clock,
    locality::placement::{self, is_schedulable},
    policy::budget::Disruption,
    replica::fallback,
    scheduler::{Requirements, Spread, movable::reason_to_stay},
};

/// A node must be schedulable for this long before replicas move to it, so that a flapping node gets none.
const MIN_SCHEDULABLE_TIME: Duration = Duration::from_secs(30);

/// Backoff for a service after one of its replicas failed on the target node.
const RETRY_BACKOFF: Duration = Duration::from_secs(600);

/// Cluster-wide limit on concurrent moves, because the target nodes may have to pull images.
const MAX_CONCURRENT_MOVES: usize = 10;

enum RebalanceResult {
    /// This many moves were started.
    Started(usize),
    /// Waiting for a delay or for a dependency.
    Waiting,
    /// No node can take a replica that would make the service more even.
    Stuck,
}

/// Starts rebalancing moves. Returns the services that cannot be rebalanced, which need no retry until something
/// changes.
pub(crate) fn reconcile(builder: &mut PlanBuilder) -> BTreeSet<ServiceId> {
    let mut stuck = BTreeSet::new();
    let uneven = builder.uneven_services();
    if !uneven.is_empty() && builder.state.brake.is_none() && !is_draining(&builder.state) {
        let mut moves_left = MAX_CONCURRENT_MOVES.saturating_sub(moves_in_progress(builder));
        for service in &uneven {
            if moves_left == 0 || builder.is_full() {
                break;
            }
            match rebalance_service(builder, service, moves_left) {
                RebalanceResult::Started(count) => moves_left -= count,
                RebalanceResult::Waiting => {}
                RebalanceResult::Stuck => _ = stuck.insert(service.id.clone()),
            }
        }
    }
    let unfinished = uneven.iter().map(|service| &service.id).filter(|id| !stuck.contains(*id)).collect();
    finish_requests(builder, &unfinished);
    stuck
}

/// Marks users' requests for rebalancing as done, except for the `unfinished` services and those that are still
/// changing.
fn finish_requests(builder: &mut PlanBuilder, unfinished: &BTreeSet<&ServiceId>) {
    let mut finished = Vec::new();
    for service in builder.state.services.values() {
        let is_due = service.rebalance.is_some() && !unfinished.contains(&service.id);
        if !is_due {
            continue;
        }
        // The update of a service without replicas stays unfinished until it gets some, but nothing is left to move.
        let has_nothing_to_move =
            fallback::awaits_replicas(service) || reason_to_stay(&builder.state, service).is_some();
        if has_nothing_to_move || builder.is_in_desired_state(service) {
            finished.push(service.id.clone());
        }
    }
    for service in finished {
        if !builder.is_full() {
            builder.push(Change::Balanced { service });
        }
    }
}

/// Starts the service's next batch of at most `moves_left` moves.
fn rebalance_service(builder: &mut PlanBuilder, service: &Arc<Service>, moves_left: usize) -> RebalanceResult {
    if let Some(left) = time_until_next_move(&builder.state, service, &builder.clock) {
        builder.wake_in(left);
        return RebalanceResult::Waiting;
    }
    let batch_size = moves_left.min(builder.budget(service, Disruption::Move).handovers_left());
    if batch_size == 0 || builder.check_dependencies(service, service.spec_version, false).is_err() {
        return RebalanceResult::Waiting;
    }
    let before = builder.state.clone();
    let any_slot = before.slots_of(&service.id).next();
    let Some(requirements) = any_slot.and_then(|slot| Requirements::new(&before, service, slot, service.spec_version))
    else {
        return RebalanceResult::Stuck;
    };
    let mut spread = Spread::new(&before, service, |node| builder.capacity.hosts().rank(&requirements, &node.id));
    let mut moves = 0;
    while moves < batch_size
        && let Some(planned_move) = spread.next()
        && let Some((slot, target)) = spread.slot_and_target(planned_move)
    {
        let left = MIN_SCHEDULABLE_TIME.saturating_sub(builder.clock.schedulable_for(target));
        if !left.is_zero() && service.rebalance.is_none() {
            builder.wake_in(left);
            return if moves == 0 { RebalanceResult::Waiting } else { RebalanceResult::Started(moves) };
        }
        if !builder.start_beside(service, slot, &target.id) {
            break;
        }
        spread.record_move(planned_move, builder.capacity.hosts().rank(&requirements, &target.id));
        moves += 1;
    }
    if moves == 0 { RebalanceResult::Stuck } else { RebalanceResult::Started(moves) }
}

/// The nodes that are too new to receive replicas, each with the time from which it can. A node is omitted if no other
/// node has tasks.
pub fn settling(state: &ClusterState, clock: &Clock) -> BTreeMap<NodeId, Timestamp> {
    let left = |node: &Node| MIN_SCHEDULABLE_TIME.saturating_sub(clock.schedulable_for(node));
    let busy = state.nodes.keys().filter(|node| state.tasks_on(node).next().is_some());
    // Two are enough: at least one of them differs from any given node.
    let busy: Vec<&NodeId> = busy.take(2).collect();
    let has_sources = |node: &Node| busy.iter().any(|source| **source != node.id);
    let nodes =
        state.nodes.values().filter(|node| state.settings.rebalance && is_schedulable(node) && has_sources(node));
    let settling = nodes.map(|node| (node, left(node))).filter(|(_, left)| !left.is_zero());
    settling.map(|(node, left)| (node.id.clone(), clock.now.plus(left))).collect()
}

/// Time until every replica of the service has run for the monitor period and the update delay, or until the backoff
/// after a failed move expires.
fn time_until_next_move(state: &ClusterState, service: &Service, clock: &Clock) -> Option<Duration> {
    let slots = state.slots_of(&service.id);
    let tasks = slots.flat_map(|slot| [state.current_task(&service.id, slot), state.newest_task(&service.id, slot)]);
    let time_left = |task: &Arc<Task>| delay_after(service, task).saturating_sub(clock.since_transition(task));
    tasks.flatten().map(time_left).max().filter(|left| !left.is_zero())
}

/// How long no replica of the service moves after this task's last transition.
fn delay_after(service: &Service, task: &Task) -> Duration {
    let policy = service.update_policy();
    // Failures from before the user requested rebalancing do not count.
    let is_after_request = service.rebalance.is_none_or(|requested| requested < task.created);
    let may_be_failed_move = task.desired == Desired::Run && is_after_request;
    match task.status.state {
        TaskState::Running => policy.monitor.max(policy.delay),
        TaskState::Failed | TaskState::Rejected | TaskState::Complete if may_be_failed_move => RETRY_BACKOFF,
        _ => Duration::ZERO,
    }
}

/// Whether tasks are being moved off a drained node.
fn is_draining(state: &ClusterState) -> bool {
    let is_drained =
        |node: &&Arc<Node>| node.state == NodeState::Ready && node.current_availability() == Availability::Drain;
    let mut tasks = state.nodes.values().filter(is_drained).flat_map(|node| state.tasks_on(&node.id));
    tasks.any(|task| is_being_replaced(state, task))
}

/// Whether the task is stopping for a move, or its slot has a second live task.
fn is_being_replaced(state: &ClusterState, task: &Task) -> bool {
    let live = state.tasks_in(&task.service, &task.slot).filter(|task| !task.status.state.is_terminal());
    task.desired == Desired::Stop(StopReason::Moved) || live.count() > 1
}

/// Counts the replicas that are being moved.
fn moves_in_progress(builder: &PlanBuilder) -> usize {
    let state = &builder.state;
    let tasks = state.services.keys().filter(|id| !builder.is_steady(id)).flat_map(|id| state.tasks_of(id));
    tasks.filter(|task| !task.status.state.is_terminal() && is_part_of_move(state, task)).count()
}

/// Whether the task is stopping for a move, or is taking over from a task that only rebalancing would replace.
fn is_part_of_move(state: &ClusterState, task: &Task) -> bool {
    if let Desired::Stop(reason) = &task.desired {
        return *reason == StopReason::Moved;
    }
    let replaced = task.replaces.as_ref().and_then(|id| state.tasks.get(id));
    replaced.is_some_and(|replaced| could_stay(state, replaced) && replaced.spec_version == task.spec_version)
}

/// Whether the task could stay on its node, so that only rebalancing would move it.
pub(crate) fn could_stay(state: &ClusterState, task: &Task) -> bool {
    let is_latest = state.services.get(&task.service).is_some_and(|service| task.spec_version == service.spec_version);
    is_latest && is_accepted_by_its_node(state, task)
}

/// Whether the task is live, and nothing makes it leave its node.
pub(crate) fn is_accepted_by_its_node(state: &ClusterState, task: &Task) -> bool {
    let Some(service) = state.services.get(&task.service) else { return false };
    let node = task.node.as_ref().and_then(|node| state.nodes.get(node));
    let is_misplaced = || placement::misplaced(state, service).iter().any(|other| other.id == task.id);
    task.desired == Desired::Run
        && !task.status.state.is_terminal()
        && node.is_some_and(|node| is_schedulable(node))
        && !(placement::has_rules(service) && is_misplaced())
}
