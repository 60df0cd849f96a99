//! Maintains the images that users loaded or built, which may not be in any registry: an image that stays on only one
//! node for a while is copied to another, and one that only drained nodes have is copied at once. Also has nodes
//! garbage-collect old images when their disks fill up, and keeps the recorded architectures of services' images current.
//!
//! Guarantees: one image is copied at a time, and without a drain only after two checks found it on one node, so that a
//! flapping node triggers nothing; a node is never told to remove one of the last two tagged copies. Deliberately
//! absent: a persistent record of which node has which image; the nodes are queried instead.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use roster_controller_core::{protocol::IMAGE_ARCHITECTURES, state::ClusterState};
use roster_model::{feature::Feature, id::NodeId, image::ImageName, node::Availability};
use roster_proto::wire::{self, request::Request};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use super::{Stopped, whenever_leading};
use crate::{
    api::images::{self, architectures, share},
    cluster::Cluster,
    dispatch::broker::{AskError, Broker, Part},
};

/// Timeout for a node to list its images and remove old ones.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// State changes come in bursts, and one lookup of architectures per burst is enough.
const MIN_LOOKUP_INTERVAL: Duration = Duration::from_millis(500);
/// The nodes' images change without any change of the state.
const MAX_LOOKUP_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub struct Images {
    cluster: Cluster,
    broker: Arc<Broker>,
    every: Duration,
    checked_architectures: watch::Sender<BTreeSet<String>>,
}

/// Architecture and image id.
type Key = (String, String);

/// The images that may not be in a registry, as reported by the nodes.
#[derive(Debug, Default)]
struct Copies(BTreeMap<Key, Copy>);

#[derive(Debug, Default)]
struct Copy {
    nodes: BTreeSet<NodeId>,
    /// The nodes on which the image has a tag. The others remove it when they need space.
    tagged_on: BTreeSet<NodeId>,
    names: BTreeSet<String>,
    /// A reference by ID through which a service or a rollback uses the image, which then needs no tag.
    used_as: Option<String>,
}

impl Copy {
    /// The image's name in messages. `None` if nothing refers to the image.
    fn reference(&self) -> Option<&String> {
        self.names.first().or(self.used_as.as_ref())
    }
}

/// The parts of the state whose change makes a lookup of architectures necessary.
#[derive(Debug, PartialEq, Eq)]
struct LookupInputs {
    /// The Ready nodes, with whether each reports architectures.
    nodes: Vec<(NodeId, bool)>,
    /// The architectures of all nodes, including those that are joining.
    architectures: BTreeSet<String>,
    can_record: bool,
}

impl LookupInputs {
    fn new(state: &ClusterState) -> Self {
        let ready = state.nodes.keys().filter(|node| state.node_is_ready(node));
        let nodes = ready.map(|node| (node.clone(), state.node_knows(node, Feature::ImageArchitectures))).collect();
        let architectures = state.nodes.values().map(|node| node.description.architecture.clone()).collect();
        Self { nodes, architectures, can_record: state.controllers_support(IMAGE_ARCHITECTURES) }
    }
}

impl Images {
    pub fn new(cluster: Cluster, broker: Arc<Broker>, every: Duration) -> Self {
        Self { cluster, broker, every, checked_architectures: watch::Sender::default() }
    }

    /// The nodes' architectures at the last lookup of the images' architectures.
    pub fn checked_architectures(&self) -> watch::Receiver<BTreeSet<String>> {
        self.checked_architectures.subscribe()
    }

    /// Runs whenever this controller is the leader, until the store stops.
    pub async fn run(self) {
        whenever_leading(&self.cluster, || async {
            tokio::try_join!(self.keep(), self.track_architectures()).map(drop)
        })
        .await;
    }

