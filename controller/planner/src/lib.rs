//! The planner: computes the changes that take the reported state to the desired state.
//!
//! [`plan`] is pure and level-triggered: it works from the whole state each time. The clock and the random seed are
//! arguments. A [`PlanCache`] of earlier passes speeds it up without changing the result.
//!
//! The caller plans again after each plan that it has applied, until a plan is empty. One pass may leave work for the
//! next, because a later step can change what an earlier one has read, and because [`MAX_CHANGES`] limits a plan.
//!
//! Each group of modules uses only those above it:
//!
//! | module | job |
//! |---|---|
//! | [`locality`] | which nodes a replica may use |
//! | [`replica`] | how each replica is doing, when it may start, and the verdict on an update |
//! | [`scheduler`] | which node a task gets |
//! | [`policy`] | the disruption budget |
//! | [`builder`] | the plan under construction |
//! | [`steps`] | the decisions, which [`pass`] runs in order |
//! | [`status`], [`dry_runs`] | what users see, and what a change would do |
//!
//! A pass visits every service that is not steady ([`cache`]), in dependency order, and skips its steady slots. It
//! starts jobs that are due, stops surplus tasks, refills empty slots and replaces outdated tasks. Then tasks leave
//! nodes that are drained or no longer allowed, replicas move for a more even spread, tasks without a node get a cause,
//! and records that are no longer needed are removed.
//!
//! Guarantees, asserted on every plan in debug builds by [`check()`]: a slot has at most one task that is meant to run,
//! or two during a start-first handover; reservations never exceed capacity and host ports are never assigned twice; no
//! task is Pending or failed without a cause. Absent: I/O, threads, clocks and randomness.
//!
//! The leader proposes a plan's changes as one log entry, and `rctl plan` previews an apply with the same planner. The
//! scenarios in `src/scenarios`, with their output in `src/tests/snapshots`, show what it does.

mod builder;
mod cache;
mod check;
mod clock;
mod dry_runs;
mod locality;
mod policy;
mod replica;
mod scheduler;
mod status;
mod steps;
#[cfg(test)]
mod tests;
mod wait;
#[cfg(any(test, feature = "test-support"))]
pub mod world;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use roster_controller_core::state::{ClusterState, Service, command::Change, preparation::Preparation};
use roster_model::{id::Version, spec::Reservations, time::Timestamp};

use self::{
    builder::PlanBuilder,
    replica::{depends_on, replacement},
    steps::{drain, project_directories, reap, rebalance, sharing, slot, succession, unhealthy, verdict},
};
pub use self::{
    cache::PlanCache,
    check::{Violation, check, check_plan},
    clock::Clock,
    dry_runs::{
        inspection::Inspection,
        moves::{Rebalancing, ReplicaMove, moves, rebalanced},
        preview::{dry_run, effects, preview},
        simulate::{Loss, SimulatedNode, lose, simulate, unplaced},
        spec_diff::network_differences,
    },
    locality::placement::eligible_nodes,
    policy::{revert::Revert, volume_group::VolumeGroup},
    replica::{desired_slots::current_slots, record::task_condition, restart::runs_once, stability::must_be_watched},
    scheduler::{container::node_for, unreserved},
    status::{
        assessment::never_up,
        choices::{choice_of_slots, choices},
        view::{ServiceViews, current_tasks},
    },
    steps::{reap::LINGER, rebalance::settling},
};
pub use roster_controller_core::state::HISTORY;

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
    /// What nodes must prepare before replicas can be replaced. `Command::NotePreparation` records each result.
    pub preparations: BTreeSet<Preparation>,
    /// Plan again at this time even if nothing is reported until then.
    pub next_wake: Option<Timestamp>,
}

fn reconcile_brake(builder: &mut PlanBuilder) {
    let Some(brake) = builder.state.brake.as_ref() else { return };
    match builder.clock.brake_time_left(brake) {
        Some(Duration::ZERO) => builder.push(Change::EndBrake),
        Some(left) => builder.wake_in(left),
        None => {}
    }
}

fn wake_at_end_of_maintenance(builder: &mut PlanBuilder) {
    if let Some(left) = builder.state.nodes.values().filter_map(|node| builder.clock.maintenance_time_left(node)).min()
    {
        builder.wake_in(left);
    }
}

