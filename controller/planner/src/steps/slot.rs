//! Compares one service's desired slots with its tasks: stops surplus tasks, refills empty slots, assigns pending
//! tasks, replaces tasks on lost nodes, and ends start-first handovers.
//!
//! | term | meaning |
//! |---|---|
//! | *slot* | a replica's position, such as `web.2`. It is *surplus* if it has tasks, but is no longer desired |
//! | *live* task | one that has not terminated. It is either meant to run, or has been told to stop |
//! | *pending* task | a live task that has no node yet |
//! | *handover* | a slot has two tasks that are meant to run, and the older stops once the newer works |
//! | *orphan* a task | record it as terminated without a report from its node, because that node is lost |
//!
//! For example, a stop-first update has told the task of `web.2` to stop. While that task is live, the slot gets no
//! other. After its exit, [`refill`] creates the next task. If no node can take that, it stays pending, and later
//! passes try again.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use roster_controller_core::state::{Service, command::Change};
use roster_model::{
    cause::{Cause, StopReason},
    id::{NodeId, ServiceId, Slot, TaskId, Version},
    node::NodeState,
    spec::Reservations,
    task::{Desired, Task, TaskState},
};

use super::{cron, hold, rebalance, removal, rollout, succession, verdict};
use crate::{
    builder::{NewTask, PlanBuilder},
    locality::volumes::{self, Data},
    replica::{
        brake,
        desired_slots::DesiredSlots,
        lost::{Reachability, reachability},
        partner, replacement,
        restart::{self, Restart},
        spec_version,
        update::{Handover, check_handover},
    },
};

/// How often a slot is reconciled in one pass at most. Stopping an unassigned task terminates it at once, and the
/// follow-up belongs in the same plan, as does the follow-up to a cancelled handover. The longest chain needs two
/// repeats.
const MAX_SLOT_ROUNDS: usize = 3;

/// How far a reported backoff deadline may be off before it is corrected.
const DEADLINE_TOLERANCE: Duration = Duration::from_secs(1);

/// Whether a slot needs another round in this pass, because a change has a follow-up.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Round {
    Done,
    Repeat,
}

pub(crate) fn reconcile_service(builder: &mut PlanBuilder, service: &Arc<Service>) {
    if removal::check(builder, service).is_err() {
        return stop_unassigned(builder, service);
    }
    if builder.state.is_stopped(service) && !service.removing {
        return orphan_lost_tasks(builder, service);
    }
    if let Err(wait) = succession::check_prepared(builder, service) {
        return verdict::roll_back_if_unprepared(builder, service, &wait);
    }
    let service = &verdict::reconcile(builder, service);
    let service = &cron::reconcile(builder, service);
    let desired = DesiredSlots::new(&builder.state, service, &builder.clock);
    // If the service has exactly its desired slots and no outdated task, only those that may need a change are visited.
    if !service.rollout.is_held()
        && let Some(slots) = builder.unsteady_slots(service, &desired)
    {
        // No task was outdated, but a slot may have restarted with an earlier spec, which `rollout` must then see.
        if reconcile_slots(builder, service, &slots).is_continue() && has_outdated_task(builder, service) {
            rollout::reconcile(builder, service, &desired);
        }
        return;
    }
    let surplus: Vec<Slot> =
        builder.state.slots_of(&service.id).filter(|slot| !desired.contains(slot)).cloned().collect();
    for slot in surplus.iter().rev() {
        if builder.is_full() {
            return;
        }
        stop_surplus(builder, service, slot);
    }
    hold::reconcile(builder, service, &desired);
    if reconcile_slots(builder, service, &desired.slots()).is_continue() {
        rollout::reconcile(builder, service, &desired);
    }
}

fn has_outdated_task(builder: &PlanBuilder, service: &Service) -> bool {
    service.specs.len() > 1 && !builder.state.task_snapshot(&service.id).all_run(service.spec_version)
}

