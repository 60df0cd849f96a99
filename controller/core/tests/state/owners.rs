//! The creators of volumes, their copies and image tags.

use roster_controller_core::{
    protocol::CREATORS,
    state::{
        ClusterState, MAX_TAGS, Record, VolumeCopy,
        command::{Command, Entry, Outcome},
    },
};
use roster_controller_planner::world::{World, node_id};
use roster_model::{
    id::{PeerId, Version, VolumeName},
    spec::{ServiceSpec, StackSpec, VolumeSpec},
};

use super::id;

const ANN: &str = "operator/ann";
const BEN: &str = "operator/ben";

fn apply_as(world: &mut World, caller: &str, command: Command) {
    let entry = Entry { user: Some(caller.to_owned()), ..Entry::new(world.now, command) };
    let outcome = world.state.apply(Version(world.state.version.0 + 1), &entry).outcome;
    assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
}

fn volume(name: &str) -> VolumeName {
    name.parse().expect("a volume name")
}

fn create(name: &str) -> Command {
    Command::CreateVolume { volume: volume(name), spec: VolumeSpec::default() }
}

fn tag(name: &str) -> Command {
    Command::NoteTags { images: [(name.to_owned(), "sha256:1".to_owned())].into(), is_for_service: false }
}

fn other_user<'a>(world: &'a World, name: &str, caller: &str) -> Option<&'a str> {
    world.state.volume_owner(&volume(name))?.other_than(caller)
}

#[test]
fn a_volume_belongs_to_its_stack_and_then_to_its_creator() {
    let mut world = World::default();
    for (caller, image) in [(ANN, "app:1"), (BEN, "app:2")] {
        let mut stack =
            StackSpec::of_services(id("web").stack, [(id("web").name, ServiceSpec::of_image(image, 0))].into());
        stack.volumes.insert(volume("s_data"), VolumeSpec::default());
        let record = Some(Record::new(&stack, caller.to_owned(), None).expect("it is compressed in memory"));
        apply_as(
            &mut world,
            caller,
            Command::PutStack { stack, prune: false, base: None, record, found: Default::default() },
        );
        assert_eq!(other_user(&world, "s_data", BEN), (caller == ANN).then_some("ann"));
    }
    apply_as(&mut world, BEN, Command::RemoveStack { stack: id("web").stack });
    world.plan();
    assert_eq!(other_user(&world, "s_data", BEN), Some("ann"));
    assert_eq!(other_user(&world, "s_data", "admin/ann"), None);
}

#[test]
fn a_copy_keeps_its_creator_when_another_user_reuses_the_volumes_name() {
    let mut world = World::default();
    world.describe("a", Default::default());
    apply_as(&mut world, ANN, create("data"));
    let copy = VolumeCopy::new(volume("data.copy"), volume("data"), node_id("a"), Version(1), world.now);
    world.apply(Command::RecordCopies { copies: vec![copy] });
    world.apply(Command::BeginRemovingVolumes { volumes: [volume("data")].into(), force: false });
    world.apply(Command::ForgetVolumes { volumes: [volume("data")].into() });
    apply_as(&mut world, BEN, create("data"));
    assert_eq!(other_user(&world, "data.copy", BEN), Some("ann"));
    assert_eq!(other_user(&world, "data", ANN), Some("ben"));
    assert_eq!(ClusterState::decode(&world.state.encode()).expect("a valid snapshot"), world.state);
}

#[test]
fn no_creator_is_stored_for_a_container_or_beside_an_older_controller() {
    let mut world = World::default();
    apply_as(&mut world, "operator/container:ci/runner:abc", create("of-runner"));
    world.apply(Command::PutController {
        id: PeerId(1),
        name: "old".parse().expect("a controller name"),
        address: "127.0.0.1:1".to_owned(),
        release: String::new(),
        protocol: CREATORS - 1,
        spare: false,
    });
    apply_as(&mut world, ANN, create("data"));
    assert!(world.state.volumes.values().all(|volume| volume.creator.is_none()));
    // Creating it again does not make it the caller's.
    apply_as(&mut world, BEN, create("data"));
    assert_eq!(other_user(&world, "data", ANN), None);
}

#[test]
fn the_oldest_tag_record_is_dropped_at_the_limit() {
    let mut world = World::default();
    for number in 0..MAX_TAGS {
        apply_as(&mut world, ANN, tag(&format!("app:{number}")));
    }
    apply_as(&mut world, BEN, tag("app:0"));
    apply_as(&mut world, BEN, tag("app:new"));
    let state = ClusterState::decode(&world.state.encode()).expect("a valid snapshot");
    let creators = ["app:0", "app:1", "app:2", "app:new"].map(|tag| state.tag_creator(tag, "sha256:1"));
    assert_eq!(creators, [Some("ben"), None, Some("ann"), Some("ben")]);
    assert_eq!(state.tag_creator("app:new", "sha256:2"), None);
}
