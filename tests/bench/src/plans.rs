//! Planning time by number of nodes. The planner is pure and runs in this process.

use std::{collections::BTreeMap, time::Instant};

use roster_controller_core::state::{
    ClusterState,
    command::{Change, Command, Entry},
};
use roster_controller_planner::PlanCache;
use roster_model::{
    id::{NodeId, Version},
    node::{Capacity, NodeDescription},
    spec::{ServiceSpec, StackSpec},
    task::{TaskReport, TaskState, TaskStatus},
    time::Timestamp,
};

use super::median;

/// Number of nodes and tasks per node, up to the maximum that a cluster may have.
pub const SIZES: [(usize, usize); 6] = [(10, 20), (100, 20), (500, 20), (1_000, 20), (2_500, 20), (5_000, 10)];
pub const ROUNDS: usize = 9;

#[derive(Clone, Copy, Debug)]
pub struct Took {
    /// Milliseconds for a plan with nothing to do.
    pub at_rest: f64,
    /// Milliseconds for a plan that places a lost node's tasks elsewhere.
    pub node_lost: f64,
    /// Microseconds per task when all tasks are new.
    pub placing: f64,
}

#[derive(Debug, Default)]
struct World {
    state: ClusterState,
    /// The plan cache that the leader keeps.
    memory: PlanCache,
    seed: u64,
}

impl World {
    const NOW: Timestamp = Timestamp(1_000_000_000_000);

    fn apply(&mut self, command: Command) {
        let version = Version(self.state.version.0 + 1);
        self.state.apply(version, &Entry::new(Self::NOW, command));
    }

    fn plan(&mut self) -> (Vec<Change>, Version, f64) {
        self.seed += 1;
        let began = Instant::now();
        let plan = self.memory.plan(&self.state, &Self::NOW.into(), self.seed);
        (plan.changes, plan.base, began.elapsed().as_secs_f64() * 1000.0)
    }

    /// Plans until nothing is left to do, with agents that execute everything instantly. Returns the planning time in
    /// seconds.
    fn settle(&mut self) -> Result<f64, String> {
        let mut all = 0.0;
        // A plan is limited to a few thousand changes.
        for _ in 0..1_000 {
            let (changes, base, took) = self.plan();
            all += took / 1000.0;
            if changes.is_empty() {
                return Ok(all);
            }
            self.apply(Command::ApplyPlan { base, changes });
            self.report();
        }
        Err("the plans never came to an end".to_owned())
    }

    fn report(&mut self) {
        let waiting = self.state.tasks.values().filter(|task| task.status.state < TaskState::Running);
        let mut by_node: BTreeMap<NodeId, Vec<TaskReport>> = BTreeMap::new();
        for task in waiting {
            if let Some(node) = &task.node {
                let mut status = TaskStatus::new(TaskState::Running, Self::NOW);
                status.started = Some(Self::NOW);
                by_node.entry(node.clone()).or_default().push(TaskReport { task: task.id.clone(), status });
            }
        }
        for (node, reports) in by_node {
            self.apply(Command::Report { node, reports });
        }
    }
}

fn node_id(number: usize) -> NodeId {
    NodeId::new(format!("n{number}")).expect("a name")
}

/// Builds a cluster. Also returns the placement time per task, in microseconds.
fn world(nodes: usize, tasks_per_node: usize) -> Result<(World, f64), String> {
    let mut world = World::default();
    let capacity = Capacity { nano_cpus: 8_000_000_000, memory: 16 << 30 };
    let description = NodeDescription {
        hostname: "n".to_owned(),
        capacity,
        agent_version: env!("CARGO_PKG_VERSION").to_owned(),
        ..NodeDescription::default()
    };
    world.apply(Command::RegisterNode { node: node_id(0), description: description.into() });
    let generation = world.state.nodes.get(&node_id(0)).map_or(Version(0), |node| node.generation);
    world.apply(Command::SettleNode { node: node_id(0), generation });
    let first = world.state.nodes.get(&node_id(0)).cloned().ok_or("the first node was not taken")?;
    for number in 1..nodes {
        let mut node = (*first).clone();
        node.id = node_id(number);
        world.state.nodes.insert(node.id.clone(), node.into());
    }
    // Several services, as in a real cluster of that size.
    let replicas = tasks_per_node * nodes;
    let each = u32::try_from(replicas.div_ceil(10)).map_err(|error| error.to_string())?;
    let services = (0..10).map(|number| {
        let name = format!("s{number}").parse().expect("a name");
        (name, ServiceSpec::of_image("image", each))
    });
    let stack = StackSpec::of_services("bench".parse().expect("a name"), services.collect());
    world.apply(Command::PutStack { stack, prune: false, base: None, record: None, found: Default::default() });
    let took = world.settle()?;
    let running = world.state.tasks.values().filter(|task| task.status.state == TaskState::Running).count();
    if running == replicas {
        Ok((world, took * 1e6 / replicas as f64))
    } else {
        Err(format!("{running} of {replicas} tasks run"))
    }
}

pub fn measure(nodes: usize, tasks_per_node: usize) -> Result<Took, String> {
    let (mut world, placing) = world(nodes, tasks_per_node)?;
    let at_rest: Vec<f64> = (0..ROUNDS).map(|_| world.plan().2).collect();
    let mut lost = Vec::new();
    for number in 0..ROUNDS.min(nodes / 4) {
        world.apply(Command::SetNodesDown { nodes: vec![node_id(number)] });
        let (changes, _, took) = world.plan();
        let placed = changes.iter().filter(|change| matches!(change, Change::CreateTask { .. })).count();
        if placed < tasks_per_node {
            return Err(format!("only {placed} tasks of a lost node are placed again"));
        }
        lost.push(took);
        world.settle()?;
    }
    let middle = |values| median(values).ok_or_else(|| "no rounds".to_owned());
    Ok(Took { at_rest: middle(at_rest)?, node_lost: middle(lost)?, placing })
}

/// The exponent of growth between two sizes: 1 is linear.
pub fn growth((small, took_small): (usize, f64), (large, took_large): (usize, f64)) -> f64 {
    (took_large / took_small).ln() / (large as f64 / small as f64).ln()
}
