//! Serves the agents: one session per node, plus separate streams for callers' requests to a node.
//!
//! Only the leader serves sessions; other controllers redirect to it ([`leader`]). While there is no leader, agents
//! still answer users' requests ([`leaderless_session`]).
//!
//! Guarantees: a session's statuses apply only to the node named in its Hello; statuses are acknowledged in order and
//! only once they are durable; the assignment set is sent in full first, then as a chain of diffs. Not here: deciding
//! whether a node is alive ([`crate::nodes::liveness`]) and what it should run ([`roster_controller_planner`]).

mod duplicate;
mod files;
pub(crate) mod images;
mod leader;
mod leaderless_session;
mod lost_changes;
mod measure;
mod missed_tags;
mod proposals;
mod releases;
mod remote;
mod revocations;
mod session;
mod shutdown;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, pin::Pin, sync::Arc, time::Duration};

use futures::Stream;
use roster_proto::{
    call,
    wire::{self, dispatch_server::Dispatch},
};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use self::session::SessionTask;
pub(crate) use self::{
    images::SearchLocks, leader::Rounds, lost_changes::InitialGenerations, proposals::Proposals, remote::Overviews,
};
use crate::{
    cluster::Cluster,
    leader::incidents::Incidents,
    nodes::{
        broker::{Broker, Part, Piece, Reply},
        liveness::Liveness,
        route_acks::RouteAcks,
        sessions::Sessions,
        usage::UsageStore,
    },
    rpc::{forward::Origin, reply::not_cancelled},
    security::vault::Vault,
};

/// Messages buffered until the agent reads them: diffs, acknowledgements, requests.
const OUTBOUND_QUEUE: usize = 64;
/// Timeout for a stream's first message, which identifies it.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The gRPC service.
#[derive(Clone, Debug)]
pub struct Dispatcher {
    pub(crate) cluster: Cluster,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) broker: Arc<Broker>,
    pub(crate) liveness: Arc<Liveness>,
    pub(crate) proposals: Arc<Proposals>,
    pub(crate) initial_generations: Arc<InitialGenerations>,
    pub(crate) rounds: Rounds,
    pub(crate) overviews: Arc<Overviews>,
    pub(crate) route_acks: Arc<RouteAcks>,
    pub(crate) usage: Arc<UsageStore>,
    pub(crate) incidents: Arc<Incidents>,
    pub(crate) search_locks: Arc<SearchLocks>,
    /// The nodes' architectures when the leader last looked up those of the images.
    pub(crate) checked_architectures: watch::Receiver<BTreeSet<String>>,
    pub(crate) vault: Vault,
    pub(crate) shutdown: CancellationToken,
}

type ReplyStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Dispatch for Dispatcher {
    type SessionStream = ReceiverStream<Result<wire::ControllerMessage, Status>>;
    type UploadStream = ReplyStream<wire::Chunk>;
    type FilesStream = files::Contents;
    type ImageStream = ReceiverStream<Result<wire::ImageAnswer, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<wire::AgentMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let lost = request.metadata().get(call::LOST).and_then(|lost| lost.to_str().ok());
        let leads = self.lead(lost).await?;
        let origin = request.extensions().get::<Origin>().cloned();
        // Respond before reading Hello, so that a client that waits for the response stream before sending also works.
        let (outbound, messages) = mpsc::channel(OUTBOUND_QUEUE);
        let task = SessionTask::new(self.clone(), origin, request.into_inner(), outbound);
        tokio::spawn(async move { if leads { task.run().await } else { task.run_without_leader().await } });
        Ok(Response::new(ReceiverStream::new(messages)))
    }

    async fn upload(&self, request: Request<wire::UploadRequest>) -> Result<Response<Self::UploadStream>, Status> {
        let id = request.into_inner().request_id;
        let pieces = self.broker.claim_upload(&id).ok_or_else(|| no_request(&id))?;
        Ok(Response::new(Box::pin(chunks(pieces))))
    }

    async fn files(&self, request: Request<wire::FilesRequest>) -> Result<Response<Self::FilesStream>, Status> {
        let (_, extensions, request) = request.into_parts();
        Ok(Response::new(files::contents(self, extensions.get::<Origin>(), request)?))
    }

    async fn image(&self, request: Request<wire::ImageRequest>) -> Result<Response<Self::ImageStream>, Status> {
        let (_, extensions, request) = request.into_parts();
        Ok(Response::new(images::find(self, extensions.get::<Origin>(), request)?))
    }

    async fn shutdown(
        &self,
        request: Request<wire::ShutdownRequest>,
    ) -> Result<Response<wire::ShutdownResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        Ok(Response::new(shutdown::record(self, extensions.get::<Origin>(), request).await?))
    }

    async fn answer(&self, request: Request<Streaming<wire::AnswerPart>>) -> Result<Response<wire::AnswerAck>, Status> {
        let mut parts = request.into_inner();
        let first = tokio::time::timeout(FIRST_MESSAGE_TIMEOUT, parts.message()).await.map_err(|_| {
            Status::deadline_exceeded("timed out waiting for the first part: it must name the request")
        })??;
        let Some(wire::answer_part::Part::RequestId(id)) = first.and_then(|first| first.part) else {
            return Err(Status::invalid_argument("the first part must name the request"));
        };
        let message = self.broker.claim_answer(&id).ok_or_else(|| no_request(&id))?;
        loop {
            let next = tokio::select! {
                next = parts.message() => next?,
                () = message.closed() => return Err(caller_gone()),
            };
            let last = next.is_none();
            if last {
                not_cancelled().await;
            }
            let next = match next.map(|part| part.part) {
                None => Reply::End,
                Some(Some(wire::answer_part::Part::Lines(lines))) => Reply::Part(Part::Lines(lines)),
                Some(Some(wire::answer_part::Part::Images(images))) => Reply::Part(Part::Images(images.images)),
                Some(Some(wire::answer_part::Part::Container(answer))) => Reply::Part(Part::Container(answer)),
                Some(Some(wire::answer_part::Part::Live(output))) => Reply::Part(Part::Live(output)),
                Some(Some(wire::answer_part::Part::Volume(answer))) => Reply::Part(Part::Volume(answer)),
                Some(Some(wire::answer_part::Part::Build(event))) => Reply::Part(Part::Build(event)),
                Some(Some(wire::answer_part::Part::Archive(data))) => Reply::Part(Part::Archive(data)),
                Some(Some(wire::answer_part::Part::ImagesSeen(seen))) => Reply::Part(Part::ImagesSeen(seen.images)),
                Some(Some(wire::answer_part::Part::ImageDetails(details))) => Reply::Part(Part::ImageDetails(details)),
                Some(Some(wire::answer_part::Part::Pruned(pruned))) => Reply::Part(Part::Pruned(pruned)),
                Some(Some(wire::answer_part::Part::Pushed(pushed))) => Reply::Part(Part::Pushed(pushed)),
                Some(Some(wire::answer_part::Part::ImageOffered(offered))) => Reply::Part(Part::ImageOffered(offered)),
                Some(Some(wire::answer_part::Part::ImagesKept(kept))) => Reply::Part(Part::ImagesKept(kept.images)),
                Some(Some(wire::answer_part::Part::Found(found))) => Reply::Part(Part::Found(found)),
                Some(Some(wire::answer_part::Part::Host(state))) => Reply::Part(Part::Host(state)),
                Some(Some(wire::answer_part::Part::Preparation(response))) => Reply::Part(Part::Preparation(response)),
                Some(Some(wire::answer_part::Part::Faults(answer))) => Reply::Part(Part::Faults(answer)),
                Some(Some(wire::answer_part::Part::Failure(failure))) => Reply::Failure(failure),
                Some(Some(wire::answer_part::Part::RequestId(_)) | None) => {
                    return Err(Status::invalid_argument("a part after the first must be an answer or a failure"));
                }
            };
            let last = last || matches!(next, Reply::Failure(_));
            message.send(next).await.map_err(|_| caller_gone())?;
            if last {
                return Ok(Response::new(wire::AnswerAck {}));
            }
        }
    }
}

fn no_request(id: &str) -> Status {
    Status::not_found(format!("request {id:?} is not open: its caller disconnected, or it was already claimed"))
}

fn caller_gone() -> Status {
    Status::cancelled("the caller disconnected")
}

/// The caller's upload as a stream for the agent. Ends with an error if the caller aborted.
fn chunks(pieces: mpsc::Receiver<Piece>) -> impl Stream<Item = Result<wire::Chunk, Status>> {
    futures::stream::unfold(Some(pieces), |pieces| async move {
        let mut pieces = pieces?;
        let chunk = match pieces.recv().await {
            Some(Piece::Data(data)) => wire::Chunk { data, ..Default::default() },
            Some(Piece::Input(input)) => wire::Chunk { input: Some(input), ..Default::default() },
            Some(Piece::Build(message)) => wire::Chunk { build: Some(*message), ..Default::default() },
            Some(Piece::End) => return None,
            None => return Some((Err(Status::aborted("the caller aborted: the upload is incomplete")), None)),
        };
        Some((Ok(chunk), Some(pieces)))
    })
}
