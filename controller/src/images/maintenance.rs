//! Maintains the images that users loaded or built, which may not be in any registry: an image that stays on only one
//! node for a while is copied to another, and one that only drained nodes have is copied at once. Also has nodes
//! garbage-collect old images when their disks fill up, and keeps the recorded architectures of services' images
//! current.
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
use roster_controller_core::state::ClusterState;
use roster_model::{id::NodeId, image::ImageName, node::Availability};
use roster_proto::wire::{self, request::Request};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use crate::{
    cluster::{
        Cluster,
        leadership::{Stopped, whenever_leading},
    },
    images::{self, architectures, share},
    nodes::broker::{Broker, NodeRequestError, Part},
};

/// Timeout for a node to list its images and remove old ones.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// State changes come in bursts, and one lookup of architectures per burst is enough.
const MIN_LOOKUP_INTERVAL: Duration = Duration::from_millis(500);
/// The nodes' images change without any change of the state.
const MAX_LOOKUP_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct Images {
    cluster: Cluster,
    broker: Arc<Broker>,
    check_interval: Duration,
    checked_architectures: watch::Sender<BTreeSet<String>>,
}

/// Architecture and image id.
type ImageKey = (String, String);

/// The images that may not be in a registry, as reported by the nodes.
#[derive(Debug, Default)]
struct ImageInventory(BTreeMap<ImageKey, StoredImage>);

#[derive(Debug, Default)]
struct StoredImage {
    nodes: BTreeSet<NodeId>,
    /// The nodes on which the image has a tag. The others remove it when they need space.
    tagged_on: BTreeSet<NodeId>,
    names: BTreeSet<String>,
    /// A reference by ID through which a service or a rollback uses the image, which then needs no tag.
    used_as: Option<String>,
}

impl StoredImage {
    /// The image's name in messages. `None` if nothing refers to the image.
    fn reference(&self) -> Option<&String> {
        self.names.first().or(self.used_as.as_ref())
    }
}

/// The parts of the state whose change makes a lookup of architectures necessary.
#[derive(Debug, PartialEq, Eq)]
struct LookupInputs {
    ready_nodes: Vec<NodeId>,
    /// The architectures of all nodes, including those that are joining.
    architectures: BTreeSet<String>,
}

impl LookupInputs {
    fn new(state: &ClusterState) -> Self {
        let ready_nodes = state.nodes.keys().filter(|node| state.node_is_ready(node)).cloned().collect();
        let architectures = state.nodes.values().map(|node| node.description.architecture.clone()).collect();
        Self { ready_nodes, architectures }
    }
}

impl Images {
    pub(crate) fn new(cluster: Cluster, broker: Arc<Broker>, check_interval: Duration) -> Self {
        Self { cluster, broker, check_interval, checked_architectures: watch::Sender::default() }
    }

    /// The nodes' architectures at the last lookup of the images' architectures.
    pub(crate) fn checked_architectures(&self) -> watch::Receiver<BTreeSet<String>> {
        self.checked_architectures.subscribe()
    }

    /// Runs whenever this controller is the leader, until the store stops.
    pub(crate) async fn run(self) {
        whenever_leading(&self.cluster, || async {
            tokio::try_join!(self.replicate_images(), self.track_architectures()).map(drop)
        })
        .await;
    }

    /// An apply records the architectures of its images. This covers what happens later: a node joins or returns, or
    /// the cluster is upgraded.
    async fn track_architectures(&self) -> Result<(), Stopped> {
        let (mut states, mut inputs) = (self.cluster.watch(), None);
        let (mut refreshed, mut registries_queried) = (Instant::now(), Instant::now());
        loop {
            let state = states.borrow_and_update().clone();
            let latest = LookupInputs::new(&state);
            let has_changed = inputs.as_ref() != Some(&latest);
            let may_query_registries = has_changed || registries_queried.elapsed() >= self.check_interval;
            let is_due = has_changed || refreshed.elapsed() >= MAX_LOOKUP_INTERVAL;
            if is_due && architectures::affect_placement(&state) {
                architectures::refresh(&self.cluster, &self.broker, may_query_registries).await;
                refreshed = Instant::now();
                if may_query_registries {
                    registries_queried = refreshed;
                }
            }
            self.checked_architectures.send_replace(latest.architectures.clone());
            inputs = Some(latest);
            drop(state);
            tokio::time::sleep(MIN_LOOKUP_INTERVAL).await;
            if let Ok(changed) = tokio::time::timeout(MAX_LOOKUP_INTERVAL, states.changed()).await {
                changed.map_err(|_| Stopped)?;
            }
        }
    }

