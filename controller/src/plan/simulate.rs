//! The planner on nodes that are made up: where a stack's replicas would go, and what the loss of nodes would cost.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use roster_model::{
    cause::Cause,
    feature::Feature,
    id::{ControllerName, NodeId, PeerId, Slot, Version},
    node::{Capacity, NodeDescription},
    spec::{StackSpec, TaskSpec, VolumeSpec},
    task::Task,
    time::Timestamp,
};

use super::{
    draft::Random,
    preview::{apply, settle},
    wanted::Wanted,
};
use crate::state::{
    ClusterState,
    command::{Command, Outcome, Refusal},
    controllers::ControllerInfo,
};

/// A node that is not there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pretended {
    pub name: NodeId,
    pub capacity: Capacity,
    pub labels: BTreeMap<String, String>,
    pub architecture: String,
    /// A controller runs on its host.
    pub manager: bool,
}

/// Nodes that have vanished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    pub nodes: BTreeSet<NodeId>,
    /// So many that the brake engaged; it was released then.
    pub braked: bool,
}

/// All happens at one moment, and it is no matter at which.
const NOW: Timestamp = Timestamp(1_000_000_000_000);

/// A cluster that has nothing but these nodes and this stack, when it has come to rest.
pub fn simulate(nodes: Vec<Pretended>, stack: StackSpec) -> Result<ClusterState, Refusal> {
    let stack = by_itself(stack);
    let specs = || stack.services.values().map(|service| &service.task);
    // Whatever else a node needs for them, it has.
    let runtimes: BTreeSet<String> = specs().filter_map(|spec| spec.runtime.clone()).collect();
    let devices: BTreeSet<String> = specs().flat_map(|spec| spec.rights.cdi.iter().cloned()).collect();
    let mut state = ClusterState::default();
    for (node, number) in nodes.into_iter().zip(1..) {
        if node.manager {
            let controller = controller(PeerId(number), &node.name);
            state.controllers.insert(controller.id, Arc::new(controller));
        }
        let description = NodeDescription {
            hostname: node.name.to_string(),
            capacity: node.capacity,
            labels: node.labels,
            architecture: node.architecture,
            features: Feature::ALL.map(|feature| feature.name().to_owned()).to_vec(),
            runtimes: runtimes.iter().cloned().collect(),
            devices: devices.iter().cloned().collect(),
            ..NodeDescription::default()
        };
        carry_out(&mut state, Command::RegisterNode { node: node.name.clone(), description: description.into() })?;
        let generation = state.nodes.get(&node.name).map_or(Version(0), |node| node.generation);
        carry_out(&mut state, Command::SettleNode { node: node.name, generation })?;
    }
    carry_out(
        &mut state,
        Command::PutStack { stack, prune: false, base: None, record: None, found: Default::default() },
    )?;
    settle(&mut state, None, NOW);
    Ok(state)
}

/// So many nodes vanish at once, which the seed chooses, and the cluster comes to rest again.
pub fn lose(state: &mut ClusterState, count: usize, seed: u64) -> Result<Loss, Refusal> {
    let mut random = Random(seed);
    let mut left: Vec<NodeId> = state.nodes.keys().cloned().collect();
    let mut nodes = BTreeSet::new();
    while nodes.len() < count && !left.is_empty() {
        let place = random.next() % left.len() as u64;
        nodes.insert(left.swap_remove(usize::try_from(place).unwrap_or_default()));
    }
    carry_out(state, Command::SetNodesDown { nodes: nodes.iter().cloned().collect() })?;
    let braked = state.brake.is_some();
    if braked {
        carry_out(state, Command::ReleaseBrake)?;
    }
    for node in &nodes {
        carry_out(state, Command::SetNodeFenced { node: node.clone() })?;
    }
    settle(state, None, NOW);
    Ok(Loss { nodes, braked })
}

/// The replicas that run nowhere, each with why.
pub fn unplaced(state: &ClusterState) -> Vec<(Arc<Task>, Cause)> {
    let mut unplaced = Vec::new();
    for service in state.services.values() {
        let slots = Wanted::of(state, service, &NOW.into()).slots();
        for slot in slots.iter().filter(|slot| matches!(slot, Slot::Replica(_))) {
            let Some(task) = state.current_task(&service.id, slot) else { continue };
            let runs =
                task.status.state.is_terminal() || task.node.as_ref().is_some_and(|node| state.node_is_ready(node));
            if let Some(cause) = task.status.cause.clone().filter(|_| !runs) {
                unplaced.push((Arc::clone(task), cause));
            }
        }
    }
    unplaced
}

fn carry_out(state: &mut ClusterState, command: Command) -> Result<(), Refusal> {
    match apply(state, NOW, command) {
        Outcome::Applied | Outcome::Unchanged => Ok(()),
        Outcome::Refused(refusal) => Err(refusal),
    }
}

/// Without what its services share with the rest of a cluster, none of which says where they go.
fn by_itself(mut stack: StackSpec) -> StackSpec {
    stack.networks.clear();
    stack.files.clear();
    for service in stack.services.values_mut() {
        service.task = TaskSpec { networks: Vec::new(), files: Vec::new(), ..service.task.clone() };
    }
    for volume in stack.volumes.values_mut().filter(|volume| volume.external) {
        *volume = VolumeSpec::default();
    }
    stack
}

fn controller(id: PeerId, host: &NodeId) -> ControllerInfo {
    ControllerInfo {
        id,
        name: ControllerName::new("pretended").expect("letters are a name"),
        address: format!("{host}:0"),
        release: String::new(),
        protocol: crate::protocol::DATA,
        spare: false,
        leaving: false,
        silent_since: None,
        joined: NOW,
    }
}
