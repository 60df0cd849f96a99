//! Which volumes get snapshots, when, and which snapshots stay.

use std::time::Duration;

use roster_controller_core::state::{
    CopyReason, Record, SnapshotStep,
    command::{Command, DataInventory},
};
use roster_controller_planner::{
    dry_run,
    world::{World, anonymous_volume, service_id, stack_of},
};
use roster_model::{
    id::{Slot, VolumeName},
    node::{Capacity, NodeState},
    spec::{Mode, Mount, ServiceSpec, SnapshotPolicy, StackSpec},
    task::{Health, TaskState, TaskStatus},
    time::Timestamp,
};

use super::{SnapshotRequest, schedule};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

fn name(text: &str) -> VolumeName {
    text.parse().unwrap()
}

fn anonymous() -> VolumeName {
    anonymous_volume(&service_id("queue"), &Slot::Replica(1))
}

fn service(version: u32, volumes: &[Option<&str>]) -> ServiceSpec {
    let mut spec = ServiceSpec::of_image(format!("app:{version}"), 1);
    for volume in volumes {
        spec.task.mounts.push(Mount::volume(volume.map(name), format!("/{}", volume.unwrap_or("data")).into()));
    }
    spec
}

/// A stack with `x-snapshots: 1h` at the top, as the Compose reader and rctl send it. `cache` is exempt.
fn stack(version: u32) -> StackSpec {
    let policy = Some(SnapshotPolicy::new(HOUR));
    let mut stack = stack_of(&[
        ("db", service(version, &[Some("rows"), Some("cache")])),
        ("web", service(version, &[Some("project-uploads")])),
        ("queue", service(version, &[None])),
    ]);
    stack.snapshots = policy;
    stack.volumes.get_mut(&name("rows")).unwrap().snapshots = policy;
    stack.volumes.get_mut(&name("cache")).unwrap().no_snapshots = true;
    stack
}

fn apply(world: &mut World, stack: StackSpec) {
    let record = Some(Record::new(&stack, "admin/root".to_owned(), None).unwrap());
    world.apply(Command::PutStack { stack, prune: false, base: None, record, found: Box::default() });
    for _ in 0..8 {
        world.plan();
        world.simulate_agents();
    }
}

fn running(stack: StackSpec) -> World {
    let mut world = World::default();
    world.advance(HOUR * 100);
    for node in ["a", "b", "c"] {
        world.register(node, Capacity { nano_cpus: 8_000_000_000, memory: 1 << 30 });
    }
    apply(&mut world, stack);
    let task = world.state.tasks_of(&service_id("queue")).next().unwrap().clone();
    world.report_volume(&task, true);
    world
}

fn due(world: &World) -> Vec<VolumeName> {
    let mut due: Vec<_> = schedule::due(&world.state, world.now).into_iter().cloned().collect();
    due.sort();
    due
}

/// Returns the name of the snapshot of `rows`.
fn take(world: &mut World, reason: CopyReason, revision: Option<Timestamp>) -> VolumeName {
    for volume in [name("rows"), name("project-uploads"), anonymous()] {
        world.advance_snapshot(&volume, reason, revision);
        world.advance_snapshot(&volume, reason, revision);
    }
    world.state.automatic_snapshots(&name("rows"))[0].name.clone()
}

fn latest_revision(world: &World) -> Timestamp {
    world.state.history.values().next().unwrap().revisions.last().unwrap().at
}

/// Applies the version after this delay, and returns the snapshot from before it.
fn deploy(world: &mut World, delay: Duration, version: u32) -> VolumeName {
    world.advance(delay);
    let revision = latest_revision(world);
    let snapshot = take(world, CopyReason::BeforeRevision(version), Some(revision));
    apply(world, stack(version));
    snapshot
}

fn is_restorable(world: &World, snapshot: &VolumeName) -> bool {
    world.state.volume_copies.get(snapshot).is_some_and(|copy| copy.is_restorable())
}

#[test]
fn the_key_of_a_stack_covers_what_it_writes_at_one_moment() {
    let mut world = running(stack(1));
    assert_eq!(due(&world), []);
    world.advance(MINUTE);
    let all = [anonymous(), name("project-uploads"), name("rows")];
    assert_eq!(due(&world), all);
    assert_eq!(schedule::together_with(&world.state, &all[2], world.now).len(), 3);

    let volumes = all.iter().map(|name| (name.clone(), None)).collect();
    let request = SnapshotRequest { volumes, reason: CopyReason::Schedule, label: None, revision: None };
    let groups = request.groups(&world.state).unwrap();
    assert_eq!(groups.into_iter().flat_map(|group| group.volumes).collect::<Vec<_>>(), all);

    world.report_project_directory(&all[1], true);
    assert_eq!(due(&world), [anonymous(), name("rows")]);

    // A volume that has failed is retried alone.
    let step = SnapshotStep::Miss { volume: anonymous(), cause: "the disk is full".to_owned() };
    world.apply(Command::AdvanceSnapshot { step });
    assert_eq!(schedule::together_with(&world.state, &all[0], world.now), [&all[0]]);
    take(&mut world, CopyReason::Schedule, None);
    assert_eq!(due(&world), []);
}