/// Ends expired maintenance periods. This is a separate plan because it changes which nodes can take tasks.
fn end_of_maintenance(state: &ClusterState, clock: &Clock) -> Option<Plan> {
    let expired = state.nodes.values().filter(|node| clock.maintenance_time_left(node) == Some(Duration::ZERO));
    let changes = expired.map(|node| Change::EndMaintenance { node: node.id.clone() }).collect();
    let plan = Plan {
        base: state.plan_base,
        at: clock.now,
        changes,
        preparations: BTreeSet::new(),
        next_wake: Some(clock.now),
    };
    (!plan.changes.is_empty()).then_some(plan)
}

/// Ends a brake that has expired although the wall clock was set back. This is a separate plan, logged with the brake's
/// deadline as its timestamp, so that no other change gets that future timestamp.
fn end_of_brake(state: &ClusterState, clock: &Clock) -> Option<Plan> {
    let brake = state.brake.as_ref().filter(|brake| clock.brake_time_left(brake) == Some(Duration::ZERO))?;
    let at = brake.until.filter(|until| *until > clock.now)?;
    Some(Plan {
        base: state.plan_base,
        at,
        changes: vec![Change::EndBrake],
        preparations: BTreeSet::new(),
        next_wake: Some(clock.now),
    })
}

/// Decides everything that must be done now. `seed` generates the new tasks' ids: use a fresh one for each plan.
pub fn plan(state: &ClusterState, clock: &Clock, seed: u64) -> Plan {
    PlanCache::default().plan(state, clock, seed)
}

impl PlanCache {
    /// Gives the same result as [`plan`], but faster, because it skips services that have not changed.
    pub fn plan(&mut self, state: &ClusterState, clock: &Clock, seed: u64) -> Plan {
        self.observe(state);
        let plan = pass(state, clock, seed, self);
        #[cfg(debug_assertions)]
        {
            let violations = check_plan(state, &plan, clock);
            debug_assert!(violations.is_empty(), "the planner broke its own rules: {violations:?}");
        }
        plan
    }
}

/// Runs one pass, skipping the services cached as steady. Stores what later passes can reuse in the cache.
fn pass(state: &ClusterState, clock: &Clock, seed: u64, cache: &mut PlanCache) -> Plan {
    if let Some(plan) = end_of_brake(state, clock).or_else(|| end_of_maintenance(state, clock)) {
        return plan;
    }
    let mut builder = PlanBuilder::new(state, clock, seed, cache.clone());
    if state.should_enable_stable_addresses() {
        builder.push(Change::EnableStableAddresses);
    }
    reconcile_brake(&mut builder);
    wake_at_end_of_maintenance(&mut builder);
    project_directories::release(&mut builder);
    if state.services.keys().any(|service| !builder.is_steady(service)) {
        let mut services = depends_on::in_start_order(state);
        // The capacity that a replica has freed is for its replacement, not for a task that has been waiting for a
        // node.
        services.sort_by_cached_key(|service| !has_freed_capacity(state, service));
        for service in services {
            if !builder.is_steady(&service.id) {
                slot::reconcile_service(&mut builder, &service);
                slot::replace_exempt_task(&mut builder, &service.id);
            }
        }
    }
    builder.clear_cached_results();
    let stuck = drain::reconcile(&mut builder);
    let unbalanceable = rebalance::reconcile(&mut builder);
    builder.clear_cached_results();
    drain::explain(&mut builder, &stuck);
    builder.explain_unplaced();
    // These steps depend on what the pass has done to other replicas and services.
    for id in state.services.keys() {
        if let Some(service) = builder.state.services.get(id).filter(|_| !builder.is_steady(id)).cloned() {
            succession::reconcile(&mut builder, &service);
            unhealthy::reconcile(&mut builder, &service);
            verdict::reconcile_after_peers(&mut builder, &service);
        }
    }
    sharing::reconcile(&mut builder);
    reap::reconcile(&mut builder);
    let (plan, hosts) = builder.finish();
    cache.remember_unbalanceable(unbalanceable);
    if let Some(hosts) = hosts {
        cache.hosts = Arc::new(hosts);
    }
    plan
}

/// Whether a replica with reservations has exited for a replacement that does not exist yet.
fn has_freed_capacity(state: &ClusterState, service: &Service) -> bool {
    service.task_spec().resources.reservations != Reservations::default()
        && state.task_snapshot(&service.id).unsteady().any(|(_, tasks)| replacement::has_exited_for_replacement(tasks))
}

/// Plans without the cache, visiting every service and slot.
#[cfg(any(test, feature = "test-support"))]
pub(crate) fn plan_without_cache(state: &ClusterState, clock: &Clock, seed: u64) -> Plan {
    let mut cache = PlanCache::default();
    cache.observe(state);
    cache.visits_everything = true;
    pass(state, clock, seed, &mut cache)
}
