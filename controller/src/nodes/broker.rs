//! Requests to agents on behalf of callers: logs, images, containers.
//!
//! A request is sent in the node's session with an id; the agent responds in a separate Answer stream and fetches any
//! attached data through Upload. Any client that knows the id may respond, so it is 128 random bits.
//!
//! Guarantees: every queue is bounded, so backpressure works in both directions; a caller that disconnects cancels the
//! request; a closed session, a truncated response and a truncated upload are errors, never a clean end. Deliberately
//! absent: retries and deadlines; the caller applies its own or waits for its user.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use roster_controller_core::state::ClusterState;
use roster_controller_raft::Leadership;
use roster_model::{collect::CollectBTree, id::NodeId, spec::TaskSpec};
use roster_proto::{call, wire};
use tokio::sync::{mpsc, watch};

use super::sessions::{LEADERLESS_WINDOW, Session, Sessions};

/// Response parts buffered between the agent's stream and the caller's.
const ANSWER_QUEUE: usize = 4;
/// Chunks buffered between the caller's stream and the agent's.
const UPLOAD_QUEUE: usize = 2;
/// Maximum open requests across all nodes and callers.
const MAX_OPEN: usize = 16_384;
/// An agent that does not read a request from its session within this time counts as stalled.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum NodeRequestError {
    #[error("node {0} has no session: its agent is not running or cannot reach the controller; see `rctl node ls`")]
    NoSession(NodeId),
    #[error("node {0} disconnected before its response was complete: try again")]
    Lost(NodeId),
    #[error("node {0} is not accepting requests: try again")]
    Stalled(NodeId),
    #[error("{MAX_OPEN} requests to agents are open already: wait for some to finish, or narrow this one")]
    TooMany,
    #[error("node {node}: {message}")]
    Failed { node: NodeId, kind: wire::failure::Kind, message: String },
    #[error("node {node}: {message}")]
    RegistryBusy { node: NodeId, seconds: u64, message: String },
}

/// The errors of several nodes combined. Messages are deduplicated, because a node may have been queried for many
/// tasks.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(ToString::to_string).collect_set().into_iter().collect::<Vec<_>>().join("; "))]
pub struct AskErrors(pub Vec<NodeRequestError>);

/// One part of an agent's response.
#[derive(Debug)]
pub enum Part {
    Lines(wire::LogLines),
    Images(Vec<wire::ImageInfo>),
    Container(wire::ContainerAnswer),
    Live(wire::LiveOutput),
    Volume(wire::VolumeAnswer),
    Build(wire::BuildEvent),
    /// A chunk of an image archive.
    Archive(Bytes),
    ImagesSeen(Vec<wire::ImageSeen>),
    ImageDetails(wire::ImageDetails),
    Pruned(wire::PrunedImages),
    Pushed(wire::ImagePushed),
    ImageOffered(wire::ImageOffered),
    ImagesKept(Vec<wire::ImageKept>),
    Found(wire::SearchImagesResponse),
    Faults(wire::FaultAnswer),
    Host(wire::HostState),
    Preparation(wire::Preparation),
}

#[derive(Debug)]
pub(crate) enum Reply {
    Part(Part),
    Failure(wire::Failure),
    End,
}

/// One item of a caller's upload.
#[derive(Debug)]
pub(crate) enum Piece {
    Data(Bytes),
    Input(wire::LiveInput),
    Build(Box<wire::BuildRequest>),
    End,
}

/// The caller's side of an upload. Dropping it without [`Upload::finish`] signals to the agent that the upload is
/// truncated.
#[derive(Debug)]
pub struct Upload(mpsc::Sender<Piece>);

/// The agent has stopped accepting data; its response gives the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Refused;

impl Upload {
    /// Waits until the queue to the agent has capacity.
    pub async fn send(&self, data: Bytes) -> Result<(), Refused> {
        self.0.send(Piece::Data(data)).await.map_err(|_| Refused)
    }

    pub async fn send_input(&self, input: wire::LiveInput) -> Result<(), Refused> {
        self.0.send(Piece::Input(input)).await.map_err(|_| Refused)
    }

    pub async fn send_build(&self, message: wire::BuildRequest) -> Result<(), Refused> {
        self.0.send(Piece::Build(message.into())).await.map_err(|_| Refused)
    }

    pub async fn finish(self) -> Result<(), Refused> {
        self.0.send(Piece::End).await.map_err(|_| Refused)
    }
}

#[derive(Debug)]
struct Open {
    node: NodeId,
    needs: Needs,
    reply: Option<mpsc::Sender<Reply>>,
    upload: Option<mpsc::Receiver<Piece>>,
}

/// The images that a node may fetch from other nodes for a request.
#[derive(Debug)]
enum Needs {
    Nothing,
    Images(Vec<String>),
    /// Those of a task that is being prepared.
    Spec(Arc<TaskSpec>),
    /// A build: its base images become known only while it runs.
    AnyImage,
}

