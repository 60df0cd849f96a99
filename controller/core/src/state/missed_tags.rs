//! The image tags that moved while a node was unreachable. A record exists until the node has applied it or is removed.

use std::collections::BTreeSet;

use imbl::OrdMap;
use roster_model::id::NodeId;
use serde::{Deserialize, Serialize};

use super::ClusterState;

/// Limits the state's growth while a node stays Down.
const MAX_TAGS_PER_NODE: usize = 1_000;

/// Image IDs by tag.
pub type MissedTags = OrdMap<String, String>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MissedTagsChange {
    Missed { nodes: BTreeSet<NodeId>, tag: String, image: String },
    Applied { node: NodeId, tag: String, image: String },
}

impl ClusterState {
    /// The image to which the node has yet to move the tag.
    pub fn missed_tag(&self, node: &NodeId, tag: &str) -> Option<&str> {
        self.missed_tags.get(node)?.get(tag).map(String::as_str)
    }

    /// Returns whether the state has changed.
    pub(super) fn change_missed_tags(&mut self, change: &MissedTagsChange) -> bool {
        let before = self.missed_tags.clone();
        match change {
            MissedTagsChange::Missed { nodes, tag, image } => {
                for node in nodes.iter().filter(|node| self.nodes.contains_key(*node)) {
                    let tags = self.missed_tags.entry(node.clone()).or_default();
                    if tags.len() < MAX_TAGS_PER_NODE || tags.contains_key(tag) {
                        tags.insert(tag.clone(), image.clone());
                    }
                }
            }
            MissedTagsChange::Applied { node, tag, image } => {
                // The tag may have moved again in the meantime.
                if let Some(tags) = self.missed_tags.get_mut(node).filter(|tags| tags.get(tag) == Some(image)) {
                    tags.remove(tag);
                    if tags.is_empty() {
                        self.missed_tags.remove(node);
                    }
                }
            }
        }
        self.missed_tags != before
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        protocol::{MISSED_TAGS, PROTOCOLS},
        state::command::{Command, Findings},
        world::{World, node_id},
    };

    fn missed(tag: &str, image: &str) -> MissedTagsChange {
        MissedTagsChange::Missed { nodes: [node_id("a")].into(), tag: tag.to_owned(), image: image.to_owned() }
    }

    fn applied(image: &str) -> MissedTagsChange {
        MissedTagsChange::Applied { node: node_id("a"), tag: "shop:1".to_owned(), image: image.to_owned() }
    }

    fn world_after(missed_tags: Vec<MissedTagsChange>) -> World {
        let mut world = World::default();
        world.describe("a", Default::default());
        world.apply(Command::NoteFindings { found: Findings { missed_tags, ..Findings::default() } });
        world
    }

    #[test]
    fn a_tag_is_stored_until_its_latest_move_is_applied() {
        let world = world_after(vec![missed("shop:1", "old"), missed("shop:1", "new"), applied("old")]);
        assert_eq!(world.state.missed_tag(&node_id("a"), "shop:1"), Some("new"));
        assert_eq!(ClusterState::decode(&world.state.encode()).unwrap(), world.state);
        assert_eq!(*world.state.joinable_protocols(&PROTOCOLS).start(), MISSED_TAGS);
        assert!(world_after(vec![missed("shop:1", "new"), applied("new")]).state.missed_tags.is_empty());
    }

    #[test]
    fn the_records_are_limited_and_end_with_their_node() {
        let mut world = world_after((0..=MAX_TAGS_PER_NODE).map(|tag| missed(&tag.to_string(), "new")).collect());
        assert_eq!(world.state.missed_tags[&node_id("a")].len(), MAX_TAGS_PER_NODE);
        world.apply(Command::RemoveNode { node: node_id("a"), force: true });
        assert!(world.state.missed_tags.is_empty());
    }
}
