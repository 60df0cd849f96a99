//! Cases of stable addresses that the planner's scenarios cannot express.

use std::net::Ipv4Addr;

use roster_controller_core::state::{
    ClusterState,
    command::{Change, Command, Outcome},
};
use roster_controller_planner::world::{World, connection, service_id, stack_of};
use roster_model::{
    node::Capacity,
    spec::{Mount, ServiceSpec},
};

fn db() -> ServiceSpec {
    let mut spec = ServiceSpec::of_image("db:1", 1);
    spec.task.mounts = vec![Mount::volume(Some("data".parse().unwrap()), "/data".into())];
    spec.task.networks = vec![connection("large")];
    spec
}

fn converge(world: &mut World) {
    for _ in 0..3 {
        world.plan();
        world.simulate_agents();
    }
}

fn address(world: &World, service: &str) -> Ipv4Addr {
    *world.state.tasks_of(&service_id(service)).last().unwrap().addresses.values().next().unwrap()
}

/// A cluster in which `db` has run and is stopped, and its reserved address.
fn stopped_db() -> (World, Ipv4Addr) {
    let mut world = World::default();
    world.register("a", Capacity { nano_cpus: 1 << 30, memory: 1 << 30 });
    world.put(&[("db", db())], false);
    converge(&mut world);
    world.apply(Command::Stop { services: [service_id("db")].into(), grace: None });
    converge(&mut world);
    assert_eq!(world.state.reservations.iter().count(), 1);
    let reserved = address(&world, "db");
    (world, reserved)
}

#[test]
fn reservations_are_stored_until_the_service_is_removed() {
    let (mut world, _) = stopped_db();
    assert_eq!(ClusterState::decode(&world.state.encode()).unwrap(), world.state);
    world.apply(Command::RemoveService { service: service_id("db") });
    world.advance(std::time::Duration::from_secs(600));
    converge(&mut world);
    assert_eq!(world.state.reservations, Default::default());
}

#[test]
fn a_static_address_takes_precedence_over_a_reservation() {
    let (mut world, reserved) = stopped_db();
    let mut web = ServiceSpec::of_image("web:1", 1);
    web.task.networks = vec![connection("large")];
    web.task.networks[0].address = Some(reserved);
    world.put(&[("db", db()), ("web", web)], false);
    converge(&mut world);
    assert_eq!(address(&world, "web"), reserved);
    assert_ne!(address(&world, "db"), reserved);
}

#[test]
fn an_address_that_the_network_now_excludes_is_not_reused() {
    let (mut world, reserved) = stopped_db();
    let mut stack = stack_of(&[("db", db())]);
    stack.networks.values_mut().next().unwrap().reserved.insert("printer".to_owned(), reserved);
    let put = Command::PutStack { stack, prune: false, base: None, record: None, found: Default::default() };
    assert_eq!(world.apply(put), Outcome::Applied);
    converge(&mut world);
    assert_ne!(address(&world, "db"), reserved);
}

/// A controller without a cluster has no member record that would show which release wrote its log.
#[test]
fn replaying_the_log_of_an_earlier_release_reserves_nothing() {
    let (world, reserved) = stopped_db();
    let mut replayed = World::default();
    for (_, mut entry) in world.log {
        if let Command::ApplyPlan { changes, .. } = &mut entry.command {
            changes.retain(|change| *change != Change::EnableStableAddresses);
        }
        replayed.apply(entry.command);
    }
    assert_eq!(replayed.state.reservations, Default::default());
    assert_ne!(address(&replayed, "db"), reserved);
}
