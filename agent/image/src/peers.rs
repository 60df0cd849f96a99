//! Fetches images from other nodes of the cluster, directly or relayed by the leader.
//!
//! A failure here only costs time, because the image can still be pulled from its registry.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, future, stream};
use parking_lot::Mutex;
use roster_model::id::NodeId;
use roster_proto::wire::{self, dispatch_client::DispatchClient, image_answer::Answer};
use roster_util::{error::Chain, task::blocking};
use tokio::time::Instant;
use tonic::{Status, Streaming, transport::Channel};
use tracing::{debug, info, warn};

use crate::{
    ImageStore, archive,
    digest::Digest,
    error::ImageError,
    import::Imported,
    index::Origin,
    inflight::PendingImage,
    p2p::{self, IdentitySource, TransferError},
    pipe,
    store::Store,
};

/// Maximum wait between two chunks from the controller.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of local layers listed in a request, to keep it small.
const MAX_PRESENT_LAYERS: usize = 10_000;
/// Number of nodes tried directly before the controller is asked to relay the image.
const MAX_DIRECT_ATTEMPTS: usize = 3;
/// How long images are relayed by the controller after another node was unreachable.
const UNREACHABLE_FOR: Duration = Duration::from_secs(300);

/// What this node needs to fetch images from other nodes.
#[derive(Clone, Debug)]
pub struct PeerSource {
    pub node: NodeId,
    pub controller: DispatchClient<Channel>,
    pub identity: Arc<dyn IdentitySource>,
    pub reach: Arc<PeerReachability>,
}

/// Tracks whether other nodes are directly reachable, by the time of the last failure.
#[derive(Debug, Default)]
pub struct PeerReachability(Mutex<Option<Instant>>);

impl PeerReachability {
    fn is_open(&self) -> bool {
        self.0.lock().is_none_or(|failed| failed.elapsed() >= UNREACHABLE_FOR)
    }

    fn fail(&self) {
        *self.0.lock() = Some(Instant::now());
    }
}

/// Why the image was not obtained from another node.
#[derive(Debug)]
pub(super) enum PeerMiss {
    /// This node should pull the image while it holds the guard.
    Turn(Turn),
    /// A local failure, such as a full disk. No other source would help.
    Here(ImageError),
}

/// While this guard is held, other nodes wait for this node to pull the image, and can stream it as it arrives.
#[derive(Debug)]
pub(super) struct Turn {
    _call: Option<Box<Streaming<wire::ImageAnswer>>>,
    _expected: Arc<PendingImage>,
    /// Why the last node that was tried did not provide the image.
    problem: Option<String>,
}

impl Turn {
    /// Adds the other node's failure to the error of a failed pull.
    pub(super) fn explain(&self, pulled: ImageError) -> ImageError {
        match &self.problem {
            Some(_) if matches!(pulled, ImageError::NoSpace { .. }) => pulled,
            Some(problem) => ImageError::Nowhere { problem: problem.clone(), pulled: Box::new(pulled) },
            None => pulled,
        }
    }
}

impl ImageStore {
    /// Makes the store try other nodes before pulling an image. `None` disables this.
    pub fn set_peer_source(&self, peer_source: Option<PeerSource>) {
        *self.peer_source.lock() = peer_source;
    }
}