impl Needs {
    fn of(request: &wire::request::Request) -> Self {
        match request {
            wire::request::Request::Build(_) => Self::AnyImage,
            wire::request::Request::ImagePull(pull) if !pull.image.is_empty() => Self::Images(vec![pull.image.clone()]),
            wire::request::Request::Volume(wire::VolumeRequest {
                request:
                    Some(
                        wire::volume_request::Request::Receive(order)
                        | wire::volume_request::Request::Send(wire::SendVolumes { local: Some(order), .. }),
                    ),
            }) => Self::Images(order.images.clone()),
            wire::request::Request::Prepare(assignment) => assignment
                .spec
                .clone()
                .and_then(|spec| spec.try_into().ok())
                .map_or(Self::Nothing, |spec| Self::Spec(Arc::new(spec))),
            _ => Self::Nothing,
        }
    }
}

/// Tracks the open requests.
#[derive(Debug)]
pub struct Broker {
    sessions: Arc<Sessions>,
    leadership: watch::Receiver<Leadership>,
    state: watch::Receiver<Arc<ClusterState>>,
    open: Mutex<HashMap<String, Open>>,
}

impl Broker {
    pub fn new(
        sessions: Arc<Sessions>,
        leadership: watch::Receiver<Leadership>,
        state: watch::Receiver<Arc<ClusterState>>,
    ) -> Self {
        Self { sessions, leadership, state, open: Mutex::default() }
    }

    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    pub async fn request(
        self: &Arc<Self>,
        node: &NodeId,
        request: wire::request::Request,
    ) -> Result<Answer, NodeRequestError> {
        self.open_request(node, request, None).await
    }

    /// Sends a container request whose response has no content, and waits for its end.
    pub async fn run_container_request(
        self: &Arc<Self>,
        node: &NodeId,
        request: wire::container_request::Request,
    ) -> Result<(), NodeRequestError> {
        let request = wire::request::Request::Container(wire::ContainerRequest { request: Some(request) });
        self.request(node, request).await?.next_container().await.transpose().map(drop)
    }

    /// A request whose data the agent fetches while the caller sends it.
    pub async fn request_with_upload(
        self: &Arc<Self>,
        node: &NodeId,
        request: wire::request::Request,
    ) -> Result<(Answer, Upload), NodeRequestError> {
        let (pieces, upload) = mpsc::channel(UPLOAD_QUEUE);
        let answer = self.open_request(node, request, Some(upload)).await?;
        Ok((answer, Upload(pieces)))
    }

    async fn open_request(
        self: &Arc<Self>,
        node: &NodeId,
        request: wire::request::Request,
        upload: Option<mpsc::Receiver<Piece>>,
    ) -> Result<Answer, NodeRequestError> {
        let session = self.reach(node).await.ok_or_else(|| NodeRequestError::NoSession(node.clone()))?;
        let id = format!("{:032x}", rand::random::<u128>());
        tracing::debug!(%node, request = %call::short_id(&id), "sending a request");
        let (reply, parts) = mpsc::channel(ANSWER_QUEUE);
        {
            let mut open = self.open.lock();
            if open.len() >= MAX_OPEN {
                return Err(NodeRequestError::TooMany);
            }
            open.insert(
                id.clone(),
                Open { node: node.clone(), needs: Needs::of(&request), reply: Some(reply), upload },
            );
        }
        let answer = Answer { broker: self.clone(), session, id: id.clone(), parts, complete: false };
        let message = wire::controller_message::Message::Request(wire::Request { id, request: Some(request) });
        let message = wire::ControllerMessage { message: Some(message) };
        match answer.session.outbound().send_timeout(Ok(message), SEND_TIMEOUT).await {
            Ok(()) => Ok(answer),
            Err(mpsc::error::SendTimeoutError::Timeout(_)) => Err(NodeRequestError::Stalled(node.clone())),
            Err(mpsc::error::SendTimeoutError::Closed(_)) => Err(NodeRequestError::Lost(node.clone())),
        }
    }

    /// The node's session. Waits briefly for a Ready node's agent, because it or this controller may have just
    /// restarted. Without a leader, the agent may be waiting here for one, or about to, so waiting agents are admitted.
    async fn reach(&self, node: &NodeId) -> Option<Arc<Session>> {
        let mut opened = self.sessions.opened();
        if let Some(session) = self.sessions.get(node) {
            return Some(session);
        }
        let mut state = self.state.clone();
        let given_up = async {
            if self.leadership.borrow().leader.is_some() {
                // The broker holds a receiver and the store the sender, so an error means that the controller is
                // stopping.
                let _down = state.wait_for(|state| !state.node_is_ready(node)).await;
            } else {
                self.sessions.call();
                std::future::pending().await
            }
        };
        tokio::select! {
            biased;
            // Cannot fail: `sessions` holds the sender.
            _opened = opened.wait_for(|_| self.sessions.get(node).is_some()) => {}
            () = given_up => {}
            () = tokio::time::sleep(LEADERLESS_WINDOW) => {}
        }
        self.sessions.get(node)
    }

    /// Whether a request to the node is open.
    pub(crate) fn asks(&self, node: &NodeId) -> bool {
        self.open.lock().values().any(|open| open.node == *node)
    }

