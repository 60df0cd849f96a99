//! The warnings of a plan about data.

use roster_model::{
    node::NodeDescription,
    spec::{Mount, ServiceSpec},
};

use super::preview;
use crate::world::{World, stack_of};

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