    /// An apply records the architectures of its images. This covers what happens later: a node joins or returns, or
    /// the cluster is upgraded.
    async fn track_architectures(&self) -> Result<(), Stopped> {
        let (mut states, mut inputs) = (self.cluster.watch(), None);
        let (mut refreshed, mut asked_registries) = (Instant::now(), Instant::now());
        loop {
            let state = states.borrow_and_update().clone();
            let now = LookupInputs::new(&state);
            let has_changed = inputs.as_ref() != Some(&now);
            let may_ask = has_changed || asked_registries.elapsed() >= self.every;
            let is_due = has_changed || refreshed.elapsed() >= MAX_LOOKUP_INTERVAL;
            if is_due && architectures::affect_placement(&state) {
                architectures::refresh(&self.cluster, &self.broker, may_ask).await;
                refreshed = Instant::now();
                asked_registries = if may_ask { refreshed } else { asked_registries };
            }
            self.checked_architectures.send_replace(now.architectures.clone());
            inputs = Some(now);
            drop(state);
            tokio::time::sleep(MIN_LOOKUP_INTERVAL).await;
            if let Ok(changed) = tokio::time::timeout(MAX_LOOKUP_INTERVAL, states.changed()).await {
                changed.map_err(|_| Stopped)?;
            }
        }
    }

    async fn keep(&self) -> Result<(), Stopped> {
        let (mut copies, mut alone) = (Copies::default(), BTreeSet::new());
        let (mut states, mut nodes, mut next_check) = (self.cluster.watch(), Vec::new(), Instant::now() + self.every);
        loop {
            let changed = async { states.wait_for(|state| nodes_during_drain(state) != nodes).await.map(drop) };
            tokio::select! {
                () = sleep_until(next_check) => {}
                changed = changed => changed.map_err(|_| Stopped)?,
            }
            let state = self.cluster.read();
            nodes = nodes_during_drain(&state);
            (copies, _) = collect_copies(&state, &self.broker, &copies).await;
            let mut due = copies.current(|holders| holders.iter().all(|node| is_drained(&state, node)));
            if Instant::now() >= next_check {
                let found = copies.alone();
                due.extend(found.intersection(&alone).cloned());
                (alone, next_check) = (found, Instant::now() + self.every);
            }
            for key in &due {
                self.copy(key, &copies.0[key]).await;
            }
        }
    }

    async fn copy(&self, (kind, id): &Key, copy: &Copy) {
        let state = self.cluster.read();
        let Some(from) = copy.nodes.iter().find(|node| state.node_is_ready(node)) else { return };
        let there = [wire::ImageInfo { node: from.to_string(), ..Default::default() }];
        // Choose a different node each time, because the previous one's disk may be full.
        let lot = format!("{:x}", rand::random::<u64>());
        let to = share::lacking(&state, kind, &there, share::Reach::OnDemand, &lot);
        let to: Vec<NodeId> = to
            .into_iter()
            .filter(|node| state.node_knows(node, Feature::DirectImages) && !copy.nodes.contains(node))
            .collect();
        if to.is_empty() {
            return;
        }
        let names = copy.names.iter().chain(&copy.used_as).cloned().collect::<Vec<_>>().join(", ");
        let copied = images::copy(&self.broker, from, &to, id, "").await;
        let errors = match copied {
            Ok(answers) => answers.into_iter().filter_map(|answer| Some(answer.err()?.to_string())).collect(),
            Err(status) => vec![status.message().to_owned()],
        };
        let to = to.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        match errors.is_empty() {
            true => tracing::info!(names, %from, to, "replicated an image that had too few copies"),
            false => {
                tracing::warn!(names, %from, to, "the image has too few copies, and cannot be copied: {}", errors.join("; "))
            }
        }
    }
}