    /// Whether an open request to the node needs this image.
    pub(crate) fn needs_image(&self, node: &NodeId, reference: &str) -> bool {
        self.open.lock().values().filter(|open| open.node == *node).any(|open| match &open.needs {
            Needs::Nothing => false,
            Needs::Images(images) => images.iter().any(|image| image == reference),
            Needs::Spec(spec) => spec.needs_image(reference),
            Needs::AnyImage => true,
        })
    }

    /// The specs that the node is preparing.
    pub(crate) fn specs_in_preparation(&self, node: &NodeId) -> Vec<Arc<TaskSpec>> {
        let spec = |open: &Open| if let Needs::Spec(spec) = &open.needs { Some(Arc::clone(spec)) } else { None };
        self.open.lock().values().filter(|open| open.node == *node).filter_map(spec).collect()
    }

    /// Hands the response channel to the agent's Answer stream, once per request.
    pub(crate) fn claim_answer(&self, id: &str) -> Option<mpsc::Sender<Reply>> {
        self.open.lock().get_mut(id)?.reply.take()
    }

    /// Hands the upload channel to the agent's Upload call, once per request.
    pub(crate) fn claim_upload(&self, id: &str) -> Option<mpsc::Receiver<Piece>> {
        self.open.lock().get_mut(id)?.upload.take()
    }
}

/// A streamed response. Dropping it early cancels the request.
#[derive(Debug)]
pub struct Answer {
    broker: Arc<Broker>,
    session: Arc<Session>,
    id: String,
    parts: mpsc::Receiver<Reply>,
    complete: bool,
}

impl Answer {
    pub fn node(&self) -> &NodeId {
        &self.session.node
    }

    /// The next part; `None` once the response is complete. Cancellation safe.
    pub async fn next(&mut self) -> Option<Result<Part, NodeRequestError>> {
        if self.complete {
            return None;
        }
        let message = tokio::select! {
            biased;
            message = self.parts.recv() => message,
            // The session has closed, so the agent has abandoned the response in progress.
            () = self.session.closed().cancelled() => None,
        };
        match message {
            Some(Reply::Part(part)) => Some(Ok(part)),
            Some(Reply::Failure(failure)) => {
                self.complete = true;
                let (kind, node) = (failure.kind(), self.node().clone());
                Some(Err(match failure.busy_seconds {
                    Some(seconds) => NodeRequestError::RegistryBusy { node, seconds, message: failure.message },
                    None => NodeRequestError::Failed { node, kind, message: failure.message },
                }))
            }
            Some(Reply::End) => {
                self.complete = true;
                None
            }
            None => {
                self.complete = true;
                Some(Err(NodeRequestError::Lost(self.node().clone())))
            }
        }
    }

    /// The next part of the response to a container request.
    pub async fn next_container(&mut self) -> Option<Result<wire::ContainerAnswer, NodeRequestError>> {
        Some(match self.next().await? {
            Ok(Part::Container(answer)) => Ok(answer),
            Ok(_) => Err(self.unexpected_response("containers")),
            Err(error) => Err(error),
        })
    }

    fn unexpected_response(&self, asked: &str) -> NodeRequestError {
        let message = format!("the agent sent an unexpected response to a request for {asked}");
        NodeRequestError::Failed { node: self.node().clone(), kind: wire::failure::Kind::Invalid, message }
    }

    /// The ids of the faults that are active on the node.
    pub async fn faults(mut self) -> Result<Vec<String>, NodeRequestError> {
        let mut faults = Vec::new();
        while let Some(part) = self.next().await {
            match part? {
                Part::Faults(answer) => faults.extend(answer.ids),
                _ => return Err(self.unexpected_response("faults")),
            }
        }
        Ok(faults)
    }

    /// Collects the images of the whole response.
    pub async fn images(mut self) -> Result<Vec<wire::ImageInfo>, NodeRequestError> {
        let mut images = Vec::new();
        while let Some(part) = self.next().await {
            match part? {
                Part::Images(more) => images.extend(more),
                _ => return Err(self.unexpected_response("images")),
            }
        }
        // The agent may omit its node name; the session has it.
        for image in &mut images {
            image.node = self.node().to_string();
        }
        Ok(images)
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        self.broker.open.lock().remove(&self.id);
        if self.complete || self.session.closed().is_cancelled() {
            return;
        }
        let cancel = wire::controller_message::Message::Cancel(std::mem::take(&mut self.id));
        let cancel = wire::ControllerMessage { message: Some(cancel) };
        match self.session.outbound().try_send(Ok(cancel)) {
            Err(mpsc::error::TrySendError::Full(cancel)) => {
                // `drop` cannot await. There are never more of these tasks than open requests.
                let (session, runtime) = (self.session.clone(), tokio::runtime::Handle::try_current());
                if let Ok(runtime) = runtime {
                    runtime.spawn(async move {
                        tokio::select! {
                            _ = session.outbound().send(cancel) => {}
                            () = session.closed().cancelled() => {}
                        }
                    });
                }
            }
            // Sent, or the session has closed.
            Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => {}
        }
    }
}

#[cfg(test)]
mod tests;
