//! Rolling updates: replaces the tasks of an outdated spec, batch by batch.
//!
//! No progress is stored. A batch is in progress while any slot with the latest spec has not proved to work. The next
//! batch starts when all have, and the delay has passed since the last of them came up.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use roster_model::{
    cause::{StopReason, Unmet},
    id::Slot,
    report::RolloutHold,
    service_state::Blocked,
    spec::UpdateOrder,
    task::{Desired, Task},
};

use super::hold;
use crate::{
    plan::{
        clock::Clock,
        draft::{Creation, Draft},
        policy::{
            budget::{self, Budget, Disruption, Wait},
            depends_on, spec_version,
        },
        replica::{
            desired_slots::DesiredSlots,
            former_writers::passes_volume_on,
            partner,
            replacement::{can_be_replaced, is_alone},
            stability,
        },
        scheduler::Hosts,
    },
    state::{ClusterState, Service, command::Change},
};

/// The progress of a rollout.
pub(crate) struct RolloutProgress {
    /// Outdated tasks that can be stopped now, in replacement order.
    candidates: Vec<Arc<Task>>,
    /// Slots still on an outdated spec, whatever their state.
    outdated: usize,
    hold: Option<Wait>,
    /// How long the last updated slot has been up.
    last_up: Option<Duration>,
}

