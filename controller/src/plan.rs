//! The planner: computes the changes that take the reported state to the desired state.
//!
//! [`plan`] is pure and level-triggered: it works from the whole state each time, and planning again right after its
//! changes were applied yields nothing (unless [`MAX_CHANGES`] truncated the plan; then it asks to be called again at
//! once). The clock and the random seed are arguments. A [`Memory`] of earlier passes speeds it up without changing the
//! result.
//!
//! A pass visits every service that is not steady ([`rest`]), in dependency order ([`order`]). [`runs`] starts jobs
//! that are due. [`slot`] stops surplus tasks, refills empty slots and assigns pending tasks ([`restart`] decides when,
//! [`schedule`] decides where). [`rollout`] replaces outdated tasks, unless the update waits for the user ([`hold`]) or
//! has failed and is rolled back ([`rollback`]). Then tasks leave nodes that are drained or no longer allowed
//! ([`drain`]), replicas move for a more even spread ([`rebalance`]), tasks without a node get a cause, and [`reap`]
//! removes records that are no longer needed.
//!
//! Guarantees, asserted on every plan in debug builds by [`check`]: a slot has at most one task that is meant to run,
//! or two during a start-first handover; reservations never exceed capacity and host ports are never assigned twice; no
//! task is Pending or failed without a cause. Absent: side effects.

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

/// A plan is truncated at this weight. A change weighs one, or more if it carries a long cause. This many changes take
/// well under 2 MiB in the log.
pub const MAX_CHANGES: usize = 4_000;

/// The changes that bring the state closer to the desired state, in the order to apply them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// For `Command::ApplyPlan`: the state's `plan_base` the plan was made for.
    pub base: Version,
    /// The timestamp for the plan's log entry, which dates all of its changes.
    pub at: Timestamp,
    pub changes: Vec<Change>,
    /// Plan again at this time even if nothing is reported until then.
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

/// Ends expired maintenance periods. This is a separate plan because it changes which nodes can take tasks.
fn end_of_maintenance(state: &ClusterState, clock: &Clock) -> Option<Plan> {
    let over = |node: &&Arc<Node>| clock.left_of_maintenance(node) == Some(Duration::ZERO);
    let over = state.nodes.values().filter(over).map(|node| Change::EndMaintenance { node: node.id.clone() });
    let changes: Vec<Change> = over.collect();
    let plan = Plan { base: state.plan_base, at: clock.now, changes, next_wake: Some(clock.now) };
    (!plan.changes.is_empty()).then_some(plan)
}

/// Ends a brake that has expired although the wall clock was set back. This is a separate plan, logged with the brake's
/// deadline as its timestamp, so that no other change gets that future timestamp.
fn end_of_brake(state: &ClusterState, clock: &Clock) -> Option<Plan> {
    let brake = state.brake.as_ref().filter(|brake| clock.left_of_brake(brake) == Some(Duration::ZERO))?;
    let at = brake.until.filter(|until| *until > clock.now)?;
    Some(Plan { base: state.plan_base, at, changes: vec![Change::EndBrake], next_wake: Some(clock.now) })
}

/// Decides everything that must be done now. `seed` generates the new tasks' ids: use a fresh one for each plan.
pub fn plan(state: &ClusterState, clock: &Clock, seed: u64) -> Plan {
    Memory::default().plan(state, clock, seed)
}

impl Memory {
    /// Gives the same result as [`plan`], but faster, because it skips services that have not changed.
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

/// Runs one pass, skipping the services cached as steady. Also returns the services that could not be rebalanced.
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

/// Plans without the cache, visiting every service.
#[cfg(test)]
fn whole(state: &ClusterState, clock: &Clock, seed: u64) -> Plan {
    let mut memory = Memory::default();
    memory.look_at(state);
    memory.is_thorough = true;
    pass(state, clock, seed, &memory).0
}
