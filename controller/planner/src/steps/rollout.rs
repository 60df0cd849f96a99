//! Rolling updates: decides which outdated tasks are replaced next, from the replicas' records, the update policy and
//! the disruption budget.
//!
//! No progress is stored. A batch is in progress while any slot with the latest spec has not proved to work. The next
//! batch starts when all have, and the delay has passed since the last of them came up.

use std::{sync::Arc, time::Duration};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    cause::StopReason,
    id::{Slot, TaskId},
    report::RolloutHold,
    spec::UpdateOrder,
    task::{Desired, Task},
};

use super::{hold, verdict};
use crate::{
    builder::{
        NewTask, PlanBuilder,
        gate::{Gate, Permit},
    },
    clock::Clock,
    policy::budget::{self, Disruption},
    replica::{
        condition::ReplicaCondition,
        depends_on,
        desired_slots::DesiredSlots,
        former_writers::passes_volume_on,
        partner,
        record::{Replica, TaskRecord},
        replacement::{can_be_replaced, forbids_overlap},
        spec_version,
        update::{Update, UpdatePhase, is_inconclusive},
        verdict::judge,
    },
    wait::Wait,
};

/// What a rollout does next. The status shows the same decision.
#[derive(Default)]
pub(crate) struct Decision {
    actions: Vec<Action>,
    pub(crate) wait: Option<Wait>,
    /// The tasks that only the budget keeps running.
    pub(crate) blocked: Vec<TaskId>,
    /// The rollout continues only after `rctl rollout resume`.
    pub(crate) hold: Option<RolloutHold>,
    /// Slots still on an outdated spec, whatever their state.
    pub(crate) outdated: usize,
}

/// How one outdated task is replaced.
enum Action {
    /// Stop-first: the task stops, and its slot is refilled after it has exited.
    Stop(Permit, StopReason),
    /// Start-first: a second task starts in this task's slot.
    StartBeside(Arc<Task>),
}

/// What the slots of a service show about its rollout.
#[derive(Default)]
struct RolloutProgress {
    /// Outdated tasks that can be replaced, in replacement order.
    candidates: Vec<TaskRecord>,
    outdated: usize,
    /// What the batch in progress waits for.
    waits: Vec<Wait>,
    /// An outdated task that cannot be replaced now. The rollout continues with the others.
    irreplaceable: Option<Arc<Task>>,
    /// How long the slot that was updated last has been up.
    shortest_uptime: Option<Duration>,
}

pub(crate) fn reconcile(builder: &mut PlanBuilder, service: &Arc<Service>, desired: &DesiredSlots) {
    let update = judge(&builder.state, service, desired, &builder.clock);
    let Decision { actions, wait, .. } = decide(builder, service, desired, &update);
    if let Some(wait) = wait
        && actions.is_empty()
        && !builder.is_full()
    {
        verdict::roll_back_if_unprepared(builder, service, &wait);
    }
    for action in actions {
        if builder.is_full() {
            return;
        }
        match action {
            Action::Stop(permit, reason) => permit.stop(builder, reason),
            Action::StartBeside(task) => builder.create(NewTask {
                service: Arc::clone(service),
                slot: task.slot.clone(),
                version: service.spec_version,
                attempt: 0,
                replaces: Some(task.id.clone()),
            }),
        }
    }
}

/// Chooses the next batch, or finds what the rollout waits for. Adds no change to the plan.
pub(crate) fn decide(
    builder: &mut PlanBuilder,
    service: &Service,
    desired: &DesiredSlots,
    update: &Update,
) -> Decision {
    // A job's running tasks keep their spec until they exit.
    if service.awaits_run() {
        return Decision::default();
    }
    let RolloutProgress { candidates, outdated, waits, irreplaceable, .. } =
        RolloutProgress::new(&builder.state, service, update, &builder.clock);
    let mut decision = Decision { outdated, ..Decision::default() };
    if outdated == 0 {
        return decision;
    }
    let quota = hold::remaining_quota(&builder.state, service, desired);
    if quota == Some(0) {
        decision.hold = reported_hold(service, update, &waits);
    } else if !candidates.is_empty() {
        // A `parallelism` of zero replaces all tasks at once, so there is no batch to wait for.
        if waits.is_empty() || service.update_policy().parallelism == 0 {
            let parallelism = budget::parallelism(service);
            let size = quota.map_or(parallelism, |quota| quota.min(parallelism));
            decision.add_batch(builder, service, update, &candidates, size);
        } else {
            waits.iter().for_each(|wait| builder.wake_after(wait));
        }
    }
    if decision.wait.is_none() {
        decision.wait = most_important_wait(builder, service, waits, irreplaceable);
    }
    decision
}

