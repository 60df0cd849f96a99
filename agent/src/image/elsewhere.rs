//! Images that other nodes of the cluster have: fetched from one of them, or by way of the controller that leads.
//!
//! Whatever goes wrong there, the image can still be pulled: it costs time, and nothing else.

use std::{
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, StreamExt, future, stream};
use roster_model::id::NodeId;
use roster_proto::wire::{self, dispatch_client::DispatchClient, image_answer::Answer};
use roster_util::error::Chain;
use tokio::time::Instant;
use tonic::{Status, Streaming, transport::Channel};
use tracing::{debug, info, warn};

use super::{
    ImageStore, archive, blocking,
    digest::Digest,
    error::ImageError,
    handover::{self, Trouble},
    index::Origin,
    journey::Expected,
    pipe,
    store::{Store, lock},
};
use crate::membership::Membership;

/// A controller that lets so much time pass between two pieces is given up.
const PIECE_WITHIN: Duration = Duration::from_secs(60);
/// Layers that are told to be here: the question must stay small.
const MOST_PRESENT: usize = 10_000;
/// Nodes that are asked for an image before the controller is to send it.
const NODES: usize = 3;
/// For so long images come by way of the controller after another node could not be reached.
const UNREACHABLE_FOR: Duration = Duration::from_secs(300);

/// This node's way to the others.
#[derive(Clone, Debug)]
pub struct Elsewhere {
    pub node: NodeId,
    pub controller: DispatchClient<Channel>,
    pub membership: Arc<Membership>,
    pub reach: Arc<Reach>,
}

/// Whether other nodes can be reached from here.
#[derive(Debug, Default)]
pub struct Reach(Mutex<Option<Instant>>);

impl Reach {
    fn is_open(&self) -> bool {
        lock(&self.0).is_none_or(|failed| failed.elapsed() >= UNREACHABLE_FOR)
    }

    fn fail(&self) {
        *lock(&self.0) = Some(Instant::now());
    }
}

/// Why no other node's image is here.
#[derive(Debug)]
pub(super) enum Missed {
    /// It is to be pulled, during this turn.
    Turn(Turn),
    /// This host is what is in the way, as when its disk is full: no other way would help.
    Here(ImageError),
}

/// While it is held, other nodes wait for this one to pull the image, and can follow it.
#[derive(Debug)]
pub(super) struct Turn {
    _call: Option<Box<Streaming<wire::ImageAnswer>>>,
    _expected: Arc<Expected>,
    /// Why the last node that was asked did not give it.
    trouble: Option<String>,
}

impl Turn {
    /// Where it cannot be pulled either.
    pub(super) fn explain(&self, pulled: ImageError) -> ImageError {
        match &self.trouble {
            Some(trouble) => ImageError::Nowhere { trouble: trouble.clone(), pulled: Box::new(pulled) },
            None => pulled,
        }
    }
}

impl ImageStore {
    /// From now on images are looked for there before they are pulled; `None`: no longer.
    pub fn look_elsewhere(&self, elsewhere: Option<Elsewhere>) {
        *lock(&self.elsewhere) = elsewhere;
    }
}

