//! Random histories around an upgrade of the controllers, in which one node keeps the agent of the previous release.

use std::time::Duration;

use proptest::{collection::vec, prelude::*};
use roster_controller_core::{
    protocol::{PROTOCOL, PROTOCOLS},
    state::command::Command,
};
use roster_model::{
    id::PeerId,
    node::{Capacity, NodeDescription},
    spec::TaskSpec,
};

use super::{
    acts::{Act, NODES, SERVICES, act, perform, spec},
    assert_converges, config,
    rules::assert_invariants,
};
use crate::world::{World, node_id};

const OLD_NODE: &str = NODES[1];
const CAPACITY: Capacity = Capacity { nano_cpus: 1_000_000_000, memory: 1 << 30 };

fn set_protocol(world: &mut World, protocol: u32) {
    let (name, address, release) = ("controller".parse().expect("a name"), String::new(), String::new());
    world.apply(Command::PutController { id: PeerId(1), name, address, release, protocol, spare: false });
}

fn register_old_node(world: &mut World) {
    let agent_version = "0.7.0".to_owned();
    world.describe(OLD_NODE, NodeDescription { capacity: CAPACITY, agent_version, ..NodeDescription::default() });
}

/// Performs the action, except that the old node's agent is never replaced.
fn perform_beside_old_node(world: &mut World, act: &Act) {
    match *act {
        Act::Node { node, up: true } | Act::PlanStale { node } if NODES[node] == OLD_NODE => register_old_node(world),
        _ => perform(world, act),
    }
}

fn stored_specs(world: &World) -> impl Iterator<Item = &TaskSpec> {
    world.state.services.values().flat_map(|service| service.specs.values()).map(AsRef::as_ref)
}

proptest! {
    #![proptest_config(config(96))]

    #[test]
    fn an_old_agent_gets_only_specs_from_before_the_upgrade(acts in vec(act(), 1..60)) {
        let mut world = World::default();
        world.advance(Duration::from_secs(1_000_000));
        set_protocol(&mut world, *PROTOCOLS.start());
        register_old_node(&mut world);
        world.register(NODES[0], CAPACITY);
        // `assert_order_holds` describes only the first start of `late`, and not the repair of its replicas.
        for (service, name) in SERVICES.into_iter().enumerate().filter(|(_, name)| *name != "late") {
            world.put(&[(name, spec(service, 2, 0, 1))], false);
        }
        for act in [Act::Plan, Act::SimulateAgents, Act::Plan, Act::SimulateAgents] {
            perform(&mut world, &act);
        }
        let old_specs: Vec<TaskSpec> = stored_specs(&world).cloned().collect();

        set_protocol(&mut world, PROTOCOL);
        for act in &acts {
            perform_beside_old_node(&mut world, act);
            assert_invariants(&world, act);
            for task in world.state.tasks_on(&node_id(OLD_NODE)) {
                let spec = world.state.task_spec(task).expect("a live task has its spec");
                prop_assert!(old_specs.contains(spec), "{} has a new spec after {act:?}", task.name());
            }
        }
        assert_converges(&mut world);
    }
}
