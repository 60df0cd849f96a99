//! Distribution of images that users load or build. A few nodes store them; the others fetch them when a task needs
//! them, coordinated by [`crate::dispatch`].
//!
//! Guarantees: on every reachable node, the image's names then refer to this image or to nothing, and on the others
//! once they return. Two nodes store it if there are two, so that one may fail. Failures are reported and roll nothing
//! back. Nodes of another architecture are not touched: they have their own images under the same names. Not here:
//! re-replication after node loss, which the leader does ([`crate::images::maintenance`]).

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use futures::future::join_all;
use roster_controller_core::state::{
    ClusterState, MissedTagsChange,
    command::{Command, DataInventory},
};
use roster_model::{
    collect::CollectBTree,
    id::NodeId,
    image::ImageName,
    node::{Availability, Node, NodeState},
    spec::sent_files,
};
use roster_proto::wire::{self, request::Request};
use roster_util::error::chain;

use super::{Images, ask, copy};
use crate::{
    cluster::Cluster,
    nodes::broker::{Broker, NodeRequestError},
};

/// Number of nodes that store an image which may not be in any registry.
pub(crate) const COPIES: usize = 2;

/// Which nodes get an image immediately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// Only the named nodes.
    Named,
    /// [`COPIES`]
    OnDemand,
    /// All Ready nodes.
    Everyone,
}

impl Reach {
    pub(crate) fn of(on_demand: bool) -> Self {
        if on_demand { Self::OnDemand } else { Self::Everyone }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Shared {
    /// One entry per node that has the image.
    pub(crate) images: Images,
    pub(crate) problems: Vec<String>,
}

/// Propagates images that are new on some nodes to the other nodes.
pub(crate) struct Sharing<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) state: &'a ClusterState,
    pub(crate) broker: &'a Arc<Broker>,
    pub(crate) reach: Reach,
    /// A base image whose layers need not be sent to nodes that have it. Empty if there is none.
    pub(crate) base: &'a str,
    /// Nodes that failed to load the image.
    pub(crate) refused: Vec<NodeId>,
}

impl Sharing<'_> {
    /// Shares `images`, as reported by the nodes that loaded them.
    pub(crate) async fn all(&self, images: Images) -> Shared {
        let mut alike: BTreeMap<(String, String), Images> = BTreeMap::new();
        for image in images {
            alike.entry((kind(self.state, &image.node), image.id.clone())).or_default().push(image);
        }
        let mut all = Shared::default();
        for ((kind, id), there) in alike {
            let names: BTreeSet<String> = there.iter().flat_map(|image| image.names.clone()).collect_set();
            let shared = self.one(&kind, &id, names.into_iter().collect(), there).await;
            all.images.extend(shared.images);
            all.problems.extend(shared.problems);
        }
        all
    }

    /// Shares one image. `there`: its entries on the nodes known to have it under these names.
    pub(crate) async fn one(&self, kind: &str, id: &str, mut names: Vec<String>, there: Images) -> Shared {
        // A digest reference never changes its meaning.
        names.retain(|name| !name.contains('@'));
        let mut shared = Shared { images: there, problems: Vec::new() };
        let others: Vec<&Node> = ready(self.state, kind).filter(|node| !has(&shared.images, &node.id)).collect();
        let mut reached: BTreeSet<&NodeId> = ready(self.state, kind).map(|node| &node.id).collect_set();
        let messages = join_all(others.iter().map(|node| self.learn(&node.id, id, &names))).await;
        for (node, message) in others.iter().zip(messages) {
            match message {
                Ok(image) => shared.images.extend(image),
                Err(error) => {
                    reached.remove(&node.id);
                    shared.problems.push(format!("{error} (it may still have another image of that name)"));
                }
            }
        }
        // The tags of sent files never move.
        for name in names.iter().filter(|name| !name.starts_with(sent_files::NAME_PREFIX)) {
            shared.problems.extend(self.record_missed_tag(kind, id, name, &reached).await);
        }
        // An image without a name is only looked up, not copied.
        if !names.is_empty() {
            self.copy(kind, id, &names, &mut shared).await;
        }
        shared.images.sort_by(|one, other| one.node.cmp(&other.node));
        shared
    }

    /// Records the tag for the nodes that were not `reached`. Returns a warning for each one that will not get it.
    async fn record_missed_tag(&self, kind: &str, id: &str, name: &str, reached: &BTreeSet<&NodeId>) -> Vec<String> {
        let (state, tag) = (self.cluster.read(), ImageName::split(name).familiar());
        let alike = state.nodes.values().filter(|node| node.description.architecture == kind).map(|node| &node.id);
        // An earlier record of the tag would move it back.
        let missed: Vec<&NodeId> =
            alike.filter(|node| !reached.contains(node) || state.missed_tag(node, &tag).is_some()).collect();
        if missed.is_empty() {
            return Vec::new();
        }
        let nodes = missed.iter().copied().cloned().collect_set();
        let missed_tags = vec![MissedTagsChange::Missed { nodes, tag: tag.clone(), image: id.to_owned() }];
        let recorded = self
            .cluster
            .change(Command::NoteFindings { found: DataInventory { missed_tags, ..DataInventory::default() } })
            .await;
        if let Err(error) = recorded {
            tracing::warn!(tag, error = chain(&error), "cannot record a tag for unreachable nodes");
        }
        let after = self.cluster.read();
        let unrecorded =
            missed.into_iter().filter(|node| !after.node_is_ready(node) && after.missed_tag(node, &tag) != Some(id));
        unrecorded
            .map(|node| {
                format!("{node} keeps any older image of that name. When it is Ready: rctl image tag {id} {tag}")
            })
            .collect()
    }

    /// Points the names at the image on this node. Returns the image if the node has it.
    async fn learn(
        &self,
        node: &NodeId,
        id: &str,
        names: &[String],
    ) -> Result<Option<wire::ImageInfo>, NodeRequestError> {
        let name = wire::ImageName { image: id.to_owned(), names: names.to_vec() };
        Ok(ask(self.broker, node, Request::ImageName(name)).await?.pop())
    }

    async fn copy(&self, kind: &str, id: &str, names: &[String], shared: &mut Shared) {
        let Some(from) = shared.images.iter().find_map(|image| NodeId::new(image.node.as_str()).ok()) else {
            return;
        };
        let repository = names.first().and_then(|name| name.rsplit_once(':')).map_or("", |(repository, _)| repository);
        let mut to = lacking(self.state, kind, &shared.images, self.reach, repository);
        to.retain(|node| !self.refused.contains(node));
        // Try without the base layers first. A node that fails usually lacks the base, and then gets the full image.
        for base in [self.base, ""] {
            if to.is_empty() {
                return;
            }
            let answers = match copy(self.broker, &from, &to, id, base).await {
                Ok(answers) => answers,
                Err(status) => return shared.problems.push(status.message().to_owned()),
            };
            let mut refused = Vec::new();
            for (node, answer) in to.into_iter().zip(answers) {
                match answer {
                    Ok(images) => shared.images.extend(images),
                    Err(_) if !base.is_empty() => refused.push(node),
                    Err(error) => shared.problems.push(error.to_string()),
                }
            }
            to = refused;
        }
    }
}