/// Reconciles the slots in order. Breaks if the plan becomes full first.
fn reconcile_slots(builder: &mut PlanBuilder, service: &Arc<Service>, slots: &[Slot]) -> ControlFlow<()> {
    let mut slots: Vec<&Slot> = slots.iter().collect();
    let has_reservations = service.task_spec().resources.reservations != Reservations::default();
    if has_reservations || service.spec.placement.max_replicas_per_node > 0 {
        // The capacity that a replica has freed is for its replacement, not for a replica that has lost its node.
        slots
            .sort_by_cached_key(|slot| !replacement::has_exited_for_replacement(builder.state.slot(&service.id, slot)));
    }
    for slot in slots {
        if builder.keep_waiting(service, slot) {
            continue;
        }
        for _ in 0..MAX_SLOT_ROUNDS {
            if builder.is_full() {
                return ControlFlow::Break(());
            }
            if reconcile_slot(builder, service, slot) == Round::Done {
                break;
            }
        }
    }
    ControlFlow::Continue(())
}

/// For a stopped service. The command has stopped its tasks, but those on a lost node will never report their exit.
fn orphan_lost_tasks(builder: &mut PlanBuilder, service: &Service) {
    let stopping = builder.state.tasks_of(&service.id).filter(|task| !task.status.state.is_terminal());
    for task in stopping.map(|task| task.id.clone()).collect::<Vec<_>>() {
        if !builder.is_full() {
            orphan_if_lost(builder, &task);
        }
    }
}

/// A task without a node has no clients, and need not wait for the dependents of a service that is being removed.
fn stop_unassigned(builder: &mut PlanBuilder, service: &Service) {
    let is_unassigned = |task: &&Arc<Task>| task.node.is_none() && !task.status.state.is_terminal();
    for task in builder.state.tasks_of(&service.id).filter(is_unassigned).cloned().collect::<Vec<_>>() {
        if !builder.is_full() {
            stop(builder, &task, StopReason::Removed);
        }
    }
}

fn stop_surplus(builder: &mut PlanBuilder, service: &Service, slot: &Slot) {
    let reason = match slot {
        _ if service.removing => StopReason::Removed,
        Slot::Node(node) if builder.state.nodes.get(node).is_some_and(|node| node.state == NodeState::Ready) => {
            StopReason::Moved
        }
        _ => StopReason::ScaledDown,
    };
    for task in live_tasks(builder, service, slot) {
        if !succession::keeps_running(&builder.state, service, &task) {
            stop(builder, &task, reason.clone());
        }
    }
}

fn reconcile_slot(builder: &mut PlanBuilder, service: &Arc<Service>, slot: &Slot) -> Round {
    let tasks = live_tasks(builder, service, slot);
    let (running, stopping): (Vec<_>, Vec<_>) = tasks.iter().partition(|task| task.desired == Desired::Run);
    let mut has_orphaned = false;
    for task in &stopping {
        has_orphaned |= orphan_if_lost(builder, &task.id);
    }
    if has_orphaned {
        return Round::Repeat;
    }
    match running.as_slice() {
        [] if stopping.is_empty() => refill(builder, service, slot),
        // The next task starts only after the last one has exited.
        [] => {}
        [task] if task.node.is_none() => return reconcile_pending(builder, service, task),
        [task] => reconcile_assigned(builder, service, task),
        [older @ .., newest] => return reconcile_handover(builder, service, older, newest),
    }
    Round::Done
}

/// Reconciles a slot's only task that is meant to run, if that has a node.
fn reconcile_assigned(builder: &mut PlanBuilder, service: &Arc<Service>, task: &Arc<Task>) {
    match reachability(&builder.state, &builder.clock, task) {
        Reachability::Lost(node) => return handle_lost_node(builder, service, task, node),
        Reachability::Held(cause) => return set_cause(builder, task, cause),
        Reachability::Reachable => {}
    }
    if partner::is_severed(&builder.state, task) {
        stop(builder, task, StopReason::Severed);
    } else if task.spec_version != service.spec_version && has_failed_handover(builder, service, task) {
        refill(builder, service, &task.slot);
    } else if must_fall_back(builder, service, task) {
        stop(builder, task, StopReason::Restarted);
    }
}

