//! Image operations. Each call runs on the named nodes, or on all Ready nodes if none is named. The exception is images
//! that users load or build, which a few nodes store for the whole cluster ([`share`]).
//!
//! The controller stores no image. It sends requests to the agents through the `Broker`, and relays archives to them.
//! A node's *kind* is its CPU architecture, and an image's *variant* is its build for one architecture. Nodes of
//! different kinds have different variants under the same name.

pub(crate) mod architectures;
pub(crate) mod builds;
pub(crate) mod creators;
pub(crate) mod declarations;
pub(crate) mod gc;
mod import;
pub(crate) mod layers;
pub(crate) mod library;
pub(crate) mod maintenance;
pub(crate) mod remove;
pub(crate) mod resolve;
pub(crate) mod share;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use futures::{
    Stream, StreamExt, TryStreamExt,
    future::{join_all, ready},
    stream,
};
use roster_controller_core::state::ClusterState;
use roster_model::{architecture::runs_any, id::NodeId, node::NodeState};
use roster_proto::wire::{self, failure::Kind, load_image_request::Part, request::Request};
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

use self::{
    architectures::Registry,
    share::{Reach, Shared, Sharing},
};
use crate::{
    cluster::Cluster,
    nodes::broker::{Answer, AskErrors, Broker, NodeRequestError, Part as AgentPart, Upload},
    requests::{filter::resolve_node, history::previous_images, validate::image_reference_allowed},
    rpc::reply::not_cancelled,
};

/// The gRPC services for builds and for the image library.
#[derive(Clone, Debug)]
pub(crate) struct ImagesApi {
    pub(crate) cluster: Cluster,
    pub(crate) broker: Arc<Broker>,
    pub(crate) shutdown: CancellationToken,
}

/// Maximum chunk size when forwarding an archive.
const CHUNK: usize = 256 * 1024;

pub(crate) type Images = Vec<wire::ImageInfo>;
/// One response per node, in the order of the nodes.
pub(crate) type Answers = Vec<Result<Images, NodeRequestError>>;

/// Resolves the node names. Without names, returns all Ready nodes.
pub(crate) fn nodes(state: &ClusterState, names: &[String]) -> Result<Vec<NodeId>, Status> {
    if !names.is_empty() {
        let mut nodes = Vec::with_capacity(names.len());
        for name in names {
            let node = resolve_node(state, name)?;
            if !nodes.contains(&node) {
                nodes.push(node);
            }
        }
        return Ok(nodes);
    }
    let ready = state.nodes.values().filter(|node| node.state == NodeState::Ready);
    let nodes: Vec<NodeId> = ready.map(|node| node.id.clone()).collect();
    if nodes.is_empty() {
        return Err(Status::unavailable("no node is Ready: start an agent; `rctl node ls` lists the nodes"));
    }
    Ok(nodes)
}

/// Pulls on one node per architecture first, so that the others get the image from it. Skips the
/// architectures that the image is not for, unless that leaves none.
///
/// For example, with the amd64 nodes A and B and the arm64 node C, an image for amd64 only is pulled from the registry
/// by A. B is then asked for the image ID and the digest that A got, and C is skipped.
pub(crate) async fn pull(
    state: &ClusterState,
    broker: &Arc<Broker>,
    nodes: &[NodeId],
    reference: String,
    credentials: Option<wire::RegistryLogin>,
) -> Result<Images, Status> {
    checked(&reference)?;
    // `image` and `digest` are what the first node of the architecture got. They are empty for that node itself.
    let pull = |node, image: &str, digest: &str| {
        let (reference, credentials) = (reference.clone(), credentials.clone());
        ask(
            broker,
            node,
            Request::ImagePull(wire::ImagePull {
                reference,
                image: image.to_owned(),
                credentials,
                digest: digest.to_owned(),
            }),
        )
    };
    // The nodes, grouped by architecture.
    let mut alike: BTreeMap<String, Vec<&NodeId>> = BTreeMap::new();
    for node in nodes {
        alike.entry(share::kind(state, node.as_str())).or_default().push(node);
    }
    if alike.len() > 1
        && let Registry::Lists(image) =
            architectures::ask_registry(state, broker, &reference, credentials.clone()).await
        && alike.keys().any(|kind| runs_any(kind, &image))
    {
        alike.retain(|kind, _| runs_any(kind, &image));
    }
    let mut answers = Answers::new();
    for nodes in alike.into_values() {
        let Some((first, others)) = nodes.split_first() else { continue };
        let pulled = pull(*first, "", "").await;
        // The registry has refused the first node. It would refuse the others too, so they are not asked.
        if let Err(
            refusal @ (NodeRequestError::RegistryBusy { .. }
            | NodeRequestError::Failed { kind: Kind::NotFound | Kind::Precondition, .. }),
        ) = pulled
        {
            return Err(refusal.into());
        }
        let digest = resolve::pulled_digest(state, broker, first, &reference).await.unwrap_or_default();
        let image = pulled.iter().flatten().next().map(|image| image.id.clone()).unwrap_or_default();
        answers.push(pulled);
        let others: Vec<_> = others.iter().map(|node| pull(*node, &image, &digest)).collect();
        answers.extend(join_all(others).await);
    }
    require_all(answers)
}