#[test]
fn a_shorter_interval_does_not_pause_the_other_volumes() {
    let mut stack = stack(1);
    stack.volumes.get_mut(&name("rows")).unwrap().snapshots = Some(SnapshotPolicy::new(MINUTE));
    let mut world = running(stack);
    world.advance(MINUTE);
    let (rows, uploads) = (name("rows"), name("project-uploads"));
    assert_eq!(schedule::together_with(&world.state, &rows, world.now), [&rows]);
    assert!(schedule::together_with(&world.state, &uploads, world.now).contains(&&rows));
}

#[test]
fn the_first_snapshot_waits_for_the_replica_but_not_forever() {
    let mut world = running(stack(1));
    let task = world.state.tasks_of(&service_id("db")).next().unwrap().clone();
    let starting = TaskStatus { health: Health::Starting, ..TaskStatus::new(TaskState::Running, world.now) };
    world.report_status(&task, starting);
    world.advance(MINUTE * 10);
    assert_eq!(due(&world), [anonymous(), name("project-uploads")]);
    world.advance(HOUR);
    assert!(due(&world).contains(&name("rows")));
}

#[test]
fn a_snapshot_on_a_lost_node_is_replaced() {
    let mut world = running(stack(1));
    world.advance(MINUTE);
    let snapshot = take(&mut world, CopyReason::Schedule, None);
    let node = world.state.volume_copies[&snapshot].node.clone();
    world.set_node(node.as_str(), NodeState::Down);
    assert!(!due(&world).contains(&name("rows")), "the host may only be rebooting");
    world.advance(MINUTE * 2);
    assert!(due(&world).contains(&name("rows")));
}

#[test]
fn the_snapshot_from_before_a_series_of_repairs_stays_for_a_day() {
    let mut world = running(stack(1));
    let first_of_the_day = deploy(&mut world, MINUTE, 2);
    let good = deploy(&mut world, HOUR * 3, 3);
    let repairs: Vec<_> = (4..8).map(|version| deploy(&mut world, MINUTE, version)).collect();
    assert!(is_restorable(&world, &first_of_the_day) && is_restorable(&world, &good));
    assert!(!is_restorable(&world, &repairs[0]));

    deploy(&mut world, HOUR * 25, 8);
    assert!(!is_restorable(&world, &first_of_the_day) && !is_restorable(&world, &good));
}

#[test]
fn a_revision_ends_with_the_last_snapshot_before_it_in_the_log() {
    let mut world = running(stack(1));
    let revision = latest_revision(&world);
    // The change after this snapshot is refused, and a later one skips its snapshot.
    take(&mut world, CopyReason::BeforeRevision(2), Some(revision));
    let last = take(&mut world, CopyReason::Schedule, None);
    let two_hours = i64::try_from((HOUR * 2).as_micros()).unwrap();
    world.set_clock(two_hours);
    apply(&mut world, stack(2));
    world.set_clock(-two_hours);
    take(&mut world, CopyReason::Schedule, None);
    let rows = name("rows");
    let marked: Vec<_> = world.state.copies_of(&rows).filter(|copy| copy.revisions.contains(&revision)).collect();
    assert_eq!(marked.iter().map(|copy| &copy.name).collect::<Vec<_>>(), [&last]);
}

#[test]
fn the_plan_names_the_data_that_snapshots_leave_out() {
    let world = running(stack(1));
    let plan = |stack: &StackSpec| {
        dry_run(&world.state, stack, false, DataInventory::default(), &Default::default(), world.now).unwrap().0
    };
    assert!(!plan(&stack(1)).changes_anything());
    let updated = plan(&stack(2));
    assert_eq!(updated.coverage.gaps, Vec::<String>::new());
    assert_eq!(updated.volumes_to_snapshot().count(), 3);

    let mut per_volume = StackSpec { snapshots: None, ..stack(1) };
    let mut agent = service(1, &[Some("positions"), Some("nfs-photos")]);
    agent.mode = Mode::Global;
    let more = stack_of(&[("agent", agent)]);
    per_volume.services.extend(more.services);
    per_volume.volumes.extend(more.volumes);
    let gaps = plan(&per_volume).coverage.gaps;
    let subjects =
        ["volume positions", "volume nfs-photos", "the anonymous volumes of queue", "volume project-uploads"];
    assert_eq!(gaps.len(), subjects.len(), "{gaps:#?}");
    for (gap, subject) in gaps.iter().zip(subjects) {
        assert!(gap.starts_with(subject), "{gaps:#?}");
    }
}
