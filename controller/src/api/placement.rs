//! Placement API: rebalances services, and simulates stacks on hypothetical nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Instant,
};

use roster_controller_core::state::{ClusterState, command::Command};
use roster_controller_planner as planner;
use roster_controller_planner::{Clock, Rebalancing, ReplicaMove, SimulatedNode};
use roster_model::{
    cause::Cause,
    collect::CollectBTree,
    id::{NodeId, ServiceId},
    node::Capacity,
    spec::{Mode, StackSpec},
    task::Task,
};
use roster_proto::wire::{self, scheduler_server::Scheduler};
use roster_util::task::blocking;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::{Api, checked_stack, containers::targets};
use crate::rpc::{
    forward::requester,
    reply::{Reply, read},
    status::{invalid_id, refused, retry_safe},
};

/// Limits per simulation. Larger ones would keep a controller busy for too long.
const MAX_NODES: usize = 1_000;
const MAX_REPLICAS: u64 = 10_000;

/// A simulation occupies a whole CPU core, so only one runs at a time.
static SIMULATION_PERMIT: Semaphore = Semaphore::const_new(1);

#[tonic::async_trait]
impl Scheduler for Api {
    async fn plan_rebalance(&self, request: Request<wire::RebalanceRequest>) -> Reply<wire::RebalancePlan> {
        let state = read(&self.cluster, &request).await?;
        let services = services(&state, &request.into_inner().names)?;
        Ok(Response::new(plan_to_wire(self.rebalancing(state, services).await?)))
    }

    async fn rebalance(&self, request: Request<wire::RebalanceRequest>) -> Reply<wire::RebalanceResponse> {
        let requester = requester(&request)?;
        let state = self.cluster.read();
        let services = services(&state, &request.into_inner().names)?;
        let plan = self.rebalancing(state, services).await?;
        // The other services are already as balanced as possible.
        let services: BTreeSet<ServiceId> = plan.moves.iter().map(|it| it.service.clone()).collect_set();
        let changed = self.cluster.change_for(requester, Command::Rebalance { services }).await?;
        Ok(Response::new(wire::RebalanceResponse { version: changed.version.0, plan: Some(plan_to_wire(plan)) }))
    }

    async fn simulate(&self, request: Request<wire::SimulateRequest>) -> Reply<wire::SimulateResponse> {
        let wire::SimulateRequest { stack, nodes, lose, seed } = request.into_inner();
        let stack = checked_stack(stack)?;
        let nodes = pretended(nodes)?;
        refuse_too_large(&stack, nodes.len())?;
        let lose = usize::try_from(lose).unwrap_or(usize::MAX);
        if lose > nodes.len() {
            let text = format!("{lose} nodes cannot be lost: there are {}", nodes.len());
            return Err(Status::invalid_argument(text));
        }
        let Ok(_turn) = SIMULATION_PERMIT.try_acquire() else {
            return Err(retry_safe("this controller is busy with another simulation: try again"));
        };
        let response = blocking(move || simulated(nodes, stack, lose, seed)).await?;
        Ok(Response::new(response))
    }
}

impl Api {
    /// Runs on a blocking thread: it takes one planning round per batch.
    async fn rebalancing(
        &self,
        state: Arc<ClusterState>,
        services: BTreeSet<ServiceId>,
    ) -> Result<Rebalancing, Status> {
        let now = self.cluster.now();
        blocking(move || planner::rebalanced(&state, &services, now)).await.map_err(refused)
    }
}

/// The named services, or all if none is named. One-off services are never moved.
fn services(state: &ClusterState, names: &[String]) -> Result<BTreeSet<ServiceId>, Status> {
    let lasts =
        |id: &&ServiceId| state.services.get(*id).is_some_and(|service| service.is_applied() && !service.removing);
    if names.is_empty() {
        return Ok(state.services.keys().filter(lasts).cloned().collect_set());
    }
    let mut services = BTreeSet::new();
    for (selection, name) in targets::selections(state, names)?.iter().zip(names) {
        if selection.narrows_tasks() {
            let text = format!("{name:?} is a replica: name its service, whose replicas are spread together");
            return Err(Status::invalid_argument(text));
        }
        services.extend(state.services.keys().filter(|id| selection.has_service(id)).filter(lasts).cloned());
    }
    Ok(services)
}

