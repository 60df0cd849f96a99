//! Finds the replicas that change nodes: by comparing two states, or by simulating a rebalancing.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use roster_controller_core::state::{
    ClusterState, Service,
    command::{Command, CommandError, Outcome},
};
use roster_model::{
    id::{NodeId, ServiceId, Slot},
    time::Timestamp,
};

use super::preview::{all_at_once, apply, simulate_agents};
use crate::{cache::PlanCache, scheduler::movable};

/// More rounds than any service needs for its moves.
const MAX_ROUNDS: usize = 4_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaMove {
    pub service: ServiceId,
    pub slot: Slot,
    pub from: NodeId,
    pub to: NodeId,
}

/// The result of a rebalancing dry run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rebalancing {
    pub moves: Vec<ReplicaMove>,
    /// The services of which no replica moves, each with the reason, phrased to follow the service's name.
    pub at_rest: BTreeMap<ServiceId, &'static str>,
}

/// The slots whose node differs between the two states.
pub fn moves(before: &ClusterState, after: &ClusterState) -> Vec<ReplicaMove> {
    let mut moves = Vec::new();
    for service in before.services.keys() {
        for slot in before.slots_of(service) {
            let node = |state: &ClusterState| state.current_task(service, slot).and_then(|task| task.node.clone());
            if let Some((from, to)) = node(before).zip(node(after)).filter(|(from, to)| from != to) {
                moves.push(ReplicaMove { service: service.clone(), slot: slot.clone(), from, to });
            }
        }
    }
    moves
}

/// Simulates rebalancing the services now, assuming that nothing else happens meanwhile.
pub fn rebalanced(
    state: &ClusterState,
    services: &BTreeSet<ServiceId>,
    now: Timestamp,
) -> Result<Rebalancing, CommandError> {
    let movable: BTreeSet<ServiceId> = services.iter().filter(|id| !is_never_rebalanced(state, id)).cloned().collect();
    let mut after = state.clone();
    all_at_once(&mut after, None);
    // Automatic rebalancing is off in the simulation, so that only the requested services move.
    after.settings.rebalance = false;
    if let Outcome::Refused(refusal) = apply(&mut after, now, Command::Rebalance { services: movable.clone() }) {
        return Err(refusal);
    }
    simulate_rebalancing(&mut after, &movable, now);
    let mut moves = moves(state, &after);
    moves.retain(|replica_move| movable.contains(&replica_move.service));
    let moving: BTreeSet<&ServiceId> = moves.iter().map(|replica_move| &replica_move.service).collect();
    let unmoved = services.iter().filter(|id| !moving.contains(id)).filter_map(|id| state.services.get(id));
    let at_rest = unmoved.map(|service| (service.id.clone(), reason_for_no_move(state, &after, service))).collect();
    Ok(Rebalancing { moves, at_rest })
}

fn is_never_rebalanced(state: &ClusterState, id: &ServiceId) -> bool {
    state.services.get(id).is_some_and(|service| movable::reason_to_stay(state, service).is_some())
}

fn is_being_rebalanced(state: &ClusterState, id: &ServiceId) -> bool {
    state.services.get(id).is_some_and(|service| service.rebalance.is_some())
}

fn reason_for_no_move(before: &ClusterState, after: &ClusterState, service: &Service) -> &'static str {
    if let Some(reason) = movable::reason_to_stay(before, service) {
        reason
    } else if is_being_rebalanced(after, &service.id) {
        "is busy or waiting"
    } else if movable::is_uneven(after, service) {
        "has no other node with room for it"
    } else {
        "is spread evenly"
    }
}

/// Simulates the moves: every agent carries out its assignments at once, and each round advances the time past the
/// monitor period and the update delay.
fn simulate_rebalancing(state: &mut ClusterState, services: &BTreeSet<ServiceId>, mut now: Timestamp) {
    let policies = services.iter().filter_map(|id| state.services.get(id)).map(|service| service.update_policy());
    let longest_wait = policies.map(|policy| policy.monitor.max(policy.delay)).max().unwrap_or_default();
    let round_time = longest_wait + Duration::from_secs(1);
    let mut cache = PlanCache::for_dry_run();
    for round in 0..MAX_ROUNDS {
        now = now.plus(round_time);
        let plan = cache.plan(state, &now.into(), round as u64);
        let is_plan_empty = plan.changes.is_empty();
        apply(state, now, Command::ApplyPlan { base: plan.base, changes: plan.changes });
        let is_done = !services.iter().any(|id| is_being_rebalanced(state, id));
        let have_agents_reported = simulate_agents(state, now);
        let is_stalled = is_plan_empty && !have_agents_reported;
        if is_done || is_stalled {
            return;
        }
    }
}