/// Whether the task belongs to a failed update and never came up, so that the earlier version takes its place.
fn must_fall_back(builder: &mut PlanBuilder, service: &Service, task: &Arc<Task>) -> bool {
    service.is_held_as_failed()
        && !task.status.has_come_up()
        && builder.next_version(service, Some(task)) < task.spec_version
}

/// Whether a start-first replacement with the latest spec was started for this task, has terminated, and is retried.
fn has_failed_handover(builder: &PlanBuilder, service: &Service, task: &Task) -> bool {
    let newest = builder.state.newest_task(&service.id, &task.slot);
    !service.is_held_as_failed()
        && newest.is_some_and(|newest| newest.id != task.id && newest.spec_version == service.spec_version)
}

/// Reconciles a start-first update or move, in which `newest` runs beside the slot's older task.
fn reconcile_handover(
    builder: &mut PlanBuilder,
    service: &Arc<Service>,
    older: &[&Arc<Task>],
    newest: &Arc<Task>,
) -> Round {
    // A handover is optional if the older task could stay: it is a rebalancing move, or its update was withdrawn.
    let is_optional = older.iter().any(|older| rebalance::could_stay(&builder.state, older));
    let is_withdrawn = is_optional && newest.spec_version != service.spec_version;
    if is_withdrawn || newest.spec_version != builder.next_version(service, Some(newest)) {
        end_outdated_handover(builder, service, older, newest);
        return Round::Repeat;
    }
    if newest.node.is_none() && !is_optional {
        // A move of an earlier version is no longer needed, and its new task could be placed on the same node.
        let need_not_move = |older: &&Arc<Task>| {
            older.spec_version == newest.spec_version && rebalance::is_accepted_by_its_node(&builder.state, older)
        };
        if older.iter().any(need_not_move) {
            stop(builder, newest, StopReason::Moved);
            return Round::Repeat;
        }
        let round = reconcile_pending(builder, service, newest);
        // Once the task has a node, its own failures decide whether its version is worth keeping.
        let is_assigned = builder.state.tasks.get(&newest.id).is_some_and(|task| task.node.is_some());
        return if is_assigned { Round::Repeat } else { round };
    }
    match reachability(&builder.state, &builder.clock, newest) {
        // An optional move is cancelled if the new task could not stay on its node either.
        Reachability::Reachable if is_optional && !rebalance::could_stay(&builder.state, newest) => {
            stop(builder, newest, StopReason::Moved);
            return Round::Repeat;
        }
        Reachability::Lost(node) if is_optional => {
            builder.push(Change::OrphanTask { task: newest.id.clone(), cause: Cause::NodeLost { node } });
            return Round::Repeat;
        }
        Reachability::Lost(node) => handle_lost_node(builder, service, newest, node),
        Reachability::Held(cause) => set_cause(builder, newest, cause),
        Reachability::Reachable => finish_handover_if_proven(builder, service, older, newest, is_optional),
    }
    Round::Done
}

/// Leaves the slot with one task, because the replacement has a version that the slot should no longer get.
fn end_outdated_handover(builder: &mut PlanBuilder, service: &Service, older: &[&Arc<Task>], newest: &Arc<Task>) {
    // If only the replacement serves, it stays until the update reaches it within the disruption budget.
    let keeps_newest = builder.state.is_up(newest) && !older.iter().any(|task| builder.state.is_up(task));
    for task in if keeps_newest { older } else { std::slice::from_ref(&newest) } {
        stop(builder, task, rollout::stop_reason(&builder.state, service, task));
    }
}

