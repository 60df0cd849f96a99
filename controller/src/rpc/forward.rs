//! Forwards whole calls to the leader, for callers that contacted another controller.
//!
//! A layer in front of every service. Leader-only calls are handled here if this controller is the leader, and
//! otherwise forwarded, with streaming in either direction; metadata, flow control and cancellation pass through. The
//! receiver is given the original caller ([`call::FORWARDED_FOR`]) and never forwards the call again.
//!
//! Guarantees: while there is no leader, a call waits [`LEADER_TIMEOUT`] for one. If the leader is lost, the call is retried
//! on the next one, provided that its body is still buffered and it cannot take effect twice: nothing was done yet, or
//! it is a change with a request id (one is assigned here if the caller gave none), or it is idempotent. Otherwise it
//! fails with UNAVAILABLE, and [`call::RETRY`] says how the caller may retry. Calls that only query agents are served
//! here if there is no leader. A response from local state says since when it may be stale.
//!
//! Deliberately absent: authorisation, which the layer before this one does; and reads, which every controller serves.

mod body;
mod peers;

#[cfg(test)]
mod tests;

use std::{
    convert::Infallible,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response};
use roster_controller_raft::{Leadership, NO_LEADER};
use roster_model::time::Timestamp;
use roster_proto::{
    call,
    methods::Kind,
    retry::{Replay, RetryPolicy},
};
use roster_util::error::chain;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout, timeout_at},
};
use tonic::{Status, body::Body};
use tower::{Layer, Service, ServiceExt};

pub use self::peers::{Peers, Unreachable};
use crate::{
    cluster::Requester,
    rpc::status::{retry_elsewhere, retry_safe, retry_same_id},
};

/// How long a call waits for a leader: one or two elections.
pub const LEADER_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Delay before retrying the same leader.
const PAUSE: Duration = Duration::from_millis(25);

/// Maximum attempts per call. The timeout expires first, unless leaders change faster than calls complete.
const MAX_TRIES: usize = 128;

/// The caller name that controllers use for root on a controller's host. No user can have this name.
pub(crate) const ROOT: &str = "admin/root";

/// The authenticated caller. Every admitted request has one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// `role/name`.
    pub caller: String,
    /// Another controller forwarded the call.
    pub forwarded: bool,
}

/// The forwarding layer.
#[derive(Clone, Debug)]
pub struct Forward {
    leadership: watch::Receiver<Leadership>,
    peers: Arc<dyn Peers>,
}

impl Forward {
    pub fn new(leadership: watch::Receiver<Leadership>, peers: Arc<dyn Peers>) -> Self {
        Self { leadership, peers }
    }
}

impl<S> Layer<S> for Forward {
    type Service = Forwarding<S>;

    fn layer(&self, inner: S) -> Forwarding<S> {
        Forwarding { forward: self.clone(), inner }
    }
}

/// Wraps the services and forwards leader-only calls.
#[derive(Clone, Debug)]
pub struct Forwarding<S> {
    forward: Forward,
    inner: S,
}

impl<S> Service<Request<Body>> for Forwarding<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone + Send + Sync + 'static,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let kind = Kind::of(request.uri().path());
        if kind != Kind::Own && self.forward.peers.is_removed() {
            return Box::pin(async { Ok(removed().into_http()) });
        }
        let stale = request.headers().get(call::CONSISTENCY).is_some_and(|value| value == call::STALE);
        // A user needs the status, and a backup of the local state, to choose between two histories.
        let path = request.uri().path();
        let is_diagnostic = path == "/roster.v1.Cluster/Status" || stale && path == "/roster.v1.Cluster/Backup";
        if kind != Kind::Own
            && !is_diagnostic
            && let Some(problem) = self.forward.peers.history_problem()
        {
            return Box::pin(async move { Ok(retry_elsewhere(problem).into_http()) });
        }
        if !kind.needs_leader() && (kind != Kind::Overview || stale) {
            let (answer, peers) = (self.inner.call(request), self.forward.peers.clone());
            return Box::pin(async move { Ok(if stale { dated(answer.await?, &*peers) } else { answer.await? }) });
        }
        let next = self.inner.clone();
        let inner = std::mem::replace(&mut self.inner, next);
        let timeout = if stale { Duration::ZERO } else { LEADER_TIMEOUT };
        let call = Call { kind, timeout, forward: self.forward.clone(), inner };
        Box::pin(async move { Ok(call.answer(request).await) })
    }
}

/// One call that the leader must handle.
struct Call<S> {
    kind: Kind,
    /// How long to wait while there is no leader.
    timeout: Duration,
    forward: Forward,
    inner: S,
}

