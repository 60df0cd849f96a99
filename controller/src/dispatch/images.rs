//! Provides images to nodes whose tasks need them. A node fetches an image from another node that has it or is fetching
//! it ([`direct`]), or has it relayed by this controller. If no node has it, one node pulls it from its registry.
//!
//! Guarantees: a node gets only the images that its tasks, builds and pulls need, and of several variants under one name
//! the one for its architecture. If no source is found, the node is told to pull, as if there were no other nodes. Deliberately absent: a persistent
//! record of which node has which image; the nodes are queried instead.

pub(super) mod direct;
mod sources;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use rand::seq::SliceRandom;
use roster_controller_core::state::ClusterState;
use roster_model::{
    architecture::{normalize, runs},
    id::NodeId,
    image::ImageConfig,
    task::TaskState,
};
use roster_proto::wire::{self, image_answer, request::Request};
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tracing::Instrument;

use self::sources::Sources;
use super::{Dispatcher, session::check_origin};
use crate::{
    nodes::broker::{Answer, Broker, Part},
    rpc::{forward::Origin, status::invalid_id},
};

/// Chunks buffered between the sending and the receiving node.
const PIECES: usize = 4;
/// Maximum concurrent transfers relayed through this controller.
const TRANSFERS: usize = 8;
/// Timeout per chunk. A node that exceeds it is abandoned, and another one is tried.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for the nodes to report whether they have an image, which they know from memory.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of nodes to try before the image is pulled.
const TRIES: usize = 3;

type Replies = mpsc::Sender<Result<wire::ImageAnswer, Status>>;
/// Search lock, guarding the result of earlier searches: the nodes that have the image, or the one last told to pull
/// it.
type SearchLock = Arc<tokio::sync::Mutex<Vec<NodeId>>>;

/// Serialises searches for the same image. The next one starts when the previous one has found it or given up.
#[derive(Debug)]
pub(crate) struct SearchLocks {
    /// Keyed by image reference and architecture.
    waiting: Mutex<HashMap<(String, String), Arc<SharedSearch>>>,
    transfers: Semaphore,
}

/// State shared by the searches for one image.
#[derive(Debug, Default)]
struct SharedSearch {
    turn: SearchLock,
    sources: Sources,
}

impl Default for SearchLocks {
    fn default() -> Self {
        Self { waiting: Mutex::default(), transfers: Semaphore::new(TRANSFERS) }
    }
}

impl SearchLocks {
    /// The shared state for this image. It is discarded once no search holds it.
    fn place(&self, reference: &str, architecture: &str) -> Arc<SharedSearch> {
        let mut waiting = self.waiting.lock();
        waiting.retain(|_, place| Arc::strong_count(place) > 1);
        waiting.entry((reference.to_owned(), architecture.to_owned())).or_default().clone()
    }
}

pub(super) fn find(
    dispatcher: &Dispatcher,
    origin: Option<&Origin>,
    request: wire::ImageRequest,
) -> Result<ReceiverStream<Result<wire::ImageAnswer, Status>>, Status> {
    let node: NodeId = request.node.parse().map_err(invalid_id)?;
    check_origin(origin, &node)?;
    let state = dispatcher.cluster.read();
    let prepared = dispatcher.broker.specs_in_preparation(&node);
    let specs = || state.tasks_on(&node).filter_map(|task| state.task_spec(task)).chain(&prepared);
    let is_needed = specs().any(|spec| spec.needs_image(&request.reference));
    let any_architecture = specs().flat_map(|spec| spec.sent_files()).any(|(_, image)| image == request.reference);
    if !is_needed && !dispatcher.broker.needs_image(&node, &request.reference) {
        return Err(Status::permission_denied(format!("no task of node {node} needs the image {}", request.reference)));
    }
    let (replies, answers) = mpsc::channel(PIECES);
    let search = Search { dispatcher: dispatcher.clone(), node, request, any_architecture };
    let serve = async move {
        tokio::select! {
            () = search.serve(&replies) => {}
            () = replies.closed() => {}
        }
    };
    tokio::spawn(serve.in_current_span());
    Ok(ReceiverStream::new(answers))
}

struct Search {
    dispatcher: Dispatcher,
    node: NodeId,
    request: wire::ImageRequest,
    /// The image holds sent files, which a node of any architecture can provide.
    any_architecture: bool,
}

impl Search {
    async fn serve(&self, replies: &Replies) {
        let architecture = architecture(&self.dispatcher.cluster.read(), &self.node).unwrap_or_default();
        let place = self.dispatcher.search_locks.place(&self.request.reference, &architecture);
        let mut turn = if self.request.direct {
            let Some(turn) = self.direct(&place, replies).await else { return };
            turn
        } else {
            place.turn.clone().lock_owned().await
        };
        // Held until the image has been relayed.
        let transfer = self.dispatcher.search_locks.transfers.acquire().await;
        if let Some((first, rest)) = self.found(&mut turn).await {
            // Other nodes can fetch it concurrently.
            drop(turn);
            return relay(first, rest, replies).await;
        }
        drop(transfer);
        if self.request.direct {
            place.sources.add(self.node.clone());
        }
        let pull = image_answer::Answer::Pull(image_answer::PullImage {});
        if replies.send(Ok(answer(pull))).await.is_ok() {
            tracing::debug!(node = %self.node, image = self.request.reference, "no node has the image: it is pulled");
            *turn = vec![self.node.clone()];
            // Wait until the node finishes or disconnects.
            replies.closed().await;
        }
    }