/// Has every node list its images and remove those it need not keep. Also returns the nodes that did.
async fn collect_copies(state: &ClusterState, broker: &Arc<Broker>, before: &Copies) -> (Copies, Vec<NodeId>) {
    let in_use: Vec<String> = match images::in_use(state) {
        Ok(in_use) => in_use.into_iter().collect(),
        Err(status) => {
            tracing::warn!(reason = status.message(), "cannot determine which images are in use; none is removed");
            return (Copies::default(), Vec::new());
        }
    };
    let able =
        state.nodes.keys().filter(|node| state.node_is_ready(node) && state.node_knows(node, Feature::DirectImages));
    let asked = able.map(async |node| {
        let care = wire::ImageCare { in_use: in_use.clone(), surplus: before.surplus(state, node) };
        let answer = async {
            let mut answer = broker.ask(node, Request::ImageCare(care)).await?;
            answer.next().await.transpose()
        };
        match tokio::time::timeout(RESPONSE_TIMEOUT, answer).await {
            Ok(Ok(Some(Part::ImagesKept(images)))) => Some((node.clone(), images)),
            Ok(Err(error)) => {
                log_failure(&error);
                None
            }
            _ => None,
        }
    });
    let (mut copies, mut responded) = (Copies::default(), Vec::new());
    for (node, images) in join_all(asked).await.into_iter().flatten() {
        copies.add(state, &node, images);
        responded.push(node);
    }
    copies.mark_used(&in_use);
    (copies, responded)
}

/// The names of the images that no other node reports, and that may not be in a registry. `None` if the node
/// fails to list them.
pub(crate) async fn only_on(state: &ClusterState, broker: &Arc<Broker>, node: &NodeId) -> Option<Vec<String>> {
    let (copies, responded) = collect_copies(state, broker, &Copies::default()).await;
    let keys = copies.current(|holders| holders.iter().eq([node]));
    let names = keys.iter().filter_map(|key| copies.0[key].reference().cloned()).collect();
    (responded.contains(node) || !state.node_knows(node, Feature::DirectImages)).then_some(names)
}

fn is_drained(state: &ClusterState, node: &NodeId) -> bool {
    state.nodes.get(node).is_some_and(|node| node.availability == Availability::Drain)
}

/// The Ready nodes with their availability, which decide what a drain must copy and to where. Empty without a drain.
fn nodes_during_drain(state: &ClusterState) -> Vec<(NodeId, Availability)> {
    let ready = || state.nodes.values().filter(|node| state.node_is_ready(&node.id));
    let has_drain = ready().any(|node| node.availability == Availability::Drain);
    ready().take_while(|_| has_drain).map(|node| (node.id.clone(), node.availability)).collect()
}

fn log_failure(error: &AskError) {
    tracing::debug!(%error, "image maintenance failed on a node");
}

impl Copies {
    fn add(&mut self, state: &ClusterState, node: &NodeId, images: Vec<wire::ImageKept>) {
        let kind = share::kind(state, node.as_str());
        for image in images {
            let copy = self.0.entry((kind.clone(), image.id)).or_default();
            copy.nodes.insert(node.clone());
            if !image.names.is_empty() {
                copy.tagged_on.insert(node.clone());
            }
            copy.names.extend(image.names);
        }
    }

    /// Marks the images that the references name by an ID, by the start of one, or as `NAME@ID`.
    fn mark_used(&mut self, references: &[String]) {
        for reference in references {
            let used = ImageName::split(reference).digest.unwrap_or(reference).trim_start_matches("sha256:");
            for ((_, id), copy) in &mut self.0 {
                if id.trim_start_matches("sha256:").starts_with(used) {
                    copy.used_as = Some(reference.clone());
                }
            }
        }
    }

    /// The images that only one node has.
    fn alone(&self) -> BTreeSet<Key> {
        self.current(|holders| holders.len() == 1)
    }

    /// Selects images by their nodes. Excludes untagged images that nothing uses, and images whose name refers
    /// to another image elsewhere: those are outdated, because their node was offline when the name moved.
    fn current(&self, selects: impl Fn(&BTreeSet<NodeId>) -> bool) -> BTreeSet<Key> {
        let mut meant: BTreeMap<(&str, &str), usize> = BTreeMap::new();
        for ((kind, _), copy) in &self.0 {
            copy.names.iter().for_each(|name| *meant.entry((kind, name)).or_default() += 1);
        }
        let is_selected = |((kind, _), copy): &(&Key, &Copy)| {
            let clear = copy.names.iter().all(|name| meant[&(kind.as_str(), name.as_str())] == 1);
            selects(&copy.nodes) && copy.reference().is_some() && clear
        };
        self.0.iter().filter(is_selected).map(|(key, _)| key.clone()).collect()
    }

