//! Rolling updates: replaces the tasks of an outdated spec, batch by batch.
//!
//! No progress is stored. A batch is in progress while any slot with the latest spec has not proved to work. The next
//! batch starts when all have, and the delay has passed since the last of them came up.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use roster_model::{
    cause::{StopReason, Unmet},
    id::Slot,
    report::RolloutHold,
    spec::{FailureAction, UpdateOrder},
    task::{Desired, Task, TaskState},
};

use super::{
    clock::Clock,
    depends_on,
    desired_slots::DesiredSlots,
    draft::{Creation, Draft},
    hold, partner,
    replacement::{can_be_replaced, is_alone},
    restart, rollback, spec_version,
};
use crate::state::{ClusterState, Service, command::Change};

/// The progress of a rollout.
pub(super) struct RolloutProgress {
    /// Outdated tasks that can be stopped now, in replacement order.
    candidates: Vec<Arc<Task>>,
    /// Slots still on an outdated spec, whatever their state.
    outdated: usize,
    hold: Option<Hold>,
    /// How long the last updated slot has been up.
    last_up: Option<Duration>,
}

/// What the next batch waits for.
struct Hold {
    what: String,
    /// The remaining time; `None` if the wait is for more than time.
    left: Option<Duration>,
}

pub(super) fn reconcile(draft: &mut Draft, service: &Arc<Service>, wanted: &DesiredSlots) {
    // A job's running tasks keep their spec until they exit.
    if service.awaits_run() {
        return;
    }
    let survey = RolloutProgress::of(&draft.state, service, wanted, &draft.clock);
    let room = hold::room(&draft.state, service, wanted);
    // Do not stop a running task if its replacement would have to wait for dependencies.
    if survey.candidates.is_empty() || room == 0 || draft.full() || draft.waits_for_dependencies(service).is_some() {
        return;
    }
    let policy = service.update_policy();
    let batch = if policy.parallelism == 0 {
        survey.candidates.len()
    } else if let Some(hold) = survey.waits_for(service, &draft.clock) {
        hold.left.into_iter().for_each(|left| draft.wake_in(left));
        return;
    } else {
        usize::try_from(policy.parallelism).unwrap_or(usize::MAX)
    };
    for task in survey.candidates.into_iter().take(batch.min(room)) {
        if draft.full() {
            return;
        }
        match order(&draft.state, service, &task) {
            UpdateOrder::StopFirst => {
                let reason = outdated(&draft.state, service, &task);
                draft.push(Change::StopTask { task: task.id.clone(), reason });
            }
            UpdateOrder::StartFirst => draft.create(Creation {
                service: Arc::clone(service),
                slot: task.slot.clone(),
                version: service.spec_version,
                attempt: 0,
                replaces: Some(task.id.clone()),
            }),
        }
    }
}

/// The stop reason for a task of another spec version: an update, or a restart with the same spec.
pub(super) fn outdated(state: &ClusterState, service: &Service, task: &Task) -> StopReason {
    let same = state.task_spec(task).is_some_and(|spec| **spec == service.spec.task)
        && state.task_ports(task) == service.ports.as_slice();
    if same { StopReason::Restarted } else { StopReason::Updated }
}

/// The update order for this task. Singletons and tasks with shared namespaces or a static address are always
/// stop-first.
pub(super) fn order(state: &ClusterState, service: &Service, task: &Task) -> UpdateOrder {
    if is_alone(&service.spec.task) || state.task_spec(task).is_some_and(|spec| is_alone(spec)) {
        UpdateOrder::StopFirst
    } else {
        service.update_policy().order
    }
}

/// Whether an updated task has proved to work. `Err` holds the remaining time if it only has to keep running.
///
/// A slot that failed before must run for the monitor period. Any other is accepted as soon as it is up, unless the
/// update has automatic rollback and no probe confirms it.
pub(super) fn proven(
    state: &ClusterState,
    service: &Service,
    task: &Task,
    clock: &Clock,
) -> Result<(), Option<Duration>> {
    if !state.is_up(task) {
        return Err(None);
    }
    let left = service.update_policy().monitor.saturating_sub(clock.since_transition(task));
    let believed = task.attempt == 0 && (!service.rollout.on_trial || task.status.is_confirmed());
    if believed || left.is_zero() { Ok(()) } else { Err(Some(left)) }
}

/// Whether the slot, whose last task is `last`, runs nothing and a held rollout has not reached it yet.
fn stays_as_it_is(state: &ClusterState, service: &Service, last: &Task) -> bool {
    let vacant = last.node.is_none() || last.status.state.is_terminal();
    vacant && service.rollout.is_held() && !spec_version::is_begun(state, service, last)
}

/// Describes what the service's rollout is waiting for; `None` if no rollout is in progress.
pub(super) fn waits(state: &ClusterState, service: &Service, wanted: &DesiredSlots, clock: &Clock) -> Option<String> {
    if let Some(schedule) = &service.spec.schedule
        && let Err(unfit) = schedule.times()
    {
        return Some(format!("invalid schedule: {unfit}"));
    }
    if service.awaits_run() {
        return None;
    }
    let survey = RolloutProgress::of(state, service, wanted, clock);
    let total = wanted.count();
    let done = usize::try_from(total).unwrap_or(usize::MAX).saturating_sub(survey.outdated);
    let unmet = if survey.outdated > 0 { depends_on::unmet(state, service, clock) } else { Vec::new() };
    if survey.outdated > 0
        && hold::room(state, service, wanted) == 0
        && let Some(what) = survey.waits_for_user(service)
    {
        return Some(format!("{done} of {total} updated, {what}"));
    }
    let what = match survey.waits_for(service, clock) {
        _ if !unmet.is_empty() => Unmet::list(&unmet),
        Some(hold) if survey.outdated > 0 => hold.what,
        None if survey.outdated > survey.candidates.len() => "a node that is paused or unreachable".to_owned(),
        _ => return None,
    };
    Some(format!("{done} of {total} updated, waits for {what}"))
}

