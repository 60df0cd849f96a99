//! The image tags that moved while a node was unreachable. A record exists until the node has applied it or is removed.

use std::collections::BTreeSet;

use imbl::OrdMap;
use roster_model::id::NodeId;
use serde::{Deserialize, Serialize};

use super::ClusterState;

/// Limits the state's growth while a node stays Down.
pub const MAX_TAGS_PER_NODE: usize = 1_000;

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