    /// The images on this node that two other nodes store.
    fn surplus(&self, state: &ClusterState, node: &NodeId) -> Vec<String> {
        let is_surplus = |((_, id), copy): &(&Key, &Copy)| {
            let mut keepers: Vec<&NodeId> = copy.tagged_on.iter().filter(|node| state.node_is_ready(node)).collect();
            // Always choose the same nodes.
            keepers.sort_by_key(|keeper| (is_drained(state, keeper), share::weight(keeper, id)));
            copy.nodes.contains(node) && keepers.len() > share::COPIES && !keepers[..share::COPIES].contains(&node)
        };
        self.0.iter().filter(is_surplus).map(|((_, id), _)| id.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use roster_controller_planner::world::{World, node_id};
    use roster_model::node::NodeState;

    use super::*;

    fn kept(id: &str, names: &[&str]) -> wire::ImageKept {
        wire::ImageKept { id: id.to_owned(), names: names.iter().map(|name| (*name).to_owned()).collect() }
    }

    fn copies(world: &World, nodes: &[&str], image: &wire::ImageKept) -> Copies {
        let mut copies = Copies::default();
        nodes.iter().for_each(|node| copies.add(&world.state, &node_id(node), vec![image.clone()]));
        copies
    }

    fn world() -> World {
        let mut world = World::default();
        for node in ["a", "b", "c", "d"] {
            world.describe(node, Default::default());
        }
        world
    }

    #[test]
    fn two_copies_are_never_surplus() {
        let mut world = world();
        let image = kept("1", &["shop:1"]);
        let surplus = |world: &World, nodes: &[&str]| {
            let copies = copies(world, nodes, &image);
            nodes.iter().filter(|node| !copies.surplus(&world.state, &node_id(node)).is_empty()).count()
        };
        assert_eq!([1, 2, 3, 4].map(|many| surplus(&world, &["a", "b", "c", "d"][..many])), [0, 0, 1, 2]);
        // A node that has gone down since does not count.
        world.set_node("a", NodeState::Down);
        assert!(surplus(&world, &["a", "b", "c"]) <= 1);
        let left = copies(&world, &["a", "b", "c"], &image);
        assert!(["b", "c"].iter().all(|node| left.surplus(&world.state, &node_id(node)).is_empty()));
    }

    #[test]
    fn only_single_copies_with_unambiguous_names_are_replicated() {
        let world = world();
        assert_eq!(copies(&world, &["a"], &kept("1", &["shop:1"])).alone().len(), 1);
        assert!(copies(&world, &["a", "b"], &kept("1", &["shop:1"])).alone().is_empty());
        assert!(copies(&world, &["a"], &kept("1", &[])).alone().is_empty());
        let mut older = copies(&world, &["a", "b"], &kept("2", &["shop:1"]));
        older.add(&world.state, &node_id("c"), vec![kept("1", &["shop:1"])]);
        assert!(older.alone().is_empty());
    }

    #[test]
    fn an_untagged_image_is_replicated_while_it_is_used() {
        let id = format!("sha256:{}", "ab".repeat(32));
        let is_replicated = |reference: &str| {
            let mut copies = copies(&world(), &["a"], &kept(&id, &[]));
            copies.mark_used(&[reference.to_owned()]);
            !copies.alone().is_empty()
        };
        assert!(is_replicated(&id) && is_replicated("abababababab") && is_replicated(&format!("shop:1@{id}")));
        assert!(!is_replicated("shop:1") && !is_replicated(&id.replace("ab", "cd")));
    }

    #[test]
    fn untagged_copies_do_not_make_a_tagged_one_surplus() {
        let world = world();
        for tagged in ["a", "b", "c", "d"].map(node_id) {
            let mut copies = copies(&world, &["a", "b", "c", "d"], &kept("1", &[]));
            copies.add(&world.state, &tagged, vec![kept("1", &["shop:1"])]);
            assert_eq!(copies.surplus(&world.state, &tagged), [""; 0]);
        }
    }
}