/// The hold of a rollout that may update no more slots. A canary rollout reports it only once the canaries are up.
fn reported_hold(service: &Service, update: &Update, batch_waits: &[Wait]) -> Option<RolloutHold> {
    let waits_only_for_time = batch_waits.iter().all(|wait| matches!(wait, Wait::Delay { .. } | Wait::Monitor { .. }));
    let are_canaries_up = waits_only_for_time && update.phase != UpdatePhase::Failed;
    service.hold().filter(|hold| are_canaries_up || !matches!(hold, RolloutHold::Canary { .. }))
}

/// What to report if no candidate has been refused: a dependency, the batch in progress, or a task that cannot be
/// replaced.
fn most_important_wait(
    builder: &mut PlanBuilder,
    service: &Service,
    batch_waits: Vec<Wait>,
    irreplaceable: Option<Arc<Task>>,
) -> Option<Wait> {
    if let Err(unmet) = depends_on::check(&builder.state, service, service.spec_version, &builder.clock) {
        return Some(Wait::Dependencies(unmet));
    }
    if let Some(wait) = batch_waits.into_iter().next() {
        return Some(wait);
    }
    let task = irreplaceable?;
    if task.node.is_some() { Some(Wait::UnavailableNode) } else { builder.may_change_version(service, &task).err() }
}

impl Decision {
    /// Adds the actions for the first `size` candidates. A candidate that has to wait still counts towards `size`.
    fn add_batch(
        &mut self,
        builder: &mut PlanBuilder,
        service: &Service,
        update: &Update,
        candidates: &[TaskRecord],
        mut size: usize,
    ) {
        let mut gate = Gate::new(builder, service, Disruption::Update(update));
        let (mut is_preparing, mut wait_of_skipped) = (false, None);
        for TaskRecord { task, .. } in candidates {
            let action = replacement_action(builder, &mut gate, service, task);
            // A node on which neither version can start does not keep the others from being updated.
            let is_skipped =
                matches!(action, Err(Wait::FailedPreparation { .. })) && update.broken_before.contains(&task.slot);
            match action {
                Ok(action) => self.actions.push(action),
                Err(wait) if is_skipped => {
                    wait_of_skipped = Some(wait);
                    continue;
                }
                Err(wait) => {
                    is_preparing |= matches!(wait, Wait::Preparation(_));
                    if wait.is_for_budget() {
                        self.blocked.push(task.id.clone());
                    }
                    builder.wake_after(&wait);
                    self.wait.get_or_insert(wait);
                }
            }
            size -= 1;
            if size == 0 {
                break;
            }
        }
        self.wait = self.wait.take().or(wait_of_skipped);
        // The batch waits until all its nodes are prepared. Otherwise it would consist of the fastest node's replicas.
        if is_preparing {
            self.actions.clear();
        }
    }
}

/// How the outdated task is replaced, or what its replacement waits for.
fn replacement_action(
    builder: &mut PlanBuilder,
    gate: &mut Gate<'_>,
    service: &Service,
    task: &Arc<Task>,
) -> Result<Action, Wait> {
    match order(&builder.state, service, task) {
        UpdateOrder::StopFirst => {
            let permit = gate.permit(builder, task, service.spec_version)?;
            Ok(Action::Stop(permit, stop_reason(&builder.state, service, task)))
        }
        UpdateOrder::StartFirst => {
            gate.allow_handover(builder, service.spec_version)?;
            Ok(Action::StartBeside(Arc::clone(task)))
        }
    }
}

/// The stop reason for a task of another spec version: an update, or a restart with the same spec.
pub(crate) fn stop_reason(state: &ClusterState, service: &Service, task: &Task) -> StopReason {
    let is_same_spec = state.task_spec(task).is_some_and(|spec| **spec == service.spec.task)
        && state.task_ports(task) == service.ports.as_slice();
    if is_same_spec { StopReason::Restarted } else { StopReason::Updated }
}

/// The update order for this task. Singletons, tasks with shared namespaces or a static address, and tasks whose volume
/// another service waits for are always stop-first.
pub(crate) fn order(state: &ClusterState, service: &Service, task: &Task) -> UpdateOrder {
    let must_stop_first = forbids_overlap(&service.spec.task)
        || state.task_spec(task).is_some_and(|spec| forbids_overlap(spec))
        || passes_volume_on(state, service, task);
    if must_stop_first { UpdateOrder::StopFirst } else { state.update_order(service) }
}