/// Stops the older tasks once `newest` has proved to work.
fn finish_handover_if_proven(
    builder: &mut PlanBuilder,
    service: &Service,
    older: &[&Arc<Task>],
    newest: &Arc<Task>,
    is_optional: bool,
) {
    let handover = match older.iter().find(|older| older.spec_version == newest.spec_version) {
        None => Handover::Update,
        Some(_) if is_optional => Handover::Rebalancing,
        Some(moved) => Handover::Eviction(moved),
    };
    let update = builder.update(service);
    match check_handover(&builder.state, service, &update, newest, handover, &builder.clock) {
        Ok(()) => {}
        Err(Some(left)) => return builder.wake_in(left),
        Err(None) => return,
    }
    for task in older {
        let reason = match task.spec_version == newest.spec_version {
            true => StopReason::Moved,
            false => rollout::stop_reason(&builder.state, service, task),
        };
        stop(builder, task, reason);
    }
}

/// Reconciles a task that has no node yet: stops it if it is outdated, and otherwise places it after its backoff.
fn reconcile_pending(builder: &mut PlanBuilder, service: &Arc<Service>, task: &Arc<Task>) -> Round {
    if task.spec_version != builder.next_version(service, Some(task)) && !spec_version::is_due_run(service, task) {
        stop(builder, task, rollout::stop_reason(&builder.state, service, task));
        return Round::Repeat;
    }
    match restart::backoff_left(service, task, &builder.clock) {
        Duration::ZERO => builder.place(service, task),
        left => {
            builder.wake_in(left);
            correct_backoff(builder, task, left);
        }
    }
    Round::Done
}

/// Corrects the backoff deadline shown to the user. It came from the leader's clock at the time, which may have been
/// adjusted since or may differ from the current leader's.
fn correct_backoff(builder: &mut PlanBuilder, task: &Task, left: Duration) {
    let Some(Cause::Backoff { until, failures, last }) = &task.status.cause else { return };
    let corrected = builder.clock.now.plus(left);
    if corrected.since(*until).max(until.since(corrected)) > DEADLINE_TOLERANCE {
        let cause = Cause::Backoff { until: corrected, failures: *failures, last: last.clone() };
        builder.push(Change::Explain { task: task.id.clone(), cause });
    }
}

/// Creates the next task, as the restart policy allows, for a slot with no live task or whose start-first replacement
/// terminated before taking over.
pub(crate) fn refill(builder: &mut PlanBuilder, service: &Arc<Service>, slot: &Slot) {
    if service.awaits_run() || builder.state.is_stopped(service) {
        return;
    }
    let last = builder.state.newest_task(&service.id, slot).cloned();
    let version = builder.next_version(service, last.as_ref());
    let new_task = |attempt| NewTask {
        service: Arc::clone(service),
        slot: slot.clone(),
        version,
        attempt,
        replaces: last.as_ref().map(|task| task.id.clone()),
    };
    let Some(last) = &last else { return builder.create(new_task(0)) };
    match restart::decide(&builder.state, service, last, version, &builder.clock) {
        Restart::Now { attempt } => builder.create(new_task(attempt)),
        Restart::After { left, attempt, cause } => {
            let until = builder.clock.now.plus(left);
            builder.create_pending(new_task(attempt), Some(until), Some(cause));
            builder.wake_in(left);
        }
        Restart::Finished => {}
        Restart::GiveUp { cause } => builder.push(Change::GiveUp { task: last.id.clone(), cause }),
    }
}