    /// Copies the images that only drained nodes have, and those that two checks in a row have found on only one node.
    async fn replicate_images(&self) -> Result<(), Stopped> {
        let mut states = self.cluster.watch();
        let mut inventory = ImageInventory::default();
        let mut previously_on_one_node = BTreeSet::new();
        let mut nodes = Vec::new();
        let mut next_check = Instant::now() + self.check_interval;
        loop {
            let changed = async { states.wait_for(|state| nodes_during_drain(state) != nodes).await.map(drop) };
            tokio::select! {
                () = sleep_until(next_check) => {}
                changed = changed => changed.map_err(|_| Stopped)?,
            }
            let state = self.cluster.read();
            nodes = nodes_during_drain(&state);
            (inventory, _) = collect_copies(&state, &self.broker, &inventory).await;
            let mut due = inventory.select(|holders| holders.iter().all(|node| is_drained(&state, node)));
            if Instant::now() >= next_check {
                let on_one_node = inventory.on_one_node();
                due.extend(on_one_node.intersection(&previously_on_one_node).cloned());
                previously_on_one_node = on_one_node;
                next_check = Instant::now() + self.check_interval;
            }
            for key in &due {
                self.replicate(key, &inventory.0[key]).await;
            }
        }
    }

    async fn replicate(&self, (architecture, id): &ImageKey, image: &StoredImage) {
        let state = self.cluster.read();
        let Some(from) = image.nodes.iter().find(|node| state.node_is_ready(node)) else { return };
        let sources = [wire::ImageInfo { node: from.to_string(), ..Default::default() }];
        // Choose a different node each time, because the previous one's disk may be full.
        let seed = format!("{:x}", rand::random::<u64>());
        let to = share::lacking(&state, architecture, &sources, share::Reach::OnDemand, &seed);
        let to: Vec<NodeId> = to.into_iter().filter(|node| !image.nodes.contains(node)).collect();
        if to.is_empty() {
            return;
        }
        let names = image.names.iter().chain(&image.used_as).cloned().collect::<Vec<_>>().join(", ");
        let copied = images::copy(&self.broker, from, &to, id, "").await;
        let errors = match copied {
            Ok(responses) => responses.into_iter().filter_map(|response| Some(response.err()?.to_string())).collect(),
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
async fn collect_copies(
    state: &ClusterState,
    broker: &Arc<Broker>,
    before: &ImageInventory,
) -> (ImageInventory, Vec<NodeId>) {
    let in_use: Vec<String> = match images::in_use(state) {
        Ok(in_use) => in_use.into_iter().collect(),
        Err(status) => {
            tracing::warn!(reason = status.message(), "cannot determine which images are in use; none is removed");
            return (ImageInventory::default(), Vec::new());
        }
    };
    let mut requests = Vec::new();
    for node in state.nodes.keys() {
        if state.node_is_ready(node) {
            let request = wire::ImageCare { in_use: in_use.clone(), surplus: before.surplus(state, node) };
            requests.push(prune_and_list(broker, node, request));
        }
    }
    let (mut copies, mut responded) = (ImageInventory::default(), Vec::new());
    for (node, images) in join_all(requests).await.into_iter().flatten() {
        copies.add(state, &node, images);
        responded.push(node);
    }
    copies.mark_used(&in_use);
    (copies, responded)
}

/// Returns the images that the node keeps, or `None` if it does not respond.
async fn prune_and_list(
    broker: &Arc<Broker>,
    node: &NodeId,
    request: wire::ImageCare,
) -> Option<(NodeId, Vec<wire::ImageKept>)> {
    let response = async { broker.request(node, Request::ImageCare(request)).await?.next().await.transpose() };
    match tokio::time::timeout(RESPONSE_TIMEOUT, response).await {
        Ok(Ok(Some(Part::ImagesKept(images)))) => Some((node.clone(), images)),
        Ok(Err(error)) => {
            log_failure(&error);
            None
        }
        _ => None,
    }
}

/// The names of the images that no other node reports, and that may not be in a registry. `None` if the node
/// fails to list them.
pub(crate) async fn only_on(state: &ClusterState, broker: &Arc<Broker>, node: &NodeId) -> Option<Vec<String>> {
    let (copies, responded) = collect_copies(state, broker, &ImageInventory::default()).await;
    let keys = copies.select(|holders| holders.iter().eq([node]));
    let names = keys.iter().filter_map(|key| copies.0[key].reference().cloned()).collect();
    responded.contains(node).then_some(names)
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

fn log_failure(error: &NodeRequestError) {
    tracing::debug!(%error, "image maintenance failed on a node");
}

impl ImageInventory {
    fn add(&mut self, state: &ClusterState, node: &NodeId, images: Vec<wire::ImageKept>) {
        let architecture = share::kind(state, node.as_str());
        for reported in images {
            let image = self.0.entry((architecture.clone(), reported.id)).or_default();
            image.nodes.insert(node.clone());
            if !reported.names.is_empty() {
                image.tagged_on.insert(node.clone());
            }
            image.names.extend(reported.names);
        }
    }

    /// Marks the images that the references name by an ID, by the start of one, or as `NAME@ID`.
    fn mark_used(&mut self, references: &[String]) {
        for reference in references {
            let used = ImageName::split(reference).digest.unwrap_or(reference).trim_start_matches("sha256:");
            for ((_, id), image) in &mut self.0 {
                if id.trim_start_matches("sha256:").starts_with(used) {
                    image.used_as = Some(reference.clone());
                }
            }
        }
    }

    /// The images that only one node has.
    fn on_one_node(&self) -> BTreeSet<ImageKey> {
        self.select(|holders| holders.len() == 1)
    }

    /// Selects images by their nodes. Excludes untagged images that nothing uses, and images whose name refers
    /// to another image elsewhere: those are outdated, because their node was offline when the name moved.
    fn select(&self, selects: impl Fn(&BTreeSet<NodeId>) -> bool) -> BTreeSet<ImageKey> {
        let mut images_per_name: BTreeMap<(&str, &str), usize> = BTreeMap::new();
        for ((architecture, _), image) in &self.0 {
            image.names.iter().for_each(|name| *images_per_name.entry((architecture, name)).or_default() += 1);
        }
        let mut selected = BTreeSet::new();
        for (key @ (architecture, _), image) in &self.0 {
            let is_unambiguous =
                image.names.iter().all(|name| images_per_name[&(architecture.as_str(), name.as_str())] == 1);
            if selects(&image.nodes) && image.reference().is_some() && is_unambiguous {
                selected.insert(key.clone());
            }
        }
        selected
    }

    /// The IDs of the images that this node may remove, because two other nodes keep them.
    fn surplus(&self, state: &ClusterState, node: &NodeId) -> Vec<String> {
        let mut surplus = Vec::new();
        for ((_, id), image) in self.0.iter().filter(|(_, image)| image.nodes.contains(node)) {
            let mut keepers: Vec<&NodeId> = image.tagged_on.iter().filter(|node| state.node_is_ready(node)).collect();
            // The order is the same for every node that is asked, so they never all count on each other.
            keepers.sort_by_key(|keeper| (is_drained(state, keeper), share::weight(keeper, id)));
            if keepers.len() > share::COPIES && !keepers[..share::COPIES].contains(&node) {
                surplus.push(id.clone());
            }
        }
        surplus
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

    fn copies(world: &World, nodes: &[&str], image: &wire::ImageKept) -> ImageInventory {
        let mut copies = ImageInventory::default();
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
        assert_eq!(copies(&world, &["a"], &kept("1", &["shop:1"])).on_one_node().len(), 1);
        assert!(copies(&world, &["a", "b"], &kept("1", &["shop:1"])).on_one_node().is_empty());
        assert!(copies(&world, &["a"], &kept("1", &[])).on_one_node().is_empty());
        let mut older = copies(&world, &["a", "b"], &kept("2", &["shop:1"]));
        older.add(&world.state, &node_id("c"), vec![kept("1", &["shop:1"])]);
        assert!(older.on_one_node().is_empty());
    }

    #[test]
    fn an_untagged_image_is_replicated_while_it_is_used() {
        let id = format!("sha256:{}", "ab".repeat(32));
        let is_replicated = |reference: &str| {
            let mut copies = copies(&world(), &["a"], &kept(&id, &[]));
            copies.mark_used(&[reference.to_owned()]);
            !copies.on_one_node().is_empty()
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
