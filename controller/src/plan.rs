//! What to do about the difference between what is wanted and what was reported.
//!
//! [`plan`] is pure and level-triggered: it rests on the whole state each time, and planned again right after its changes
//! were applied it yields nothing (unless [`MAX_CHANGES`] cut it short; then it asks to be called again at once). The
//! clock and the randomness are arguments. A [`Memory`] of earlier passes makes it fast, and changes nothing else.
//!
//! A pass goes through every service that is not at rest ([`rest`]), each after those that it waits for ([`order`]):
//! [`runs`] begins jobs that are due, [`slot`] stops what is surplus, refills what is empty and finds nodes for what
//! waits ([`restart`] says when, [`schedule`] says where), [`rollout`] replaces what is outdated, unless that waits for
//! people ([`hold`]), or has failed and is taken back ([`rollback`]); then tasks leave nodes that are drained or not
//! wanted any more ([`drain`]), replicas move for a more even spread ([`rebalance`]), whoever found no node is told why,
//! and [`reap`] forgets what nobody needs.
//!
//! Guarantees, asserted on every plan in debug builds by [`check`]: a slot has at most one task that is meant to run,
//! two only while a start-first rollout hands it over; reservations and host ports are never given twice; nothing is
//! Pending or failed without a cause. Absent: anything that acts.

mod check;
mod choices;
mod clock;
mod directories;
mod draft;
mod drain;
mod fields;
mod hold;
mod lost;
mod moves;
mod order;
mod placement;
mod preview;
mod reap;
mod rebalance;
mod removal;
mod rest;
mod restart;
mod rollback;
mod rollout;
mod runs;
mod schedule;
mod sharing;
mod simulate;
mod slot;
#[cfg(test)]
pub(crate) mod tests;
mod together;
mod view;
mod volumes;
mod wanted;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use roster_model::{
    id::{ServiceId, Version},
    node::Node,
    time::Timestamp,
};

use self::draft::Draft;
pub use self::{
    check::{Violation, check, check_plan},
    choices::{choice_of_slots, choices},
    clock::Clock,
    fields::{difference, network_differences},
    moves::{Rebalancing, ReplicaMove, moves, rebalanced},
    preview::{foresee, preview},
    reap::{HISTORY, LINGER},
    rebalance::settling,
    rest::Memory,
    restart::{DEFAULT_WINDOW, LONGEST_DEFAULT_DELAY, LONGEST_SET_DELAY},
    simulate::{Loss, Pretended, lose, simulate, unplaced},
    view::{current_tasks, service_view},
};
use crate::state::{ClusterState, command::Change};

/// A plan is cut short beyond this weight: a change weighs one, more when it carries a long cause. That many changes
/// are well under two mebibytes in the log.
pub const MAX_CHANGES: usize = 4_000;

/// The changes that bring the state closer to what is wanted, in the order to be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// For `Command::ApplyPlan`: the state's `plan_base` the plan was made for.
    pub base: Version,
    /// To be logged with it: the moments of its changes go by this one.
    pub at: Timestamp,
    pub changes: Vec<Change>,
    /// Plan again at this moment even if nothing is reported until then.
    pub next_wake: Option<Timestamp>,
}

fn tend_brake(draft: &mut Draft) {
    let Some(brake) = draft.state.brake.as_ref() else { return };
    match draft.clock.left_of_brake(brake) {
        Some(Duration::ZERO) => draft.push(Change::EndBrake),
        Some(left) => draft.wake_in(left),
        None => {}
    }
}

fn await_maintenance(draft: &mut Draft) {
    let left = |node: &Arc<Node>| draft.clock.left_of_maintenance(node);
    let soonest = draft.state.nodes.values().filter_map(left).min();
    soonest.into_iter().for_each(|left| draft.wake_in(left));
}

/// Their time has run out: that is a plan of its own, for it changes which nodes can take tasks.
fn end_of_maintenance(state: &ClusterState, clock: &Clock) -> Option<Plan> {
    let over = |node: &&Arc<Node>| clock.left_of_maintenance(node) == Some(Duration::ZERO);
    let over = state.nodes.values().filter(over).map(|node| Change::EndMaintenance { node: node.id.clone() });
    let changes: Vec<Change> = over.collect();
    let plan = Plan { base: state.plan_base, at: clock.now, changes, next_wake: Some(clock.now) };
    (!plan.changes.is_empty()).then_some(plan)
}

/// Its time has run out, though the clock was set back: it ends by a plan of its own, which is logged with the moment
/// that was set for it, so that nothing else gets that date.
fn end_of_brake(state: &ClusterState, clock: &Clock) -> Option<Plan> {
    let brake = state.brake.as_ref().filter(|brake| clock.left_of_brake(brake) == Some(Duration::ZERO))?;
    let at = brake.until.filter(|until| *until > clock.now)?;
    Some(Plan { base: state.plan_base, at, changes: vec![Change::EndBrake], next_wake: Some(clock.now) })
}

/// Decides everything that is to be done now. `seed` makes the new tasks' ids: take a fresh one for each plan.
pub fn plan(state: &ClusterState, clock: &Clock, seed: u64) -> Plan {
    Memory::default().plan(state, clock, seed)
}

impl Memory {
    /// The same as [`plan`], sooner: the longer nothing happened, the less it looks at.
    pub fn plan(&mut self, state: &ClusterState, clock: &Clock, seed: u64) -> Plan {
        self.look_at(state);
        let (plan, helpless) = pass(state, clock, seed, self);
        self.remember_helpless(helpless);
        #[cfg(debug_assertions)]
        {
            let violations = check_plan(state, &plan, clock);
            debug_assert!(violations.is_empty(), "the planner broke its own rules: {violations:?}");
        }
        plan
    }
}

/// Leaves out the services that are remembered to be at rest. Also those whose spread could not be made more even.
fn pass(state: &ClusterState, clock: &Clock, seed: u64, memory: &Memory) -> (Plan, BTreeSet<ServiceId>) {
    if let Some(plan) = end_of_brake(state, clock).or_else(|| end_of_maintenance(state, clock)) {
        return (plan, BTreeSet::new());
    }
    let mut draft = Draft::new(state, clock, seed, memory.clone());
    tend_brake(&mut draft);
    await_maintenance(&mut draft);
    if state.services.keys().any(|service| !draft.rests(service)) {
        for service in order::sorted(state) {
            if !draft.rests(&service.id) {
                slot::tend_service(&mut draft, &service);
            }
        }
    }
    let stuck = drain::tend(&mut draft);
    let helpless = rebalance::tend(&mut draft);
    drain::explain(&mut draft, &stuck);
    draft.create_unplaced();
    sharing::tend(&mut draft);
    reap::tend(&mut draft);
    (draft.finish(), helpless)
}

/// As if nothing was known yet, and looking at everything.
#[cfg(test)]
fn whole(state: &ClusterState, clock: &Clock, seed: u64) -> Plan {
    let mut memory = Memory::default();
    memory.look_at(state);
    memory.is_thorough = true;
    pass(state, clock, seed, &memory).0
}
