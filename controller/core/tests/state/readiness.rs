//! What readiness means to the state and the planner.

use std::time::Duration;

use roster_controller_planner::world::{World, service_id};
use roster_model::{
    node::{Availability, Capacity},
    spec::{Condition, Dependency, HealthTest, Healthcheck, ServiceSpec},
    task::{Readiness, Task, TaskState, TaskStatus},
};

fn probed(image: &str, replicas: u32) -> ServiceSpec {
    let mut spec = ServiceSpec::of_image(image, replicas);
    spec.task.readiness = Some(Healthcheck { test: HealthTest::Shell("true".into()), ..Healthcheck::default() });
    spec
}

fn world(services: &[(&str, ServiceSpec)]) -> World {
    let mut world = World::default();
    world.register("a", Capacity { nano_cpus: 4_000_000_000, memory: 1 << 30 });
    world.put(services, false);
    world.plan();
    world
}

fn newest(world: &World, service: &str) -> Task {
    Task::clone(world.state.tasks_of(&service_id(service)).max_by_key(|task| task.created).expect("a task"))
}

fn report(world: &mut World, task: &Task, readiness: Readiness, flapping: bool) {
    let status = TaskStatus { readiness, flapping, ..TaskStatus::new(TaskState::Running, task.created) };
    world.report_status(task, status);
}

#[test]
fn a_replica_that_is_not_ready_is_never_replaced_and_its_dependents_wait() {
    let mut web = ServiceSpec::of_image("web", 1);
    web.depends_on
        .insert("db".parse().unwrap(), Dependency { condition: Condition::Healthy, restart: false, required: true });
    let mut world = world(&[("db", probed("db", 1)), ("web", web)]);
    let db = newest(&world, "db");
    report(&mut world, &db, Readiness::NotReady, false);
    world.advance(Duration::from_secs(3600));
    world.plan();
    assert_eq!((newest(&world, "db").id, newest(&world, "web").node), (db.id.clone(), None));

    report(&mut world, &db, Readiness::Ready, false);
    world.plan();
    assert!(newest(&world, "web").node.is_some());
    report(&mut world, &db, Readiness::NotReady, false);
    assert_eq!(world.plan(), []);
    assert!(newest(&world, "db").status.has_come_up(), "autoscaling still counts its load");
}

#[test]
fn an_update_waits_for_readiness() {
    let mut world = world(&[("web", probed("web:1", 2))]);
    world.simulate_agents();
    world.put(&[("web", probed("web:2", 2))], false);
    world.plan();
    world.advance(Duration::from_secs(1));
    world.simulate_agents();
    world.plan();
    let updated = newest(&world, "web");
    report(&mut world, &updated, Readiness::NotReady, false);
    world.advance(Duration::from_secs(3600));
    assert_eq!(world.plan(), []);
    report(&mut world, &updated, Readiness::Ready, false);
    world.advance(Duration::from_secs(5));
    assert_ne!(world.plan(), []);
}

#[test]
fn flapping_readiness_has_one_event_when_it_begins_and_one_when_it_ends() {
    let mut world = world(&[("web", probed("web", 1))]);
    let task = newest(&world, "web");
    for change in 0..100 {
        report(&mut world, &task, [Readiness::Ready, Readiness::NotReady][change % 2], change >= 2);
    }
    report(&mut world, &task, Readiness::Ready, false);
    let events = world.state.events().map(|event| event.message.as_str()).filter(|message| message.contains("ready"));
    let expected = ["is ready", "is not ready", "keeps changing between ready and not ready", "is ready"];
    assert_eq!(events.collect::<Vec<_>>(), expected.map(|change| format!("web.1 {change} on a")));
}

#[test]
fn a_replica_that_has_lost_its_readiness_does_not_block_a_drain() {
    let mut world = world(&[("web", probed("web:1", 1))]);
    world.simulate_agents();
    world.put(&[("web", probed("web:2", 1))], false);
    for _ in 0..3 {
        world.advance(Duration::from_secs(1));
        world.plan();
        world.simulate_agents();
    }
    let updated = newest(&world, "web");
    assert!(updated.is_up() && updated.replaces.is_some());
    report(&mut world, &updated, Readiness::NotReady, false);
    world.register("b", Capacity { nano_cpus: 4_000_000_000, memory: 1 << 30 });
    world.set_availability("a", Availability::Drain);
    assert_ne!(world.plan(), []);
}
