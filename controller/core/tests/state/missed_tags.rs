//! The records of image tags that moved while a node was away.

use roster_controller_core::state::{
    ClusterState, MAX_TAGS_PER_NODE, MissedTagsChange,
    command::{Command, DataInventory},
};
use roster_controller_planner::world::{World, node_id};

fn missed(tag: &str, image: &str) -> MissedTagsChange {
    MissedTagsChange::Missed { nodes: [node_id("a")].into(), tag: tag.to_owned(), image: image.to_owned() }
}

fn applied(image: &str) -> MissedTagsChange {
    MissedTagsChange::Applied { node: node_id("a"), tag: "shop:1".to_owned(), image: image.to_owned() }
}

fn world_after(missed_tags: Vec<MissedTagsChange>) -> World {
    let mut world = World::default();
    world.describe("a", Default::default());
    world.apply(Command::NoteFindings { found: DataInventory { missed_tags, ..DataInventory::default() } });
    world
}

#[test]
fn a_missed_tag_is_stored_until_the_node_applies_its_latest_image() {
    let world = world_after(vec![missed("shop:1", "old"), missed("shop:1", "new"), applied("old")]);
    assert_eq!(world.state.missed_tag(&node_id("a"), "shop:1"), Some("new"));
    assert_eq!(ClusterState::decode(&world.state.encode()).unwrap(), world.state);
    assert!(world_after(vec![missed("shop:1", "new"), applied("new")]).state.missed_tags.is_empty());
}

#[test]
fn missed_tags_are_limited_and_removed_with_their_node() {
    let mut world = world_after((0..=MAX_TAGS_PER_NODE).map(|tag| missed(&tag.to_string(), "new")).collect());
    assert_eq!(world.state.missed_tags[&node_id("a")].len(), MAX_TAGS_PER_NODE);
    world.apply(Command::RemoveNode { node: node_id("a"), force: true });
    assert!(world.state.missed_tags.is_empty());
}