impl RolloutProgress {
    fn of(state: &ClusterState, service: &Service, wanted: &DesiredSlots, clock: &Clock) -> Self {
        let mut survey = Self { candidates: Vec::new(), outdated: 0, hold: None, last_up: None };
        let slots = wanted.slots();
        let policy = service.update_policy();
        let failing: BTreeSet<&Slot> =
            match policy.failure_action == FailureAction::Pause && policy.max_failure_ratio == 0 {
                true => BTreeSet::new(),
                false => slots.iter().filter(|slot| rollback::failure(state, service, slot, clock).is_some()).collect(),
            };
        let count = u32::try_from(failing.len()).unwrap_or(u32::MAX);
        let passed_over = |slot: &Slot| policy.tolerates(count, wanted.count()) && failing.contains(slot);
        for slot in &slots {
            if !passed_over(slot) {
                survey.observe(state, service, slot, clock);
            }
        }
        // Replace tasks that are down first, and last those that would stay if the update were rolled back.
        let earlier = service.rollout.earlier.as_ref().map(|earlier| earlier.version);
        survey.candidates.sort_by_key(|task| (state.is_up(task), Some(task.spec_version) == earlier));
        survey
    }

    fn observe(&mut self, state: &ClusterState, service: &Service, slot: &Slot, clock: &Clock) {
        let Some(current) = state.current_task(&service.id, slot) else { return };
        let newest = state.newest_task(&service.id, slot).unwrap_or(current);
        let lives = |task: &&Arc<Task>| !task.status.state.is_terminal() && task.id != current.id;
        let others_live = state.tasks_in(&service.id, slot).any(|task| lives(&task));
        if current.spec_version == service.spec_version {
            self.outdated += usize::from(others_live);
            return self.observe_updated(state, service, current, others_live, clock);
        }
        self.outdated += 1;
        if newest.spec_version == service.spec_version {
            // A start-first replacement was started and has terminated.
            self.hold(format!("{}, whose new task failed", newest.name()), None);
        } else if partner::is_surplus(state, current, clock) {
            // Its successor would have no partner to share namespaces with either.
        } else if stays_as_it_is(state, service, newest) {
            // This slot does not block the others.
        } else if current.status.state.is_terminal() || current.desired != Desired::Run {
            self.hold(format!("{} to stop", current.name()), None);
        } else if others_live {
            self.hold(format!("the other task of {} to stop", current.name()), None);
        } else if can_be_replaced(state, current) {
            self.candidates.push(Arc::clone(current));
        }
    }

    fn observe_updated(
        &mut self,
        state: &ClusterState,
        service: &Service,
        task: &Task,
        older_lives: bool,
        clock: &Clock,
    ) {
        if task.status.state.is_terminal() {
            let done = task.status.state == TaskState::Complete && restart::finished(state, service, task.status.state);
            if !done {
                self.hold(format!("{}, which failed", task.name()), None);
            }
            return;
        }
        // A new slot that fits on no node, or a task without a namespace partner, proves nothing about the new spec.
        if task.node.is_none() && task.replaces.is_none() || partner::is_surplus(state, task, clock) {
            return;
        }
        if task.desired == Desired::Stop(StopReason::Moved) {
            return self.hold(format!("{} to move to another node", task.name()), None);
        }
        match proven(state, service, task, clock) {
            Ok(()) if older_lives => self.hold(format!("the task that {} replaces to stop", task.name()), None),
            Ok(()) => {
                let up = clock.since_transition(task);
                self.last_up = Some(self.last_up.map_or(up, |last| last.min(up)));
            }
            Err(Some(left)) => {
                self.hold(format!("{} to run until {}", task.name(), clock.now.plus(left)), Some(left));
            }
            Err(None) => self.hold(format!("{} to be up", task.name()), None),
        }
    }

    fn hold(&mut self, what: String, left: Option<Duration>) {
        match &mut self.hold {
            None => self.hold = Some(Hold { what, left }),
            Some(hold) => hold.left = hold.left.into_iter().chain(left).min(),
        }
    }

    /// Describes the user action that the rollout waits for. A canary rollout first waits for its current batch.
    fn waits_for_user(&self, service: &Service) -> Option<String> {
        let id = &service.id;
        match service.hold()? {
            RolloutHold::Paused(paused) => {
                Some(format!("paused by {}: `rctl rollout resume {id}` continues", paused.by))
            }
            RolloutHold::Canary { .. } if self.hold.is_some() => None,
            RolloutHold::Canary { .. } => {
                Some(format!("`rctl rollout resume {id}` updates the others, `rctl rollout undo {id}` rolls back"))
            }
        }
    }

    fn waits_for(&self, service: &Service, clock: &Clock) -> Option<Hold> {
        if let Some(hold) = &self.hold {
            return Some(Hold { what: hold.what.clone(), left: hold.left });
        }
        let left = service.update_policy().delay.saturating_sub(self.last_up?);
        let until = clock.now.plus(left);
        (!left.is_zero()).then(|| Hold { what: format!("the delay between batches, until {until}"), left: Some(left) })
    }
}