/// The outcome of one attempt.
enum Tried {
    Answered(Response<Body>),
    /// No response: the connection failed or broke, or the leader changed.
    Lost {
        again: RetryPolicy,
        status: Status,
    },
}

impl<S> Call<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone + Send + Sync + 'static,
    S::Future: Send + 'static,
{
    async fn answer(self, request: Request<Body>) -> Response<Body> {
        let (mut parts, body) = request.into_parts();
        if parts.extensions.get::<Origin>().is_some_and(|origin| origin.forwarded) {
            // At most one hop. The sender finds the current leader and retries there.
            let leads = self.forward.leadership.borrow().is_self;
            return match leads || self.kind == Kind::Overview {
                true => self.here(Request::from_parts(parts, body)).await,
                false => retry_safe("the controller that was asked is no longer the leader: try again").into_http(),
            };
        }
        if self.kind == Kind::Change && !parts.headers.contains_key(call::REQUEST_ID) {
            parts.headers.insert(call::REQUEST_ID, fresh_id());
        }
        let replay = Replay::new(body);
        let mut leadership = self.forward.leadership.clone();
        let mut give_up = Instant::now() + self.timeout;
        let mut problem = None;
        for _ in 0..MAX_TRIES {
            let Some(leader) = self.leader(&mut leadership, give_up).await else { break };
            let Some(body) = replay.body() else { break };
            let begun = Instant::now();
            let tried = self.try_with(leader, Request::from_parts(parts.clone(), body), &replay).await;
            let (again, response) = match tried {
                Tried::Answered(response) => (RetryPolicy::of_answer(response.headers()), response),
                Tried::Lost { again, status } => (again, status.into_http()),
            };
            if !again.allows(self.kind) {
                replay.forget();
                return response;
            }
            problem = Some(response);
            // The call may have been running for a long time before its leader was lost.
            if begun.elapsed() > LEADER_TIMEOUT {
                give_up = Instant::now() + LEADER_TIMEOUT;
            }
            tokio::select! {
                _ = leadership.changed() => {}
                () = sleep(PAUSE) => {}
            }
        }
        // Removal explains why there was no leader, and may have been discovered just now.
        if self.forward.peers.is_removed() {
            return removed().into_http();
        }
        if self.can_do_without()
            && let Some(body) = replay.body()
        {
            return self.here(Request::from_parts(parts, body)).await;
        }
        problem.unwrap_or_else(|| retry_safe(NO_LEADER).into_http())
    }

    /// Whether this controller can serve the call as well as any other, now that no leader could be reached.
    fn can_do_without(&self) -> bool {
        match self.kind {
            Kind::Overview => true,
            // Agents are either connected to a leader or waiting for one.
            Kind::Agents | Kind::Once => self.forward.leadership.borrow().leader.is_none(),
            Kind::Read | Kind::Change | Kind::Secret | Kind::Own => false,
        }
    }

    /// Waits for a leader until `give_up`.
    async fn leader(&self, leadership: &mut watch::Receiver<Leadership>, give_up: Instant) -> Option<Leadership> {
        if self.kind == Kind::Overview {
            // Report the known status immediately, especially if there is no leader.
            return Some(*leadership.borrow_and_update()).filter(|now| now.leader.is_some());
        }
        match timeout_at(give_up, leadership.wait_for(|now| now.leader.is_some())).await {
            Ok(Ok(now)) => Some(*now),
            // The store has stopped, or the wait timed out.
            Ok(Err(_)) | Err(_) => None,
        }
    }

    /// Waits for the response only until this leader is lost. Otherwise the wait might never end, because the leader
    /// may be partitioned from the cluster.
    async fn try_with(&self, leader: Leadership, request: Request<Body>, replay: &Replay) -> Tried {
        let answer = async {
            match leader.leader {
                Some(peer) if !leader.is_self => self.there(peer.0, request).await,
                _ => Tried::Answered(self.here(request).await),
            }
        };
        let lost = || leader_lost(self.forward.leadership.clone(), leader);
        let abandoned = async {
            let changed = self.forward.leadership.clone().wait_for(|now| *now != leader).await.is_ok();
            // A call that can be retried ends immediately, because its retry waits for a leader.
            if changed && !(self.kind.repeats() && replay.is_buffered()) {
                lost().await;
            }
        };
        let tried = tokio::select! {
            biased;
            tried = answer => tried,
            () = abandoned => {
                let status = retry_same_id("the leader was lost or changed while the call was in progress: try again");
                Tried::Lost { again: RetryPolicy::Perhaps, status }
            }
        };
        match tried {
            Tried::Answered(response) if !leader.is_self || matches!(self.kind, Kind::Agents | Kind::Once) => {
                Tried::Answered(response.map(|body| body::passed_on(body, lost())))
            }
            tried => tried,
        }
    }

    async fn here(&self, request: Request<Body>) -> Response<Body> {
        match self.inner.clone().oneshot(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        }
    }

    async fn there(&self, peer: u64, mut request: Request<Body>) -> Tried {
        let origin = request.extensions().get::<Origin>().map_or("nobody", |origin| &origin.caller);
        let Ok(origin) = HeaderValue::from_str(origin) else {
            return Tried::Answered(Status::invalid_argument("the caller's name cannot be forwarded").into_http());
        };
        request.headers_mut().insert(call::FORWARDED_FOR, origin);
        request.extensions_mut().clear();
        let channel = match self.forward.peers.connect(peer).await {
            Ok(channel) => channel,
            Err(error) => {
                let status = retry_safe(format!("cannot forward the call: {error}; try again"));
                return Tried::Lost { again: RetryPolicy::Safely, status };
            }
        };
        match channel.oneshot(request).await {
            Ok(response) => Tried::Answered(self.translate_refusal(response)),
            Err(error) => {
                self.forward.peers.failed(peer);
                let again = RetryPolicy::of_transport(&error);
                let words = format!("lost the connection to the leader: {}; try again", chain(&error));
                let status = if again == RetryPolicy::Safely { retry_safe(words) } else { retry_same_id(words) };
                Tried::Lost { again, status }
            }
        }
    }

    /// Returns the leader's response, unless it rejects this controller's own certificate, which means nothing to the
    /// caller.
    fn translate_refusal(&self, response: Response<Body>) -> Response<Body> {
        if let Some(status) = Status::from_header_map(response.headers()) {
            self.forward.peers.refused(&status);
            if self.forward.peers.is_removed() {
                return removed().into_http();
            }
        }
        response
    }
}

