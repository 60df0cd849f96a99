//! The disruption budget, which decides whether Roster may stop a replica for an update or a move.
//!
//! A service has at most `parallelism` replicas down, whatever the reason. Replicas that have no node or whose node is
//! Down do not count, because waiting would not bring them back. A replica that does not serve may always be replaced.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use roster_model::{
    cause::{Cause, Unmet},
    id::Slot,
    task::{Desired, Task, TaskState},
};

use super::depends_on;
use crate::{
    plan::{
        clock::Clock,
        replica::{desired_slots::DesiredSlots, former_writers::passes_volume_on, restart, stability},
    },
    state::{ClusterState, Service},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disruption {
    /// The replacement has another spec version, which may be a repair.
    Update,
    Move,
}

/// What a stop waits for.
#[derive(Clone, Debug)]
pub(crate) struct Wait {
    /// Completes "waits for ...".
    pub(crate) what: String,
    /// The remaining time; `None` if the wait is for more than time.
    pub(crate) left: Option<Duration>,
}

/// A replica that cannot be relied on now, and how long it has to keep running if that is all.
type Awaited = (Arc<Task>, Option<Duration>);

#[derive(Debug, Default)]
pub(crate) struct Budget {
    parallelism: usize,
    unmet: Vec<Unmet>,
    /// The replicas that clients would miss.
    serving: BTreeMap<Slot, Arc<Task>>,
    // Each replica that could run is in one of the next three.
    down: BTreeMap<Slot, Awaited>,
    /// These do not count as down, but cannot be the only ones left: they lack a working node, or have just started.
    uncertain: BTreeMap<Slot, Awaited>,
    reliable: BTreeSet<Slot>,
    /// The start-first replacements that are under way.
    handovers: usize,
}

impl Budget {
    /// `unplaced` has the slots that have found no node, if their tasks do not say so yet.
    pub(crate) fn new(
        state: &ClusterState,
        service: &Service,
        disruption: Disruption,
        unplaced: &BTreeSet<&Slot>,
        clock: &Clock,
    ) -> Self {
        let mut budget = Self {
            parallelism: parallelism(service),
            unmet: depends_on::unmet(state, service, clock),
            ..Self::default()
        };
        let wanted = DesiredSlots::of(state, service, clock);
        let is_update = disruption == Disruption::Update;
        let tolerated = if is_update { tolerated_failures(state, service, &wanted, clock) } else { BTreeSet::new() };
        for slot in wanted.slots().into_iter().filter(|slot| !tolerated.contains(slot)) {
            let tasks = state.slot(&service.id, &slot);
            if is_update && tasks.last().is_some_and(|task| passes_volume_on(state, service, task)) {
                // The dependency may be what waits for this task to exit.
                budget.unmet.clear();
            }
            budget.handovers += usize::from(is_handing_over(tasks));
            let Some(task) = tasks.iter().find(|task| task.desired == Desired::Run && state.is_up(task)) else {
                budget.add_unavailable(state, service, &slot, disruption, unplaced.contains(&slot));
                continue;
            };
            if !is_update || !stability::is_crash_looping(state, service, task, clock) {
                budget.serving.insert(slot.clone(), Arc::clone(task));
            }
            if let Err(left) = stability::recovered(state, service, task, clock) {
                budget.down.insert(slot, (Arc::clone(task), left));
            } else if !is_update && let Err(left) = stability::stable(state, service, task, clock) {
                budget.uncertain.insert(slot, (Arc::clone(task), left));
            } else {
                budget.reliable.insert(slot);
            }
        }
        budget
    }

    fn add_unavailable(
        &mut self,
        state: &ClusterState,
        service: &Service,
        slot: &Slot,
        disruption: Disruption,
        is_unplaced: bool,
    ) {
        let Some(task) = state.current_task(&service.id, slot) else { return };
        let has_completed = task.status.state == TaskState::Complete && task.desired == Desired::Run;
        if has_completed && !is_unplaced && restart::finished(state, service, TaskState::Complete) {
            return;
        }
        let is_about_to_start = matches!(
            task.status.cause,
            Some(Cause::Backoff { .. } | Cause::VolumeBusy { .. } | Cause::Dependencies { .. })
        );
        let lacks_node = task.status.state == TaskState::Pending && !is_about_to_start;
        let last_node = state.tasks_in(&service.id, slot).rev().find_map(|task| task.node.as_ref());
        let is_lost = last_node.is_some_and(|node| state.nodes.contains_key(node) && !state.node_is_ready(node));
        let fits_nowhere = (is_unplaced || lacks_node) && state.busy_volume(service.task_spec(), slot).is_none();
        let replicas = match disruption {
            _ if is_lost => &mut self.uncertain,
            _ if !fits_nowhere => &mut self.down,
            Disruption::Move => &mut self.uncertain,
            // The update may be what makes room for it.
            Disruption::Update => return,
        };
        replicas.insert(slot.clone(), (Arc::clone(task), None));
    }

    /// Whether these replicas may be stopped together now.
    pub(crate) fn allows(&self, slots: &[&Slot]) -> Result<(), Wait> {
        if !self.unmet.is_empty() {
            return Err(Wait { what: Unmet::list(&self.unmet), left: None });
        }
        if !slots.iter().any(|slot| self.serving.contains_key(slot)) {
            return Ok(());
        }
        let is_other = |(slot, _): &(&Slot, &Awaited)| !slots.contains(slot);
        let (down, uncertain) = (|| self.down.iter().filter(is_other), || self.uncertain.iter().filter(is_other));
        if self.down.len() - slots.iter().filter(|slot| self.down.contains_key(slot)).count() >= self.parallelism {
            return wait_for(down().take(self.parallelism));
        }
        // A file whose parallelism covers all replicas accepts an interruption.
        let must_remain = self.down.len() + self.uncertain.len() + self.reliable.len() > self.parallelism;
        let is_reliable = slots.iter().any(|slot| self.reliable.contains(slot));
        let one_remains = self.reliable.iter().any(|slot| !slots.contains(&slot))
            || !is_reliable && uncertain().any(|(slot, _)| self.serving.contains_key(slot));
        if must_remain && !one_remains { wait_for(uncertain().chain(down())) } else { Ok(()) }
    }

    /// Records that the replica is being stopped.
    pub(crate) fn spend(&mut self, slot: &Slot) {
        if let Some(task) = self.serving.remove(slot) {
            self.reliable.remove(slot);
            self.uncertain.remove(slot);
            self.down.insert(slot.clone(), (task, None));
        }
    }

    /// How many more replicas may get a second task. That interrupts nothing, so replicas that are down do not matter.
    pub(crate) fn handovers_left(&self) -> usize {
        if self.unmet.is_empty() { self.parallelism.saturating_sub(self.handovers) } else { 0 }
    }
}

/// How many of the service's replicas may be replaced at a time.
pub(crate) fn parallelism(service: &Service) -> usize {
    match service.update_policy().parallelism {
        0 => usize::MAX,
        most => most as usize,
    }
}

/// The slots in which the latest spec fails, if the update policy says to continue regardless.
pub(crate) fn tolerated_failures(
    state: &ClusterState,
    service: &Service,
    wanted: &DesiredSlots,
    clock: &Clock,
) -> BTreeSet<Slot> {
    let tolerates =
        |count: usize| service.update_policy().tolerates(count.try_into().unwrap_or(u32::MAX), wanted.count());
    if !tolerates(1) {
        return BTreeSet::new();
    }
    let fails = |slot: &Slot| stability::failure(state, service, slot, clock).is_some();
    let failing: BTreeSet<Slot> = wanted.slots().into_iter().filter(fails).collect();
    if tolerates(failing.len()) { failing } else { BTreeSet::new() }
}

/// Whether a slot's newest task is starting for the first time while an older one runs.
fn is_handing_over(tasks: &[Arc<Task>]) -> bool {
    let lives = |task: &Arc<Task>| !task.status.state.is_terminal();
    tasks.split_last().is_some_and(|(newest, older)| {
        lives(newest) && newest.attempt == 0 && !newest.status.has_come_up() && older.iter().any(lives)
    })
}

/// Names the replica that will be reliable soonest. `Ok` if there is none to wait for.
fn wait_for<'a>(replicas: impl Iterator<Item = (&'a Slot, &'a Awaited)>) -> Result<(), Wait> {
    let Some((_, (task, left))) = replicas.min_by_key(|(_, (_, left))| left.unwrap_or(Duration::MAX)) else {
        return Ok(());
    };
    let goal = if left.is_some() { "keep running" } else { "be up" };
    Err(Wait { what: format!("{} to {goal}", task.name()), left: *left })
}