pub(crate) async fn list(broker: &Arc<Broker>, nodes: &[NodeId]) -> Result<Images, Status> {
    let request = Request::ImageList(wire::ImageList {});
    require_all(join_all(nodes.iter().map(|node| ask(broker, node, request.clone()))).await)
}

/// The error for a call that succeeded on only some nodes. `done` describes what those nodes did.
pub(crate) fn partial_failure(errors: Vec<NodeRequestError>, done: &str, nodes: &[String]) -> Status {
    let status = Status::from(AskErrors(errors));
    match nodes {
        [] => status,
        nodes => Status::new(status.code(), format!("{} ({done} {})", status.message(), nodes.join(", "))),
    }
}

/// Loads an image archive that the caller uploads.
///
/// The first message selects the nodes that receive the archive: the named nodes, all Ready nodes or, with `on_demand`,
/// a few of each architecture. In the last case, the caller may name `holders` instead: nodes that have the layers that
/// it left out of the archive. After the load, `Sharing` updates the image's names on the other nodes, and makes any
/// further copies that are needed.
pub(crate) async fn load(
    cluster: &Cluster,
    broker: &Arc<Broker>,
    mut archive: Streaming<wire::LoadImageRequest>,
) -> Result<Shared, Status> {
    let state = &*cluster.read();
    let Some(Part::Header(header)) = archive.message().await?.and_then(|first| first.part) else {
        return Err(Status::invalid_argument("the first message must name the nodes"));
    };
    let reach = match header.nodes.is_empty() {
        true => Reach::of(header.on_demand),
        false => Reach::Named,
    };
    let mut nodes = nodes(state, &header.nodes)?;
    if reach == Reach::OnDemand {
        nodes = if header.holders.is_empty() { share::keepers(state) } else { self::nodes(state, &header.holders)? };
    }
    if header.import.is_some() {
        nodes = import::importers(state, nodes)?;
    }
    // `architectures` are those that the archive may be for. A node skips an image that it cannot run and that one
    // of these can, so that the image does not replace its own variant of that name. The architectures of Down nodes
    // count too, because otherwise the Ready nodes would load an image that is meant for those.
    let architectures: BTreeSet<String> = match reach {
        Reach::Named => nodes.iter().map(|node| share::kind(state, node.as_str())).collect(),
        Reach::OnDemand | Reach::Everyone => architectures::of_nodes(state).into_iter().cloned().collect(),
    };
    let is_mixed = architectures.len() > 1;
    let load = wire::ImageLoad {
        base: String::new(),
        import: header.import,
        node_architectures: Vec::from_iter(architectures),
    };
    let (images, errors) = reported(relay(broker, &nodes, &load, data(archive)).await?);
    // The nodes that were sent the archive but loaded no image, because they failed or skipped all its images.
    let refused: Vec<NodeId> = nodes.into_iter().filter(|node| !share::has(&images, node)).collect();
    if !errors.is_empty() {
        // The load may have failed for lack of space.
        tokio::spawn(gc::collect_garbage(cluster.read(), broker.clone(), refused.clone()));
    }
    if is_mixed && images.is_empty() && errors.is_empty() {
        return Err(Status::failed_precondition(
            "no node with the archive's CPU architecture is Ready: start one and load the archive again; \
             `rctl node ls -o wide` shows the nodes' architectures",
        ));
    }
    // An error fails the call, unless the load is on demand and some node has the image. Then `Sharing` can copy it to
    // other nodes in place of those that failed.
    if !errors.is_empty() && (reach != Reach::OnDemand || images.is_empty()) {
        return Err(AskErrors(errors).into());
    }
    let loaded: BTreeSet<String> = images.iter().flat_map(|image| image.names.clone()).collect();
    let mut shared = Sharing { cluster, state, broker, reach, base: "", refused }.all(images).await;
    let holders = state.nodes.keys().filter(|node| share::has(&shared.images, node));
    tokio::spawn(gc::collect_garbage(cluster.read(), broker.clone(), holders.cloned().collect()));
    // A node that already had the image reports its earlier names too. The caller gets only the names from this load.
    shared.images.iter_mut().for_each(|image| image.names.retain(|name| loaded.contains(name)));
    shared.problems.extend(errors.iter().map(ToString::to_string));
    Ok(shared)
}

/// The chunks of the archive that the caller uploads.
fn data(archive: Streaming<wire::LoadImageRequest>) -> impl Stream<Item = Result<Bytes, Status>> {
    stream::try_unfold((archive, Bytes::new()), |(mut archive, mut rest)| async move {
        while rest.is_empty() {
            rest = match archive.message().await?.map(|message| message.part) {
                Some(Some(Part::Data(data))) => data,
                Some(_) => return Err(Status::invalid_argument("after the first message only data may follow")),
                None => {
                    not_cancelled().await;
                    return Ok(None);
                }
            };
        }
        let piece = rest.split_to(rest.len().min(CHUNK));
        Ok(Some((piece, (archive, rest))))
    })
}

