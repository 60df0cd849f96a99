//! A replica starts where it last ran, and so with its anonymous volumes, unless that node is drained.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use proptest::{collection::vec, prelude::*};
use roster_controller_core::{
    protocol::ANONYMOUS_VOLUMES,
    state::{
        ClusterState,
        command::{Change, Command},
    },
};
use roster_model::{
    cause::Cause,
    id::{NodeId, PeerId, Slot},
    node::{Availability, Capacity},
    spec::{Mount, ServiceSpec},
    task::{Desired, Task, TaskState},
};

use super::{acts::NODES, config, replay};
use crate::world::{World, service_id};

#[derive(Clone, Debug)]
enum Step {
    Apply {
        image: u8,
        replicas: u32,
    },
    /// Scales another service, which changes the nodes' ranks.
    Crowd {
        replicas: u32,
    },
    Availability {
        node: usize,
        availability: Availability,
    },
    Crash,
    /// Restarts the service, and rejects its tasks so often that the ones that ran leave the history.
    Reject,
}

fn step() -> impl Strategy<Value = Step> {
    let availability = prop::sample::select(vec![
        Availability::Active,
        Availability::Active,
        Availability::Pause,
        Availability::Drain,
    ]);
    prop_oneof![
        4 => (0..2_u8, 0..4_u32).prop_map(|(image, replicas)| Step::Apply { image, replicas }),
        2 => (0..5_u32).prop_map(|replicas| Step::Crowd { replicas }),
        4 => (0..NODES.len(), availability).prop_map(|(node, availability)| Step::Availability { node, availability }),
        2 => Just(Step::Crash),
        2 => Just(Step::Reject),
    ]
}

#[derive(Default)]
struct Simulation {
    world: World,
    /// The test's own record of the node on which each replica has last written.
    data: BTreeMap<Slot, NodeId>,
}

impl Simulation {
    fn new() -> Self {
        let mut this = Self::default();
        for node in NODES {
            this.world.register(node, Capacity { nano_cpus: 8_000_000_000, memory: 1 << 30 });
        }
        this
    }

    fn perform(&mut self, step: &Step) {
        match *step {
            Step::Apply { image, replicas } => {
                let mut spec = ServiceSpec::of_image(format!("db:{image}"), replicas);
                spec.task.mounts.push(Mount::volume(None, "/data".into()));
                self.world.put(&[("db", spec)], false);
            }
            Step::Crowd { replicas } => _ = self.world.put(&[("web", ServiceSpec::of_image("web", replicas))], false),
            Step::Availability { node, availability } => _ = self.world.set_availability(NODES[node], availability),
            Step::Crash => self.end_tasks(TaskState::Running, TaskState::Failed),
            Step::Reject => {
                _ = self.world.apply(Command::Restart {
                    services: [service_id("db")].into(),
                    tasks: [].into(),
                    images: Default::default(),
                })
            }
        }
        for _ in 0..14 {
            self.plan();
            if matches!(step, Step::Reject) {
                self.end_tasks(TaskState::Assigned, TaskState::Rejected);
            }
            self.world.simulate_agents();
            for task in self.tasks(TaskState::Running) {
                self.data.extend(task.node.clone().map(|node| (task.slot.clone(), node)));
            }
            self.world.advance(Duration::from_secs(120));
        }
        self.assert_none_waits_needlessly();
    }

    fn assert_none_waits_needlessly(&self) {
        for task in
            self.tasks(TaskState::Pending).iter().filter(|task| matches!(task.status.cause, Some(Cause::NoNode { .. })))
        {
            let last = self.data.get(&task.slot).map(|node| &self.world.state.nodes[node]);
            assert!(last.is_none_or(|node| node.availability == Availability::Drain), "{task:#?}");
        }
    }

    fn plan(&mut self) {
        for change in self.world.plan() {
            let Change::AssignTask { task, node, .. } = change else { continue };
            let (state, task) = (&self.world.state, &self.world.state.tasks[&task]);
            if let Some(last) = self.data.get(&task.slot).filter(|_| task.service == service_id("db")) {
                let is_drained = state.nodes[last].availability == Availability::Drain;
                assert!(node == *last || is_drained, "{} starts on {node}, but its data is on {last}", task.name());
            }
        }
    }

    fn tasks(&self, state: TaskState) -> Vec<Arc<Task>> {
        let all = self.world.state.tasks_of(&service_id("db"));
        all.filter(|task| task.status.state == state && task.desired == Desired::Run).cloned().collect()
    }

    fn end_tasks(&mut self, from: TaskState, to: TaskState) {
        for task in self.tasks(from) {
            let cause = Cause::Impossible { what: "running".to_owned(), reason: "it is broken".to_owned() };
            self.world.report(&task, to, Some(cause));
        }
    }
}

proptest! {
    #![proptest_config(config(128))]

    #[test]
    fn a_replica_returns_to_its_anonymous_volumes(steps in vec(step(), 1..30)) {
        let mut simulation = Simulation::new();
        steps.iter().for_each(|step| simulation.perform(step));
        let World { state, log, .. } = simulation.world;
        prop_assert_eq!(replay(ClusterState::default(), &log), state.encode());
        prop_assert_eq!(ClusterState::decode(&state.encode()).expect("a good snapshot"), state);
    }
}

#[test]
fn last_nodes_are_stored_only_if_all_controllers_can() {
    for protocol in [ANONYMOUS_VOLUMES - 1, ANONYMOUS_VOLUMES] {
        let mut simulation = Simulation::new();
        let (name, address, release) = ("c1".parse().unwrap(), "c1:7640".to_owned(), String::new());
        simulation.world.apply(Command::PutController {
            id: PeerId(1),
            name,
            address,
            release,
            protocol,
            spare: false,
        });
        for replicas in [1, 0] {
            simulation.perform(&Step::Apply { image: 0, replicas });
        }
        let (state, is_older) = (&simulation.world.state, protocol < ANONYMOUS_VOLUMES);
        assert_eq!(state.services[&service_id("db")].last_nodes.is_empty(), is_older);
    }
}