/// For each node, the future time from which replicas are rebalanced onto it.
pub(super) fn settling(state: &ClusterState, clock: &Clock) -> BTreeMap<String, u64> {
    planner::settling(state, clock).into_iter().map(|(node, at)| (node.to_string(), at.0)).collect_map()
}

fn pretended(nodes: Vec<wire::PretendedNode>) -> Result<Vec<SimulatedNode>, Status> {
    let mut names = BTreeSet::new();
    let pretended = |node: wire::PretendedNode| {
        let name = NodeId::new(node.name).map_err(invalid_id)?;
        if !names.insert(name.clone()) {
            return Err(Status::invalid_argument(format!("two nodes are called {name}")));
        }
        let capacity = Capacity { nano_cpus: node.nano_cpus, memory: node.memory };
        let wire::PretendedNode { labels, architecture, manager, .. } = node;
        Ok(SimulatedNode { name, capacity, labels, architecture, manager })
    };
    nodes.into_iter().map(pretended).collect()
}

fn refuse_too_large(stack: &StackSpec, nodes: usize) -> Result<(), Status> {
    if !(1..=MAX_NODES).contains(&nodes) {
        return Err(Status::invalid_argument(format!("{nodes} nodes; a simulation has 1 to {MAX_NODES}")));
    }
    let replicas = |mode: Mode| match mode {
        Mode::Replicated { replicas } => u64::from(replicas),
        Mode::Global => nodes as u64,
    };
    let replicas: u64 = stack.services.values().map(|service| replicas(service.mode)).sum();
    if replicas > MAX_REPLICAS {
        let text = format!("{replicas} replicas on {nodes} nodes; a simulation has up to {MAX_REPLICAS}");
        return Err(Status::invalid_argument(text));
    }
    Ok(())
}

fn simulated(
    nodes: Vec<SimulatedNode>,
    stack: StackSpec,
    lose: usize,
    seed: u64,
) -> Result<wire::SimulateResponse, Status> {
    let begun = Instant::now();
    let before = planner::simulate(nodes, stack).map_err(refused)?;
    let mut after = before.clone();
    let loss = if lose > 0 { Some(planner::lose(&mut after, lose, seed).map_err(refused)?) } else { None };
    let took = u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX);
    Ok(wire::SimulateResponse {
        nodes: before.nodes.keys().map(|node| simulated_node(&before, node)).collect(),
        unplaced: planner::unplaced(&before).into_iter().map(unplaced).collect(),
        loss: loss.map(|loss| wire::SimulatedLoss {
            nodes: loss.nodes.iter().map(ToString::to_string).collect(),
            moves: planner::moves(&before, &after).into_iter().map(move_to_wire).collect(),
            unplaced: planner::unplaced(&after).into_iter().map(unplaced).collect(),
            braked: loss.braked,
        }),
        took,
    })
}

fn simulated_node(state: &ClusterState, node: &NodeId) -> wire::SimulatedNode {
    let load = super::load(state, node);
    let mut tasks: Vec<&Arc<Task>> = state.tasks_on(node).collect();
    tasks.sort_by(|one, other| (&one.service, &one.slot).cmp(&(&other.service, &other.slot)));
    wire::SimulatedNode {
        name: node.to_string(),
        replicas: tasks.into_iter().map(|task| task.name()).collect(),
        nano_cpus: load.nano_cpus,
        memory: load.memory,
    }
}

fn unplaced((task, cause): (Arc<Task>, Cause)) -> wire::UnplacedReplica {
    let reason = match cause {
        // The cause's timestamp would be simulated time, which means nothing to the user.
        Cause::NodeDown { volume: None, directory: None, .. } => {
            "its node is lost, and no other can take it".to_owned()
        }
        cause => cause.to_string(),
    };
    wire::UnplacedReplica { replica: task.name(), reason }
}

fn move_to_wire(it: ReplicaMove) -> wire::ReplicaMove {
    wire::ReplicaMove {
        replica: format!("{}.{}", it.service.name, it.slot),
        service: it.service.to_string(),
        from: it.from.to_string(),
        to: it.to.to_string(),
    }
}

fn plan_to_wire(plan: Rebalancing) -> wire::RebalancePlan {
    let at_rest = |(service, reason): (ServiceId, &str)| wire::ServiceAtRest {
        service: service.to_string(),
        reason: reason.to_owned(),
    };
    wire::RebalancePlan {
        moves: plan.moves.into_iter().map(move_to_wire).collect(),
        at_rest: plan.at_rest.into_iter().map(at_rest).collect(),
    }
}
