//! Which volumes get default copies, when and where, and which copies stay.

use std::{collections::BTreeMap, time::Duration};

use roster_controller_core::{
    protocol::RELEASE_0_8,
    state::{CopyReason, Record, SnapshotStep, command::Command},
};
use roster_controller_planner::{
    Revert,
    world::{World, anonymous_volume, service_id, stack_of},
};
use roster_model::{
    id::{PeerId, Slot, VolumeName},
    node::{Capacity, NodeState},
    report::CopyRole,
    spec::{Mount, ServiceSpec, SnapshotPolicy, StackSpec},
    task::{Health, TaskState, TaskStatus},
};

use super::{DefaultSchedule, Intervals, LONG_PAUSE, PastAttempts, SHORT_PAUSE};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

fn rows() -> VolumeName {
    "rows".parse().unwrap()
}

fn anonymous() -> VolumeName {
    anonymous_volume(&service_id("queue"), &Slot::Replica(1))
}

fn stack(version: u32) -> StackSpec {
    let service = |volume: Option<VolumeName>| {
        let mut spec = ServiceSpec::of_image(format!("app:{version}"), 1);
        spec.task.mounts.push(Mount::volume(volume, "/data".into()));
        spec
    };
    stack_of(&[("db", service(Some(rows()))), ("queue", service(None))])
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

fn schedule(world: &World) -> DefaultSchedule<'_> {
    DefaultSchedule::new(&world.state, Intervals::new(HOUR), world.now)
}

fn due(world: &World) -> Vec<VolumeName> {
    schedule(world).due(&BTreeMap::new()).into_iter().cloned().collect()
}

fn obstacle(world: &World) -> String {
    schedule(world).describe_obstacle(&rows(), None).unwrap_or_default()
}

/// Returns the name of the new copy.
fn take(world: &mut World, volume: &VolumeName, reason: CopyReason) -> VolumeName {
    world.advance_snapshot(volume, reason, None);
    world.advance_snapshot(volume, reason, None);
    world.state.copies_of(volume).max_by_key(|copy| copy.order()).unwrap().name.clone()
}

fn role(world: &World, copy: &VolumeName) -> CopyRole {
    world.state.volume_copies[copy].role
}

fn owner(world: &World, volume: &VolumeName) -> String {
    world.state.owner_of(volume).unwrap().0.to_string()
}

#[test]
fn data_is_copied_after_five_minutes_and_then_every_hour() {
    let mut world = running(stack(1));
    world.advance(MINUTE * 4);
    assert_eq!((due(&world), obstacle(&world)), (vec![], "it is new".to_owned()));
    world.advance(MINUTE);
    assert_eq!(due(&world), [rows(), anonymous()]);
    take(&mut world, &rows(), CopyReason::DefaultCopy);
    take(&mut world, &anonymous(), CopyReason::DefaultCopy);
    world.advance(MINUTE * 59);
    assert_eq!((due(&world), obstacle(&world)), (vec![], String::new()));
    world.advance(MINUTE);
    assert_eq!(due(&world), [rows(), anonymous()]);
}

#[test]
fn the_first_copy_waits_for_the_replica_but_not_forever() {
    let mut world = running(stack(1));
    let task = world.state.tasks_of(&service_id("db")).next().unwrap().clone();
    let starting = TaskStatus { health: Health::Starting, ..TaskStatus::new(TaskState::Running, world.now) };
    world.report_status(&task, starting);
    world.advance(MINUTE * 30);
    assert_eq!(due(&world), [anonymous()]);
    world.advance(MINUTE * 30);
    assert_eq!(due(&world), [rows(), anonymous()]);
}

#[test]
fn one_complete_copy_exists_while_the_other_is_updated_or_fails() {
    let mut world = running(stack(1));
    let [first, second, third] = [(); 3].map(|()| take(&mut world, &rows(), CopyReason::DefaultCopy));
    let roles = [&first, &second, &third].map(|copy| role(&world, copy));
    assert_eq!(roles, [CopyRole::Discarded, CopyRole::Expired, CopyRole::Automatic]);

    world.advance_snapshot(&rows(), CopyReason::DefaultCopy, None);
    let incoming = world.state.copies_of(&rows()).find(|copy| copy.role == CopyRole::Incoming).unwrap().name.clone();
    world.apply(Command::AdvanceSnapshot { step: SnapshotStep::Abort { copies: [incoming.clone()].into() } });
    assert_eq!([role(&world, &third), role(&world, &incoming)], [CopyRole::Automatic, CopyRole::Expired]);

    take(&mut world, &rows(), CopyReason::Manual);
    assert_eq!([role(&world, &third), role(&world, &incoming)], [CopyRole::Automatic, CopyRole::Expired]);
}

#[test]
fn a_pause_that_is_too_short_makes_the_copy_daily_until_it_suffices_again() {
    let mut world = running(stack(1));
    take(&mut world, &rows(), CopyReason::DefaultCopy);
    world.advance(HOUR);
    let mut past = PastAttempts::default();
    // The pause of the next attempt, if one is due.
    let next_pause = |world: &World, past: &PastAttempts| {
        let (schedule, past_attempts) = (schedule(world), BTreeMap::from([(rows(), past.clone())]));
        let is_due = schedule.due(&past_attempts).contains(&&rows());
        is_due.then(|| schedule.group(&rows(), &past_attempts).unwrap().max_pause)
    };
    for _ in 0..2 {
        assert_eq!(next_pause(&world, &past), Some(SHORT_PAUSE));
        past.record_exceeded_pause(SHORT_PAUSE, world.now);
        assert_eq!(next_pause(&world, &past), None);
        world.advance(HOUR);
    }
    assert_eq!(next_pause(&world, &past), None, "the last copy is not a day old");
    world.advance(HOUR * 21);
    assert_eq!(next_pause(&world, &past), Some(LONG_PAUSE));

    past.record_exceeded_pause(LONG_PAUSE, world.now);
    assert!(schedule(&world).describe_obstacle(&rows(), Some(&past)).unwrap().contains("longer `max_pause`"));
    world.advance(HOUR * 23);
    assert_eq!(next_pause(&world, &past), None);
    world.advance(HOUR);
    assert_eq!(next_pause(&world, &past), Some(LONG_PAUSE));

    take(&mut world, &rows(), CopyReason::DefaultCopy);
    past.record_copy(Some(Duration::from_millis(300)));
    world.advance(HOUR);
    assert_eq!(next_pause(&world, &past), Some(SHORT_PAUSE));
}