/// Fetches the image if another node has it.
pub(super) async fn fetch(
    peer_source: Option<PeerSource>,
    store: &Arc<Store>,
    reference: &str,
) -> Result<Digest, PeerMiss> {
    let expected = store.expect(reference);
    let turn = |call: Option<_>, problem: Option<String>| {
        Err(PeerMiss::Turn(Turn { _call: call.map(Box::new), _expected: expected.clone(), problem }))
    };
    let Some(mut peer_source) = peer_source else { return turn(None, None) };
    let identity = peer_source.identity.current().ok().flatten();
    let mut request = wire::ImageRequest {
        node: peer_source.node.to_string(),
        reference: reference.to_owned(),
        present: store.layers().iter().take(MAX_PRESENT_LAYERS).map(ToString::to_string).collect(),
        direct: identity.is_some() && peer_source.reach.is_open(),
        failed: Vec::new(),
    };
    let (mut partial, mut last) = (None, None);
    loop {
        let asked = async {
            let mut answers = peer_source.controller.image(request.clone()).await?.into_inner();
            let first = answers.message().await?;
            Ok::<_, Status>((first.and_then(|first| first.answer), answers))
        };
        let (source, call) = match asked.await {
            Ok((Some(Answer::Source(source)), call)) => (source, call),
            Ok((Some(Answer::Archive(first)), rest)) => {
                match load_relayed(store, reference, first, rest).await {
                    Ok(Some(id)) => {
                        info!(reference, "got the image from another node, through the controller");
                        return Ok(id);
                    }
                    Ok(None) => last = Some("it is a different image".to_owned()),
                    Err(error @ (ImageError::Io { .. } | ImageError::NoSpace { .. })) => {
                        return Err(PeerMiss::Here(error));
                    }
                    Err(error) => last = Some(error.describe()),
                }
                warn!(reference, problem = last, "another node's image cannot be used; pulling it");
                return turn(None, last);
            }
            Ok((_, call)) => return turn(Some(call), last),
            Err(status) => {
                debug!(reference, reason = status.message(), "cannot request the image from other nodes");
                return turn(None, last);
            }
        };
        let Some(identity) = &identity else { return turn(Some(call), last) };
        let fetched = p2p::fetch(store, identity, &source, &expected, &mut partial).await;
        // Until the call is dropped, the leader directs other nodes to this one.
        drop(call);
        let problem = match fetched.map(|id| (id, store.find_pinned(&store.index(), reference))) {
            Ok((id, Ok(Some(found)))) if id == found => {
                info!(reference, node = source.node, "got the image from another node");
                return Ok(id);
            }
            Ok(_) => "it sent a different image".to_owned(),
            Err(TransferError::Image(error @ (ImageError::Io { .. } | ImageError::NoSpace { .. }))) => {
                return Err(PeerMiss::Here(error));
            }
            Err(problem) => {
                if matches!(problem, TransferError::Unreachable(_)) {
                    peer_source.reach.fail();
                    request.direct = false;
                }
                Chain(&problem).to_string()
            }
        };
        warn!(
            reference,
            node = source.node,
            "cannot fetch the image from another node: {problem}; trying another source"
        );
        last = Some(format!("node {}: {problem}", source.node));
        request.failed.push(source.node);
        request.direct &= request.failed.len() < MAX_DIRECT_ATTEMPTS;
    }
}

async fn load_relayed(
    store: &Arc<Store>,
    reference: &str,
    first: Bytes,
    rest: Streaming<wire::ImageAnswer>,
) -> Result<Option<Digest>, ImageError> {
    let expected = store.expect(reference);
    let pieces = stream::once(future::ready(Ok(first)))
        .chain(pieces(rest))
        .inspect_ok(|piece| expected.meter.count(piece.len()));
    // No origin is recorded: only the nodes that got the image first know whether a user supplied it.
    load(store, None, Vec::new(), pieces).await?;
    store.find_pinned(&store.index(), reference)
}

fn pieces(rest: Streaming<wire::ImageAnswer>) -> impl Stream<Item = Result<Bytes, ImageError>> {
    let broken = |reason: String| ImageError::Interrupted { source: Some(Arc::new(io::Error::other(reason))) };
    stream::unfold(Some(rest), move |rest| async move {
        let mut rest = rest?;
        let piece = match tokio::time::timeout(CHUNK_TIMEOUT, rest.message()).await {
            Ok(Ok(None)) => return None,
            Ok(Ok(Some(wire::ImageAnswer { answer: Some(Answer::Archive(piece)) }))) => {
                return Some((Ok(piece), Some(rest)));
            }
            Ok(Ok(Some(_))) => broken("the controller sent an unexpected message".to_owned()),
            Ok(Err(status)) => broken(status.message().to_owned()),
            Err(_) => broken(format!("no data received for {} s", CHUNK_TIMEOUT.as_secs())),
        };
        Some((Err(piece), None))
    })
}

/// Imports all images of a streamed archive, or none. For `nodes`, see [`archive::load`].
pub(super) async fn load(
    store: &Arc<Store>,
    origin: Option<Origin>,
    nodes: Vec<String>,
    pieces: impl Stream<Item = Result<Bytes, ImageError>>,
) -> Result<Vec<Imported>, ImageError> {
    let (writer, reader) = pipe::pipe();
    let store = store.clone();
    let loading = blocking(move || archive::load(store, origin, &nodes, reader));
    let (loaded, ()) = futures::join!(loading, writer.send(pieces));
    loaded
}