/// The nodes that receive a new archive. It may contain an image for each architecture.
pub(super) fn keepers(state: &ClusterState) -> Vec<NodeId> {
    let kinds: BTreeSet<&String> = state.nodes.values().map(|node| &node.description.architecture).collect_set();
    // Choose different nodes each time, so that disks fill evenly.
    let lot = format!("{:x}", rand::random::<u64>());
    kinds.into_iter().flat_map(|kind| lacking(state, kind, &[], Reach::OnDemand, &lot)).collect()
}

/// The nodes that should get an image that those in `there` already have. The same `lot` (hash key) selects the same
/// nodes.
pub(crate) fn lacking(
    state: &ClusterState,
    kind: &str,
    there: &[wire::ImageInfo],
    reach: Reach,
    lot: &str,
) -> Vec<NodeId> {
    let (copies, mut others): (Vec<&Node>, Vec<&Node>) = ready(state, kind).partition(|node| has(there, &node.id));
    match reach {
        Reach::Named => return Vec::new(),
        Reach::Everyone => {}
        Reach::OnDemand => {
            // Draining nodes come last.
            others.sort_by_key(|node| (node.current_availability() != Availability::Active, weight(&node.id, lot)));
            others.truncate(COPIES.saturating_sub(copies.len()));
        }
    }
    others.into_iter().map(|node| node.id.clone()).collect()
}

/// Rendezvous hash weight of a node for a key: few assignments change when a node joins or leaves.
pub(crate) fn weight(node: &NodeId, lot: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    (node.as_str(), lot).hash(&mut hasher);
    hasher.finish()
}

fn ready<'a>(state: &'a ClusterState, kind: &'a str) -> impl Iterator<Item = &'a Node> {
    let nodes = state.nodes.values().map(AsRef::as_ref);
    nodes.filter(move |node: &&Node| node.state == NodeState::Ready && node.description.architecture == kind)
}

/// The node's CPU architecture.
pub(crate) fn kind(state: &ClusterState, node: &str) -> String {
    let node = NodeId::new(node).ok().and_then(|node| state.nodes.get(&node));
    node.map(|node| node.description.architecture.clone()).unwrap_or_default()
}

pub(super) fn has(images: &[wire::ImageInfo], node: &NodeId) -> bool {
    images.iter().any(|image| image.node == node.as_str())
}

#[cfg(test)]
mod tests {
    use roster_controller_planner::world::{World, node_id};
    use roster_model::node::NodeDescription;

    use super::*;

    fn on(nodes: &[&str]) -> Images {
        nodes.iter().map(|node| wire::ImageInfo { node: (*node).to_owned(), ..Default::default() }).collect()
    }

    fn world() -> World {
        let mut world = World::default();
        for node in ["a", "b", "c", "d"] {
            let architecture = if node == "d" { "arm64" } else { "amd64" }.to_owned();
            world.describe(node, NodeDescription { architecture, ..Default::default() });
        }
        world
    }

    #[test]
    fn two_nodes_of_a_kind_keep_an_image() {
        let mut world = world();
        let lacking = |world: &World, there: &[&str]| lacking(&world.state, "amd64", &on(there), Reach::OnDemand, "x");
        assert_eq!(lacking(&world, &[]).len(), 2);
        assert_eq!(lacking(&world, &["a"]).len(), 1);
        assert_eq!(lacking(&world, &["a", "c"]), []);
        assert_eq!(super::lacking(&world.state, "arm64", &on(&[]), Reach::OnDemand, "x"), [node_id("d")]);
        assert_eq!(super::lacking(&world.state, "amd64", &on(&["b"]), Reach::Everyone, "x").len(), 2);
        assert_eq!(super::lacking(&world.state, "amd64", &on(&["b"]), Reach::Named, "x"), []);
        assert_eq!(keepers(&world.state).len(), 3);
        // A draining node is chosen only if there is no other.
        world.set_availability("b", Availability::Drain);
        assert_eq!(lacking(&world, &["a"]), [node_id("c")]);
        world.set_node("c", NodeState::Down);
        assert_eq!(lacking(&world, &["a"]), [node_id("b")]);
    }
}