pub(crate) fn reconcile(draft: &mut Draft, service: &Arc<Service>, wanted: &DesiredSlots) {
    // A job's running tasks keep their spec until they exit.
    if service.awaits_run() {
        return;
    }
    let survey = RolloutProgress::of(&draft.state, service, wanted, &draft.clock);
    let room = hold::room(&draft.state, service, wanted);
    if survey.candidates.is_empty() || room == 0 || draft.full() {
        return;
    }
    let batch = match survey.next_batch(service, room, &draft.clock) {
        Ok(batch) => batch,
        Err(wait) => return wait.left.into_iter().for_each(|left| draft.wake_in(left)),
    };
    let mut budget = draft.budget(service, Disruption::Update);
    for task in batch {
        if draft.full() {
            return;
        }
        match order(&draft.state, service, task) {
            UpdateOrder::StopFirst => {
                if let Err(wait) = budget.allows(&[&task.slot]) {
                    return wait.left.into_iter().for_each(|left| draft.wake_in(left));
                }
                budget.spend(&task.slot);
                let reason = outdated(&draft.state, service, task);
                draft.push(Change::StopTask { task: task.id.clone(), reason });
            }
            UpdateOrder::StartFirst if budget.handovers_left() == 0 => return,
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
pub(crate) fn outdated(state: &ClusterState, service: &Service, task: &Task) -> StopReason {
    let same = state.task_spec(task).is_some_and(|spec| **spec == service.spec.task)
        && state.task_ports(task) == service.ports.as_slice();
    if same { StopReason::Restarted } else { StopReason::Updated }
}

/// The update order for this task. Singletons, tasks with shared namespaces or a static address, and tasks whose volume
/// another service waits for are always stop-first.
pub(crate) fn order(state: &ClusterState, service: &Service, task: &Task) -> UpdateOrder {
    if is_alone(&service.spec.task)
        || state.task_spec(task).is_some_and(|spec| is_alone(spec))
        || passes_volume_on(state, service, task)
    {
        UpdateOrder::StopFirst
    } else {
        service.update_policy().order
    }
}

/// Whether the slot, whose last task is `last`, runs nothing and a held rollout has not reached it yet.
fn stays_as_it_is(state: &ClusterState, service: &Service, last: &Task) -> bool {
    let vacant = last.node.is_none() || last.status.state.is_terminal();
    vacant && service.rollout.is_held() && !spec_version::is_begun(state, service, last)
}

/// The slot's last task, if the slot has found no node with an earlier spec, nor with the latest.
fn still_unplaced<'a>(state: &'a ClusterState, service: &Service, slot: &Slot) -> Option<&'a Arc<Task>> {
    let tasks = state.slot(&service.id, slot);
    let last = tasks.last().filter(|last| last.node.is_none() && spec_version::is_begun(state, service, last))?;
    let mut unplaced = tasks.iter().rev().take_while(|task| task.node.is_none());
    let runs = tasks.iter().any(|task| task.node.is_some() && !task.status.state.is_terminal());
    (!runs && unplaced.any(|task| task.spec_version != service.spec_version)).then_some(last)
}

/// Describes what the service's rollout is waiting for, with the next batch if only the budget holds that back. `None` if
/// no rollout is in progress.
pub(crate) fn waits(
    state: &ClusterState,
    service: &Service,
    wanted: &DesiredSlots,
    clock: &Clock,
) -> Option<(String, Option<Blocked>)> {
    if let Some(schedule) = &service.spec.schedule
        && let Err(unfit) = schedule.times()
    {
        return Some((format!("invalid schedule: {unfit}"), None));
    }
    if service.awaits_run() {
        return None;
    }
    let survey = RolloutProgress::of(state, service, wanted, clock);
    if survey.outdated == 0 {
        return None;
    }
    let total = wanted.count();
    let done = usize::try_from(total).unwrap_or(usize::MAX).saturating_sub(survey.outdated);
    let room = hold::room(state, service, wanted);
    if room == 0
        && let Some(what) = survey.waits_for_user(service)
    {
        return Some((format!("{done} of {total} updated, {what}"), None));
    }
    // Overriding the start order would only make the replacement wait instead.
    let batch = if depends_on::are_starting(state, service, clock) {
        None
    } else {
        survey.next_batch(service, room, clock).ok()
    };
    let blocked = batch.and_then(|batch| {
        let first = batch.first().filter(|task| order(state, service, task) == UpdateOrder::StopFirst)?;
        let wait =
            Budget::new(state, service, Disruption::Update, &BTreeSet::new(), clock).allows(&[&first.slot]).err()?;
        Some(Blocked { tasks: batch.iter().map(|task| task.id.clone()).collect(), waits_for: wait.what })
    });
    let unmet = depends_on::unmet(state, service, clock);
    let what = match (survey.waits_for(service, clock), &blocked) {
        _ if !unmet.is_empty() => Unmet::list(&unmet),
        (Some(hold), _) => hold.what,
        (None, Some(blocked)) => blocked.waits_for.clone(),
        _ if survey.outdated > survey.candidates.len() => "a node that is paused or unreachable".to_owned(),
        _ => return None,
    };
    Some((format!("{done} of {total} updated, waits for {what}"), blocked))
}

impl RolloutProgress {
    fn of(state: &ClusterState, service: &Service, wanted: &DesiredSlots, clock: &Clock) -> Self {
        let mut survey = Self { candidates: Vec::new(), outdated: 0, hold: None, last_up: None };
        let tolerated = budget::tolerated_failures(state, service, wanted, clock);
        let mut unplaced = None;
        for slot in wanted.slots().iter().filter(|slot| !tolerated.contains(slot)) {
            match still_unplaced(state, service, slot).filter(|task| !partner::is_surplus(state, task, clock)) {
                Some(task) => unplaced = Some(task),
                None => survey.observe(state, service, slot, clock),
            }
        }
        // Replace tasks that are down first, and last those that would stay if the update were rolled back.
        let earlier = service.rollout.earlier.as_ref().map(|earlier| earlier.version);
        let works = |task: &Task| (state.is_up(task), stability::recovered(state, service, task, clock).is_ok());
        survey.candidates.sort_by_cached_key(|task| (works(task), Some(task.spec_version) == earlier));
        // The new spec may be the reason why a replica has no node, or may be what makes room for it.
        if let Some((unplaced, next)) = unplaced.zip(survey.candidates.first())
            && !Hosts::of(state).fits_after_update(state, service, next)
        {
            survey.hold(format!("{} to be up", unplaced.name()), None);
        }
        survey
    }

    /// The tasks to replace now, at most `room`.
    fn next_batch(&self, service: &Service, room: usize, clock: &Clock) -> Result<&[Arc<Task>], Wait> {
        match self.waits_for(service, clock) {
            Some(wait) if service.update_policy().parallelism > 0 => Err(wait),
            _ => Ok(&self.candidates[..self.candidates.len().min(room).min(budget::parallelism(service))]),
        }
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
        if spec_version::proves_nothing(state, service, task, clock) {
            return;
        }
        if task.status.state.is_terminal() {
            return self.hold(format!("{}, which failed", task.name()), None);
        }
        if task.desired == Desired::Stop(StopReason::Moved) {
            return self.hold(format!("{} to move to another node", task.name()), None);
        }
        match stability::proven(state, service, task, clock) {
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
            None => self.hold = Some(Wait { what, left }),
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

    fn waits_for(&self, service: &Service, clock: &Clock) -> Option<Wait> {
        if let Some(hold) = &self.hold {
            return Some(hold.clone());
        }
        let left = service.update_policy().delay.saturating_sub(self.last_up?);
        let until = clock.now.plus(left);
        (!left.is_zero()).then(|| Wait { what: format!("the delay between batches, until {until}"), left: Some(left) })
    }
}