/// Completes once the leader in `from` is replaced or stays absent, or the store has stopped.
///
/// A follower that misses the leader's heartbeats forgets that leader, but keeps the term unless a quorum grants a
/// pre-vote. The leader then has [`LEADER_TIMEOUT`] to return, because ending a call kills a user's `exec` or build.
async fn leader_lost(mut leadership: watch::Receiver<Leadership>, from: Leadership) {
    // A leader that has stepped down cannot return in the same term.
    let may_return = |now: &Leadership| !from.is_self && now.leader.is_none() && now.term == from.term;
    while leadership.wait_for(|now| *now != from).await.is_ok() {
        let decided = timeout(LEADER_TIMEOUT, leadership.wait_for(|now| !may_return(now))).await;
        if !matches!(decided, Ok(Ok(now)) if *now == from) {
            return;
        }
    }
}

/// If there is no leader, adds a header that says since when.
fn dated(mut answer: Response<Body>, peers: &dyn Peers) -> Response<Body> {
    if let Some(since) = peers.leaderless_since() {
        answer.headers_mut().insert(call::LEADERLESS_SINCE, Timestamp::from(since).0.into());
    }
    answer
}

/// The error from a removed controller: its state is outdated, and no other controller accepts its calls.
fn removed() -> Status {
    retry_elsewhere(
        "this controller was removed from the cluster: ask another one; `rctl cluster leave` on its host resets it",
    )
}

/// A request id for a change that has none, which makes it safe to forward twice.
fn fresh_id() -> HeaderValue {
    HeaderValue::from_str(&format!("{:032x}", rand::random::<u128>())).expect("hexadecimal digits")
}

pub fn requester<T>(request: &tonic::Request<T>) -> Result<Requester, Status> {
    let user = request.extensions().get::<Origin>().map(|origin| origin.caller.clone());
    Ok(Requester { user, request_id: request_id(request)? })
}

/// The request id that the layer or the caller gave a call.
fn request_id<T>(request: &tonic::Request<T>) -> Result<Option<String>, Status> {
    let Some(value) = request.metadata().get(call::REQUEST_ID) else { return Ok(None) };
    let fits =
        |id: &&str| !id.is_empty() && id.len() <= call::MAX_REQUEST_ID && id.bytes().all(|b| b.is_ascii_graphic());
    match value.to_str().ok().filter(fits) {
        Some(id) => Ok(Some(id.to_owned())),
        None => Err(Status::invalid_argument(format!(
            "{} must be 1 to {} visible ASCII characters",
            call::REQUEST_ID,
            call::MAX_REQUEST_ID
        ))),
    }
}
