use roster_controller_planner::world::{World, node_id, service_id};
use roster_model::{node::NodeDescription, spec::ServiceSpec};

use super::*;

const IMAGE: &str = "web:1";
const BOTH: [&str; 2] = ["aarch64", "x86_64"];

/// Two nodes, and a service whose two replicas are not placed yet.
fn world() -> World {
    let mut world = World::default();
    for (node, architecture) in [("amd", "x86_64"), ("arm", "aarch64")] {
        world.describe(node, NodeDescription { architecture: architecture.to_owned(), ..Default::default() });
    }
    world.put(&[("web", ServiceSpec::of_image(IMAGE, 2))], false);
    world
}

fn set(names: &[&str]) -> Architectures {
    names.iter().map(ToString::to_string).collect()
}

/// Both nodes have responded.
fn seen(given: bool, holders: &[(&str, &[&str])]) -> Seen {
    let mut seen = Seen::default();
    seen.given = given;
    seen.holders = holders.iter().map(|(node, reported)| (node_id(node), set(reported))).collect();
    seen.responded = Arc::new(["amd", "arm"].map(node_id).into());
    seen
}

fn decided(world: &World, seen: &Seen, registry: Registry) -> Option<Architectures> {
    decide(&world.state, IMAGE, &[&world.state.services[&service_id("web")]], seen, registry)
}

#[test]
fn a_loaded_image_is_for_what_the_nodes_report() {
    let loaded = |holders| decided(&world(), &seen(true, holders), Registry::Unknown);
    assert_eq!(loaded(&[("amd", &["x86_64"])]), Some(set(&["x86_64"])));
    assert_eq!(loaded(&[("amd", &["x86_64"]), ("arm", &["aarch64"])]), Some(set(&BOTH)));
    // An earlier release stored an archive on nodes of every architecture.
    assert_eq!(loaded(&[("amd", &["x86_64"]), ("arm", &["x86_64"])]), Some(set(&["x86_64"])));
    // The image states no architecture.
    assert_eq!(loaded(&[("amd", &["x86_64"]), ("arm", &[])]), Some(set(&BOTH)));
}

#[test]
fn a_pulled_variant_says_nothing_about_the_others_unless_nodes_cannot_pull() {
    let (mut world, pulled) = (world(), seen(false, &[("amd", &["x86_64"])]));
    assert_eq!(decided(&world, &pulled, Registry::Unknown), None);
    assert_eq!(decided(&world, &pulled, Registry::Lists(set(&BOTH))), Some(set(&BOTH)));
    assert_eq!(decided(&world, &pulled, Registry::Refuses), Some(set(&["x86_64"])));
    assert_eq!(decided(&world, &seen(false, &[]), Registry::Refuses), None);
    world.note_architectures(IMAGE, &BOTH);
    assert_eq!(decided(&world, &pulled, Registry::Unknown), Some(set(&BOTH)));
}

#[test]
fn an_architecture_stays_while_its_node_is_silent() {
    let (mut world, mut seen) = (world(), seen(true, &[("amd", &["x86_64"])]));
    world.note_architectures(IMAGE, &BOTH);
    assert_eq!(decided(&world, &seen, Registry::Unknown), Some(set(&["x86_64"])));
    seen.responded = Arc::new([node_id("amd")].into());
    assert_eq!(decided(&world, &seen, Registry::Unknown), Some(set(&BOTH)));
}

#[test]
fn an_architecture_stays_while_a_replica_runs_on_it() {
    let mut world = world();
    world.plan();
    world.simulate_agents();
    assert_eq!(decided(&world, &seen(false, &[]), Registry::Lists(set(&["x86_64"]))), Some(set(&BOTH)));
}
