//! The warnings of a plan about data.

use roster_controller_core::state::command::Command;
use roster_model::{
    node::NodeDescription,
    spec::{Mount, ServiceSpec},
};

use super::{effects, preview};
use crate::world::{World, service_id, stack_of};

fn spec(volume: Option<&str>, replicas: u32) -> ServiceSpec {
    let mut spec = ServiceSpec::of_image("db:1", replicas);
    spec.task.mounts.push(Mount::volume(volume.map(|name| name.parse().unwrap()), "/data".into()));
    spec
}

fn running(spec: ServiceSpec) -> World {
    let mut world = World::default();
    world.describe("a", NodeDescription::default());
    world.put(&[("db", spec)], false);
    world.plan();
    world.simulate_agents();
    world
}

fn warnings(world: &World, services: &[(&str, ServiceSpec)], prune: bool) -> String {
    let plan = preview(&world.state, &stack_of(services), prune, world.now).unwrap();
    plan.services.into_iter().flat_map(|service| service.warnings).collect::<Vec<_>>().join("\n")
}

#[test]
fn a_changed_volume_is_reported_with_the_commands_that_copy_it() {
    let change = |old, new| warnings(&running(spec(old, 1)), &[("db", spec(new, 1))], false);
    assert_eq!(
        change(Some("old"), Some("new")),
        "/data gets the new volume new; its data stays in old on a. To copy it: `rctl stop s/db`, \
         `rctl volume export --node a old | rctl volume import --node a new -`, then apply"
    );
    assert!(change(Some("old"), Some("db-{{.Task.Slot}}")).contains("import --node a db-1 -"));
    assert!(change(None, Some("new")).contains("export --node a _s_db.1_"));
    assert!(change(Some("old"), None).ends_with("its data stays in old on a"));
    assert_eq!(change(Some("db-1"), Some("db-{{.Task.Slot}}")), "");
}

#[test]
fn a_renamed_service_is_a_second_writer_unless_the_old_one_is_pruned() {
    let (world, both) = (running(spec(Some("data"), 1)), ["pg", "db"].map(|name| (name, spec(Some("data"), 1))));
    let warning = warnings(&world, &both[..1], false);
    assert!(warning.contains("s/db also writes to volume data") && warning.contains("--prune"), "{warning}");
    assert_eq!([warnings(&world, &both[..1], true), warnings(&world, &both, false)], ["", ""]);
}

#[test]
fn scaling_warns_when_a_volume_gets_its_second_writer() {
    let warns = |volume, from| {
        let world = running(spec(Some(volume), from));
        let scale = Command::Scale { replicas: [(service_id("db"), from + 1)].into() };
        let plans = effects(&world.state, scale, &[service_id("db")].into(), world.now).unwrap();
        plans[0].warnings.iter().any(|warning| warning.contains("its replicas all write to"))
    };
    assert_eq!([warns("data", 1), warns("data", 2), warns("db-{{.Task.Slot}}", 1)], [true, false, false]);
}