/// Forwards an archive to the nodes as it arrives, at the speed of the slowest node. Only a few chunks are buffered.
///
/// The result is an error only if `archive` fails. A node's failure is its entry in the answers.
pub(crate) async fn relay(
    broker: &Arc<Broker>,
    nodes: &[NodeId],
    load: &wire::ImageLoad,
    archive: impl Stream<Item = Result<Bytes, Status>>,
) -> Result<Answers, Status> {
    let (mut answers, mut uploads) = (Vec::with_capacity(nodes.len()), Vec::with_capacity(nodes.len()));
    for node in nodes {
        // An unreachable node does not block the transfer to the others.
        answers.push(match broker.request_with_upload(node, Request::ImageLoad(load.clone())).await {
            Ok((answer, upload)) => {
                uploads.push(upload);
                Ok(answer)
            }
            Err(error) => Err(error),
        });
    }
    let sent = async {
        let mut archive = std::pin::pin!(archive);
        while !uploads.is_empty()
            && let Some(piece) = archive.try_next().await?
        {
            let taken = join_all(uploads.iter().map(|upload: &Upload| upload.send(piece.clone()))).await;
            let mut taken = taken.iter();
            uploads.retain(|_| taken.next().is_some_and(Result::is_ok));
        }
        // A node that stops accepting data gives the reason in its response.
        let _refused = join_all(uploads.into_iter().map(Upload::finish)).await;
        Ok::<_, Status>(())
    };
    let message = answers.into_iter().map(|answer| async { answer?.images().await });
    let answered = async { Ok(join_all(message).await) };
    // A truncated archive cancels both futures; dropping them notifies the agents.
    Ok(futures::try_join!(sent, answered)?.1)
}

/// The images that services use or may roll back to, as written in their specs.
pub(crate) fn in_use(state: &ClusterState) -> Result<BTreeSet<String>, Status> {
    let mut in_use = BTreeSet::new();
    for (image, mut users) in state.image_users() {
        // A finished one-off never starts again.
        users.retain(|user| {
            user.one_off.is_none() || !state.tasks_of(&user.id).any(|task| task.status.state.is_terminal())
        });
        if !users.is_empty() {
            in_use.insert(image.to_owned());
        }
    }
    in_use.extend(previous_images(state)?);
    Ok(in_use)
}

/// Copies an image from one node to others, without the layers of the image `base`. The load fails on a receiver that
/// lacks those layers. Receivers are not told the base's name: one that has the layers, but not under that name, would
/// ask a registry for it needlessly.
pub(crate) async fn copy(
    broker: &Arc<Broker>,
    from: &NodeId,
    to: &[NodeId],
    reference: &str,
    base: &str,
) -> Result<Answers, Status> {
    let save =
        wire::ImageSave { reference: reference.to_owned(), base: base.to_owned(), to_node: true, present: Vec::new() };
    let archive = broker.request(from, Request::ImageSave(save)).await?;
    let mut pieces = std::pin::pin!(stream::try_unfold(archive, |mut archive| async move {
        match archive.next().await.transpose()? {
            None => Ok(None),
            Some(AgentPart::Archive(piece)) => Ok(Some((piece, archive))),
            Some(_) => Err(unexpected_response(&archive)),
        }
    }));
    // If the image cannot be sent, fail before any node is asked to load it.
    let first = first(from, &mut pieces).await?;
    relay(broker, to, &wire::ImageLoad::default(), stream::once(ready(Ok(first))).chain(pieces)).await
}

/// The first chunk of the archive that `node` sends. An empty archive is an error.
pub(crate) async fn first(
    node: &NodeId,
    archive: &mut (impl Stream<Item = Result<Bytes, Status>> + Unpin),
) -> Result<Bytes, Status> {
    let none = || Status::unavailable(format!("node {node} sent no image: try again"));
    archive.try_next().await?.ok_or_else(none)
}

fn unexpected_response(archive: &Answer) -> Status {
    Status::internal(format!("node {} sent a response that is not an archive", archive.node()))
}

/// Sends a request to one node, and returns the images in its response.
async fn ask(broker: &Arc<Broker>, node: &NodeId, request: Request) -> Result<Images, NodeRequestError> {
    broker.request(node, request).await?.images().await
}

/// The images of all nodes, or all errors if any node failed.
fn require_all(answers: Answers) -> Result<Images, Status> {
    let (images, errors) = reported(answers);
    if errors.is_empty() { Ok(images) } else { Err(AskErrors(errors).into()) }
}

/// Splits the nodes' responses into the images of those that succeeded and the errors of the others.
pub(crate) fn reported(answers: Answers) -> (Images, Vec<NodeRequestError>) {
    let (mut images, mut errors) = (Vec::new(), Vec::new());
    for answer in answers {
        match answer {
            Ok(more) => images.extend(more),
            Err(error) => errors.push(error),
        }
    }
    (images, errors)
}

/// Rejects an invalid image reference.
fn checked(reference: &str) -> Result<(), Status> {
    image_reference_allowed(reference)
        .map_err(|problem| Status::invalid_argument(format!("field reference: {problem}")))
}