    /// The first chunk of the image, and the response that carries the rest.
    async fn found(&self, known: &mut Vec<NodeId>) -> Option<(Bytes, Answer)> {
        let likely = self.likely(known);
        if let Some(found) = self.sent_by(likely).await {
            return Some(found);
        }
        // The likely nodes may be running an older image with that name.
        *known = self.holders().await;
        self.sent_by(known.clone()).await
    }

    /// Tries the nodes in random order, to spread the load.
    async fn sent_by(&self, mut holders: Vec<NodeId>) -> Option<(Bytes, Answer)> {
        holders.shuffle(&mut rand::rng());
        for holder in holders.iter().take(TRIES) {
            let save = wire::ImageSave {
                reference: self.request.reference.clone(),
                base: String::new(),
                to_node: true,
                present: self.request.present.clone(),
            };
            match self.dispatcher.broker.request(holder, Request::ImageSave(save)).await {
                Ok(mut sender) => match next_piece(&mut sender).await {
                    Ok(Some(first)) => return Some((first, sender)),
                    Ok(None) => {}
                    Err(reason) => tracing::debug!(%holder, reason, "a node failed to send an image"),
                },
                Err(error) => tracing::debug!(%holder, %error, "a node failed to send an image"),
            }
        }
        None
    }

    /// Nodes that probably have the image, determined without querying them.
    fn likely(&self, known: &[NodeId]) -> Vec<NodeId> {
        let state = self.dispatcher.cluster.read();
        let reference = &self.request.reference;
        let uses =
            state.services.values().filter(|service| service.specs.values().any(|spec| spec.needs_image(reference)));
        let running = uses.flat_map(|service| state.tasks_of(&service.id)).filter(|task| {
            let runs = task.status.state == TaskState::Running;
            runs && state.task_spec(task).is_some_and(|spec| spec.needs_image(reference))
        });
        let likely: BTreeSet<&NodeId> = running.filter_map(|task| task.node.as_ref()).chain(known).collect();
        let is_alike = |node| self.any_architecture || architecture(&state, node) == architecture(&state, &self.node);
        likely.into_iter().filter(|node| self.is_able(&state, node) && is_alike(*node)).cloned().collect()
    }

    /// Nodes that report having the image.
    async fn holders(&self) -> Vec<NodeId> {
        let state = self.dispatcher.cluster.read();
        let others = state.nodes.keys().filter(|node| self.is_able(&state, node));
        let mut found = inspect(&self.dispatcher.broker, others, &self.request.reference).await;
        if !self.any_architecture {
            found = variants_for(&state, &self.node, found);
        }
        agreed(found.into_iter().filter_map(|(node, details)| Some((node, details.image?))).collect())
    }

    fn is_able(&self, state: &ClusterState, node: &NodeId) -> bool {
        *node != self.node && state.node_is_ready(node)
    }
}

/// Asks the nodes for the image. Omits those that lack it or do not respond in time.
pub(crate) async fn inspect<'a>(
    broker: &Arc<Broker>,
    nodes: impl Iterator<Item = &'a NodeId>,
    reference: &str,
) -> Vec<(NodeId, wire::ImageDetails)> {
    let mut asked = Vec::new();
    for node in nodes {
        let inspect = Request::ImageInspect(wire::ImageInspect { reference: reference.to_owned() });
        asked.push(async move {
            let answer = async { broker.request(node, inspect).await.ok()?.next().await };
            match tokio::time::timeout(RESPONSE_TIMEOUT, answer).await {
                Ok(Some(Ok(Part::ImageDetails(details)))) => Some((node.clone(), details)),
                _ => None,
            }
        });
    }
    join_all(asked).await.into_iter().flatten().collect()
}

/// Selects the best variants of an image for `node`. In order of preference: its own architecture on any node, a
/// compatible architecture on nodes with the same CPU architecture, and a variant that such nodes emulate.
pub(crate) fn variants_for(
    state: &ClusterState,
    node: &NodeId,
    found: Vec<(NodeId, wire::ImageDetails)>,
) -> Vec<(NodeId, wire::ImageDetails)> {
    let own = architecture(state, node).unwrap_or_default();
    let rank = |(holder, details): &(NodeId, wire::ImageDetails)| {
        let holder = architecture(state, holder).unwrap_or_default();
        let stated = ImageConfig::from_json(&details.config).architecture;
        let image = stated.as_deref().unwrap_or(&holder);
        match normalize(image) == normalize(&own) {
            true => Some(0),
            false => (holder == own).then(|| if runs(&own, image) { 1 } else { 2 }),
        }
    };
    let ranked: Vec<_> = found.into_iter().filter_map(|it| Some((rank(&it)?, it))).collect();
    let best = ranked.iter().map(|(rank, _)| *rank).min();
    ranked.into_iter().filter(|(rank, _)| Some(*rank) == best).map(|(_, it)| it).collect()
}

