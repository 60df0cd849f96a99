//! The state does not grow while services are created and removed.

use roster_controller_core::state::Record;
use roster_controller_planner::world::World;
use roster_model::{
    id::{NetworkName, StackName},
    spec::{Connection, DEFAULT_NETWORK, NetworkSpec},
};

use super::*;

const SERVICES: usize = 50;

/// Services with unique names, each with a published port and an address on the stack's network.
fn put_stack(name: &StackName) -> Command {
    let network = NetworkName::of_stack(name, DEFAULT_NETWORK).expect("a name");
    let mut spec = publishing(None, None);
    spec.task.networks =
        vec![Connection { network: network.clone(), aliases: Default::default(), address: None, gateway_priority: 0 }];
    let services = (0..SERVICES).map(|number| (id(&format!("{name}-{number}")).name, spec.clone()));
    let mut stack = StackSpec::of_services(name.clone(), services.collect());
    stack.networks.insert(network, NetworkSpec::default());
    let record = Some(Record::new(&stack, "admin".to_owned(), None).expect("it can be encoded"));
    Command::PutStack { stack, prune: false, base: None, record, found: Default::default() }
}

fn apply_and_converge(world: &mut World, command: Command) {
    assert_eq!(world.apply(command), Outcome::Applied);
    assert!((0..10).any(|_| world.plan().is_empty() && !world.simulate_agents()), "it does not converge");
}

#[test]
fn removed_services_leave_only_their_events() {
    let mut world = World::default();
    world.register("a", Capacity { nano_cpus: 4_000_000_000, memory: 1 << 30 });
    for round in 0..4 {
        let stack: StackName = format!("stack{round}").parse().expect("a name");
        apply_and_converge(&mut world, put_stack(&stack));
        let running = world.state.tasks.values().filter(|task| task.is_up() && !task.addresses.is_empty());
        assert_eq!(running.count(), SERVICES);
        apply_and_converge(&mut world, Command::RemoveStack { stack });

        // Every other field must be empty again, including indexes. The timeline's limit has a test of its own.
        let ClusterState { version, plan_base, intent_base, nodes, timeline, .. } = world.state.clone();
        let mut expected = ClusterState::default();
        (expected.version, expected.plan_base, expected.intent_base) = (version, plan_base, intent_base);
        (expected.nodes, expected.timeline) = (nodes, timeline);
        assert_eq!(world.state, expected);
    }
}