/// Replaces a task on an unreachable node, but only if another node can take the slot: a task that may still be running
/// is better than none.
///
/// A task that runs only once is not replaced: it is orphaned with its node.
fn handle_lost_node(builder: &mut PlanBuilder, service: &Arc<Service>, task: &Arc<Task>, node: NodeId) {
    // A plain container is not orphaned, because it may well be running, and cannot start elsewhere.
    if restart::runs_once(service, task) && service.container.is_none() {
        builder.push(Change::OrphanTask { task: task.id.clone(), cause: Cause::NodeLost { node } });
        return;
    }
    let version = builder.next_version(service, Some(task));
    if replace_lost(builder, service, task, version) {
        return;
    }
    if let Err(cause) = builder.check_start_order(service, &task.slot, version) {
        set_cause(builder, task, cause);
        return;
    }
    let since = builder.state.nodes.get(&node).map_or(builder.clock.now, |node| node.since);
    let (volume, directory) = match volumes::pinning_data(&builder.state, service, &task.slot, &node) {
        Some(Data::Volume(name)) => (Some(name.clone()), None),
        Some(Data::Directory(source)) => (None, Some(source.to_owned())),
        None => (None, None),
    };
    set_cause(builder, task, Cause::NodeDown { node, since, volume, directory });
}

/// Orphans the task and creates its replacement; false if no node can take that.
fn replace_lost(builder: &mut PlanBuilder, service: &Arc<Service>, task: &Task, version: Version) -> bool {
    let Some(node) = task.node.clone() else { return false };
    let Some(new_node) = builder.find_node(service, &task.slot, version, Some(task)) else { return false };
    let new_task = NewTask {
        service: Arc::clone(service),
        slot: task.slot.clone(),
        version,
        attempt: restart::attempt_after_loss(task, version),
        replaces: Some(task.id.clone()),
    };
    builder.push(Change::OrphanTask { task: task.id.clone(), cause: Cause::NodeLost { node } });
    builder.create_on(new_task, new_node);
    true
}

/// Replaces the task of [`brake::exempt_task`], if any. Runs after the service's slots were refilled, because a restart
/// may have made the service available again.
pub(crate) fn replace_exempt_task(builder: &mut PlanBuilder, id: &ServiceId) {
    let Some(service) = builder.state.services.get(id).cloned() else { return };
    let Some(task) = brake::exempt_task(&builder.state, &builder.clock, &service).cloned() else { return };
    if builder.unplaced_slots(&service).is_empty() && !builder.is_full() {
        let version = builder.next_version(&service, Some(&task));
        replace_lost(builder, &service, &task, version);
    }
}

/// Records why the task does not run or move, unless it has that cause already.
pub(crate) fn set_cause(builder: &mut PlanBuilder, task: &Task, cause: Cause) {
    if task.status.cause.as_ref() != Some(&cause) {
        builder.push(Change::Explain { task: task.id.clone(), cause });
    }
}

/// Sets the task's desired state to stopped. If its node is lost, orphans it at once.
fn stop(builder: &mut PlanBuilder, task: &Task, reason: StopReason) {
    if task.desired == Desired::Run {
        builder.push(Change::StopTask { task: task.id.clone(), reason });
    }
    orphan_if_lost(builder, &task.id);
}

/// Orphans a stopping task on a lost node, which will never report the exit. Returns true if it did.
fn orphan_if_lost(builder: &mut PlanBuilder, id: &TaskId) -> bool {
    let Some(task) = builder.state.tasks.get(id).cloned() else { return false };
    if task.status.state.is_terminal() || task.desired == Desired::Run {
        return false;
    }
    match reachability(&builder.state, &builder.clock, &task) {
        Reachability::Reachable => false,
        Reachability::Held(cause) => {
            set_cause(builder, &task, cause);
            false
        }
        Reachability::Lost(node) => {
            builder.push(Change::OrphanTask { task: id.clone(), cause: Cause::NodeLost { node } });
            true
        }
    }
}

fn live_tasks(builder: &PlanBuilder, service: &Service, slot: &Slot) -> Vec<Arc<Task>> {
    let is_live = |task: &&Arc<Task>| task.status.state < TaskState::Complete;
    builder.state.tasks_in(&service.id, slot).filter(is_live).cloned().collect()
}