#[test]
fn nothing_is_copied_or_recorded_before_all_controllers_are_upgraded() {
    let mut world = running(stack(1));
    world.advance(HOUR);
    let controller = |protocol| Command::PutController {
        id: PeerId(1),
        name: "a".parse().unwrap(),
        address: String::new(),
        release: String::new(),
        protocol,
        spare: false,
    };
    world.apply(controller(RELEASE_0_8 - 1));
    assert_eq!((due(&world), obstacle(&world)), (vec![], "an upgrade is under way".to_owned()));
    let snapshot = take(&mut world, &rows(), CopyReason::Manual);
    assert_eq!(world.state.volume_copies[&snapshot].volume_node, None);
    apply(&mut world, StackSpec { no_default_copies: true, ..stack(1) });
    world.apply(controller(RELEASE_0_8));
    assert_eq!(due(&world), [rows(), anonymous()]);
}

#[test]
fn opting_out_deletes_the_copy_unless_the_node_is_down_and_outlasts_the_stack() {
    let mut world = running(stack(1));
    world.advance(HOUR);
    let copy = take(&mut world, &rows(), CopyReason::DefaultCopy);
    apply(&mut world, StackSpec { no_default_copies: true, ..stack(1) });
    assert_eq!(due(&world), []);
    assert_eq!(schedule(&world).obsolete_copies(), [copy].into());

    apply(&mut world, StackSpec { no_default_copies: true, services: BTreeMap::new(), ..stack(1) });
    assert!(world.state.volumes[&rows()].no_default_copy);
    world.set_node(&owner(&world, &rows()), NodeState::Down);
    assert_eq!(schedule(&world).obsolete_copies(), [].into());
}

#[test]
fn a_default_copy_is_no_snapshot_of_a_revision_and_ends_with_the_first_scheduled_one() {
    let mut world = running(stack(1));
    let revision = world.state.history.values().next().unwrap().revisions.last().unwrap().at;
    for _ in 0..2 {
        world.advance_snapshot(&rows(), CopyReason::BeforeRevision(2), Some(revision));
    }
    let copy = take(&mut world, &rows(), CopyReason::DefaultCopy);
    let mut with_policy = stack(2);
    with_policy.volumes.get_mut(&rows()).unwrap().snapshots = Some(SnapshotPolicy::new(HOUR));
    apply(&mut world, with_policy);
    assert!(world.state.volume_copies[&copy].revisions.is_empty());
    world.advance(HOUR);
    assert_eq!(due(&world), [anonymous()]);
    assert_eq!(schedule(&world).obsolete_copies(), [copy].into());
}

#[test]
fn a_revert_prefers_a_snapshot_to_a_newer_default_copy_unless_the_node_is_lost() {
    let mut world = running(stack(1));
    let snapshot = take(&mut world, &rows(), CopyReason::Manual);
    let copy = take(&mut world, &rows(), CopyReason::DefaultCopy);
    assert_eq!(Revert::select(&world.state, &rows()).unwrap().name, snapshot);
    world.set_node(&owner(&world, &rows()), NodeState::Down);
    assert_eq!(Revert::select(&world.state, &rows()).unwrap().name, copy);
}

#[test]
fn a_copy_on_a_lost_node_is_replaced() {
    let mut world = running(stack(1));
    let copy = take(&mut world, &rows(), CopyReason::DefaultCopy);
    let node = world.state.volume_copies[&copy].node.clone();
    world.set_node(node.as_str(), NodeState::Down);
    assert!(!due(&world).contains(&rows()), "the host may only be rebooting");
    world.advance(MINUTE * 5);
    assert!(due(&world).contains(&rows()));
}

#[test]
fn a_replica_that_has_left_its_data_is_not_taken_for_a_reverted_disk() {
    let mut world = running(stack(1));
    let (copy, node) = (take(&mut world, &anonymous(), CopyReason::DefaultCopy), owner(&world, &anonymous()));
    let keep_all = || Command::AdvanceSnapshot { step: SnapshotStep::KeepAll { volume: anonymous() } };
    let mut moved = stack(1);
    let queue = moved.services.get_mut(&service_id("queue").name).unwrap();
    queue.placement.constraints = vec![format!("node.id != {node}").parse().unwrap()];
    queue.volume_pins.insert("/data".into(), false);
    apply(&mut world, moved);
    let task = world.state.newest_task(&service_id("queue"), &Slot::Replica(1)).unwrap().clone();
    world.report_volume(&task, true);
    assert_ne!(owner(&world, &anonymous()), node);

    world.apply(keep_all());
    let kept = &world.state.volume_copies[&copy];
    assert_eq!((kept.role, kept.reason), (CopyRole::Kept, CopyReason::LeftBehind));

    let later = take(&mut world, &anonymous(), CopyReason::DefaultCopy);
    world.apply(keep_all());
    assert_eq!(world.state.volume_copies[&later].reason, CopyReason::NewerThanVolume);
}