/// Whether the slot, whose last task is `last`, runs nothing and a held rollout has not reached it yet.
fn is_vacant_during_hold(state: &ClusterState, service: &Service, last: &Task) -> bool {
    let is_vacant = last.node.is_none() || last.status.state.is_terminal();
    is_vacant && service.rollout.is_held() && !spec_version::is_reached_by_update(state, service, last)
}

/// Whether the slot has found no node with an earlier spec, nor with the latest. The update may free capacity for it.
fn is_still_unplaced(state: &ClusterState, service: &Service, slot: &Slot) -> bool {
    let tasks = state.slot(&service.id, slot);
    let mut unplaced = tasks.iter().rev().take_while(|task| task.node.is_none());
    let was_unplaced_before = unplaced.any(|task| task.spec_version != service.spec_version);
    let has_assigned_task = tasks.iter().any(|task| task.node.is_some() && !task.status.state.is_terminal());
    was_unplaced_before
        && !has_assigned_task
        && tasks.last().is_some_and(|last| spec_version::is_reached_by_update(state, service, last))
}

/// Tasks that are down are replaced first, then those that are recovering, and last those that a rollback would keep.
fn replacement_order(service: &Service, TaskRecord { task, condition, .. }: &TaskRecord) -> (bool, bool, bool) {
    let is_recovering = matches!(condition, ReplicaCondition::Recovering { .. });
    let has_earlier_version =
        service.rollout.earlier.as_ref().is_some_and(|earlier| earlier.version == task.spec_version);
    (condition.is_up(), !is_recovering, has_earlier_version)
}

impl RolloutProgress {
    fn new(state: &ClusterState, service: &Service, update: &Update, clock: &Clock) -> Self {
        let mut progress = Self::default();
        for replica in &update.replicas {
            if update.skipped.contains(replica.slot()) || is_still_unplaced(state, service, replica.slot()) {
                continue;
            }
            if replica.current.task.spec_version == service.spec_version {
                progress.observe_updated(state, service, replica, update, clock);
            } else {
                progress.observe_outdated(state, service, replica, clock);
            }
        }
        let delay = service.update_policy().delay;
        let left = progress.shortest_uptime.map_or(Duration::ZERO, |uptime| delay.saturating_sub(uptime));
        if progress.waits.is_empty() && !left.is_zero() {
            progress.waits.push(Wait::Delay { left, until: clock.now.plus(left) });
        }
        progress.candidates.sort_by_key(|record| replacement_order(service, record));
        progress
    }

    /// Adds a replica whose current task has an earlier spec: it is a candidate, or something that the batch waits for.
    fn observe_outdated(&mut self, state: &ClusterState, service: &Service, replica: &Replica, clock: &Clock) {
        self.outdated += 1;
        let (current, newest) = (Arc::clone(&replica.current.task), &replica.newest.task);
        if newest.spec_version == service.spec_version {
            self.waits.push(Wait::FailedReplacement(current));
        } else if partner::will_never_exist(state, &current, clock) {
            // The slot is skipped, because a new task would have no partner to share namespaces with either.
        } else if is_vacant_during_hold(state, service, newest) {
            // The slot keeps its version during the hold, and must not block the others.
        } else if current.status.state.is_terminal() || current.desired != Desired::Run {
            self.waits.push(Wait::Stop(current));
        } else if replica.live_tasks > 1 {
            self.waits.push(Wait::OtherTask(current));
        } else if can_be_replaced(state, &current) {
            self.candidates.push(replica.current.clone());
        } else {
            self.irreplaceable = Some(current);
        }
    }

    /// Adds a replica whose current task has the latest spec. The batch waits until that task has proved to work.
    fn observe_updated(
        &mut self,
        state: &ClusterState,
        service: &Service,
        replica: &Replica,
        update: &Update,
        clock: &Clock,
    ) {
        let (task, has_predecessor) = (&replica.current.task, replica.live_tasks > 1);
        self.outdated += usize::from(has_predecessor);
        if is_inconclusive(state, service, task, clock) {
            return;
        }
        match update.check_proven(service, &replica.current) {
            _ if task.status.state.is_terminal() => self.waits.push(Wait::Failed(Arc::clone(task))),
            _ if task.desired == Desired::Stop(StopReason::Moved) => self.waits.push(Wait::Move(Arc::clone(task))),
            Err(wait) => self.waits.push(wait),
            Ok(()) if has_predecessor => self.waits.push(Wait::Predecessor(Arc::clone(task))),
            Ok(()) => self.shortest_uptime = self.shortest_uptime.into_iter().chain([replica.current.age]).min(),
        }
    }
}