/// Brings the image here, if another node has it.
pub(super) async fn fetch(elsewhere: Option<Elsewhere>, store: &Arc<Store>, reference: &str) -> Result<Digest, Missed> {
    let expected = store.expect(reference);
    let turn = |call: Option<_>, trouble: Option<String>| {
        Err(Missed::Turn(Turn { _call: call.map(Box::new), _expected: expected.clone(), trouble }))
    };
    let Some(mut elsewhere) = elsewhere else { return turn(None, None) };
    let member = elsewhere.membership.look().ok().flatten();
    let mut request = wire::ImageRequest {
        node: elsewhere.node.to_string(),
        reference: reference.to_owned(),
        present: store.layers().iter().take(MOST_PRESENT).map(ToString::to_string).collect(),
        direct: member.is_some() && elsewhere.reach.is_open(),
        failed: Vec::new(),
    };
    let (mut partial, mut last) = (None, None);
    loop {
        let asked = async {
            let mut answers = elsewhere.controller.image(request.clone()).await?.into_inner();
            let first = answers.message().await?;
            Ok::<_, Status>((first.and_then(|first| first.answer), answers))
        };
        let (source, call) = match asked.await {
            Ok((Some(Answer::Source(source)), call)) => (source, call),
            Ok((Some(Answer::Archive(first)), rest)) => {
                match take_in(store, reference, first, rest).await {
                    Ok(Some(id)) => {
                        info!(reference, "got the image from another node, by way of the controller");
                        return Ok(id);
                    }
                    Ok(None) => last = Some("it is a different image".to_owned()),
                    Err(error @ ImageError::Io { .. }) => return Err(Missed::Here(error)),
                    Err(error) => last = Some(error.describe()),
                }
                warn!(reference, trouble = last, "another node's image cannot be used; pulling it");
                return turn(None, last);
            }
            Ok((_, call)) => return turn(Some(call), last),
            Err(status) => {
                debug!(reference, reason = status.message(), "the other nodes cannot be asked for the image");
                return turn(None, last);
            }
        };
        let Some(member) = &member else { return turn(Some(call), last) };
        let fetched = handover::fetch(store, &member.identity, &source, &expected, &mut partial).await;
        // Until then others are sent here.
        drop(call);
        let trouble = match fetched.map(|id| (id, store.find(&store.index(), reference))) {
            Ok((id, Ok(Some(found)))) if id == found => {
                info!(reference, node = source.node, "got the image from another node");
                return Ok(id);
            }
            Ok(_) => "it sent a different image".to_owned(),
            Err(Trouble::Image(error @ ImageError::Io { .. })) => return Err(Missed::Here(error)),
            Err(trouble) => {
                if matches!(trouble, Trouble::Unreachable(_)) {
                    elsewhere.reach.fail();
                    request.direct = false;
                }
                Chain(&trouble).to_string()
            }
        };
        warn!(reference, node = source.node, "another node did not give the image: {trouble}; trying another way");
        last = Some(format!("node {}: {trouble}", source.node));
        request.failed.push(source.node);
        request.direct &= request.failed.len() < NODES;
    }
}

async fn take_in(
    store: &Arc<Store>,
    reference: &str,
    first: Bytes,
    rest: Streaming<wire::ImageAnswer>,
) -> Result<Option<Digest>, ImageError> {
    let pieces = stream::once(future::ready(Ok(first))).chain(pieces(rest));
    // Whether people brought it, those know who got it first.
    load(store, None, pieces).await?;
    store.find(&store.index(), reference)
}

fn pieces(rest: Streaming<wire::ImageAnswer>) -> impl Stream<Item = Result<Bytes, ImageError>> {
    let broken = |reason: String| ImageError::Interrupted { source: Some(Arc::new(io::Error::other(reason))) };
    stream::unfold(Some(rest), move |rest| async move {
        let mut rest = rest?;
        let piece = match tokio::time::timeout(PIECE_WITHIN, rest.message()).await {
            Ok(Ok(None)) => return None,
            Ok(Ok(Some(wire::ImageAnswer { answer: Some(Answer::Archive(piece)) }))) => {
                return Some((Ok(piece), Some(rest)));
            }
            Ok(Ok(Some(_))) => broken("the controller sent something else".to_owned()),
            Ok(Err(status)) => broken(status.message().to_owned()),
            Err(_) => broken(format!("nothing came for {} s", PIECE_WITHIN.as_secs())),
        };
        Some((Err(piece), None))
    })
}

/// Takes in all images of an archive that arrives piece by piece, or none.
pub(super) async fn load(
    store: &Arc<Store>,
    origin: Option<Origin>,
    pieces: impl Stream<Item = Result<Bytes, ImageError>>,
) -> Result<Vec<Digest>, ImageError> {
    let (writer, reader) = pipe::pipe();
    let store = store.clone();
    let loading = blocking(move || archive::load(store, origin, reader));
    let (loaded, ()) = futures::join!(loading, writer.send(pieces));
    loaded
}