/// A node that was offline may still have an older image with that name. The image that most nodes have wins; on a tie,
/// the newest.
fn agreed(found: Vec<(NodeId, wire::ImageInfo)>) -> Vec<NodeId> {
    let mut alike: BTreeMap<String, (Option<String>, Vec<NodeId>)> = BTreeMap::new();
    for (node, image) in found {
        let (created, nodes) = alike.entry(image.id).or_default();
        *created = image.created;
        nodes.push(node);
    }
    let most =
        alike.into_values().max_by(|(made, nodes), (later, others)| (nodes.len(), made).cmp(&(others.len(), later)));
    most.map(|(_, nodes)| nodes).unwrap_or_default()
}

fn architecture(state: &ClusterState, node: &NodeId) -> Option<String> {
    state.nodes.get(node).map(|node| node.description.architecture.clone())
}

/// Relays the archive. The receiver detects truncation itself; the reason is sent only for the log.
async fn relay(first: Bytes, mut rest: Answer, replies: &Replies) {
    let mut next = first;
    loop {
        if replies.send(Ok(answer(image_answer::Answer::Archive(next)))).await.is_err() {
            return;
        }
        next = match next_piece(&mut rest).await {
            Ok(Some(piece)) => piece,
            Ok(None) => return,
            Err(reason) => {
                // The receiver may have disconnected already.
                _ = replies.send(Err(Status::unavailable(reason))).await;
                return;
            }
        };
    }
}

async fn next_piece(sender: &mut Answer) -> Result<Option<Bytes>, String> {
    match tokio::time::timeout(CHUNK_TIMEOUT, sender.next()).await {
        Ok(None) => Ok(None),
        Ok(Some(Ok(Part::Archive(data)))) => Ok(Some(data)),
        Ok(Some(Ok(_))) => Err(format!("node {} sent a response that is not an image", sender.node())),
        Ok(Some(Err(error))) => Err(error.to_string()),
        Err(_) => Err(format!("node {} sent nothing for {} s", sender.node(), CHUNK_TIMEOUT.as_secs())),
    }
}

fn answer(answer: image_answer::Answer) -> wire::ImageAnswer {
    wire::ImageAnswer { answer: Some(answer) }
}

#[cfg(test)]
mod tests {
    use roster_controller_planner::world::{World, node_id};
    use roster_model::node::NodeDescription;

    use super::*;

    #[test]
    fn a_node_gets_the_variant_for_its_architecture() {
        let mut world = World::default();
        for (node, architecture) in [("amd", "x86_64"), ("arm1", "aarch64"), ("arm2", "aarch64"), ("new", "aarch64")] {
            world.describe(node, NodeDescription { architecture: architecture.to_owned(), ..Default::default() });
        }
        let sources = |found: &[(&str, &str)]| {
            let details = |(node, architecture): &(&str, &str)| {
                let config = format!(r#"{{"architecture": "{architecture}"}}"#).into();
                (node_id(node), wire::ImageDetails { config, ..Default::default() })
            };
            let variants = variants_for(&world.state, &node_id("new"), found.iter().map(details).collect());
            variants.iter().map(|(node, _)| node.to_string()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(sources(&[("amd", "amd64"), ("arm1", "arm64"), ("arm2", "amd64")]), "arm1");
        assert_eq!(sources(&[("amd", "amd64")]), "");
        assert_eq!(sources(&[("amd", "")]), "");
        // It was loaded before the first arm64 node joined.
        assert_eq!(sources(&[("amd", "arm64")]), "amd");
        assert_eq!(sources(&[("arm1", "arm"), ("arm2", "amd64")]), "arm1");
        // A user has loaded it there for emulation.
        assert_eq!(sources(&[("amd", "amd64"), ("arm2", "amd64")]), "arm2");
    }

    #[test]
    fn the_image_that_most_nodes_have_is_the_one_that_is_meant() {
        let image = |node: &str, id: &str, created: &str| {
            let created = Some(created.to_owned());
            (NodeId::new(node).expect("a name"), wire::ImageInfo { id: id.to_owned(), created, ..Default::default() })
        };
        let names = |found: Vec<_>| agreed(found).iter().map(ToString::to_string).collect::<Vec<_>>();
        let (old, new) = ("2026-01-01T00:00:00Z", "2026-02-01T00:00:00Z");
        assert_eq!(names(vec![image("a", "1", new), image("b", "2", old), image("c", "2", old)]), ["b", "c"]);
        assert_eq!(names(vec![image("a", "1", new), image("b", "2", old)]), ["a"]);
        assert!(names(Vec::new()).is_empty());
    }
}
