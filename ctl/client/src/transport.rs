//! Sends calls to any controller that responds, with retries and failover.
//!
//! Guarantees: a change carries the same request id in every attempt, so it takes effect once however often it is sent.
//! A call is retried, on another controller if there is one, when its connection breaks or the controller marks the
//! error as retryable; retries stop at the request timeout, and happen only where they cannot apply the call twice. The
//! first connection is retried too while the failure is transient, because the controller may be restarting. A
//! controller that is in no cluster is skipped. A broken stream fails with a status that marks it as resumable
//! ([`super::is_resumable`]); its reader must resume it.

pub(crate) mod release_check;

use std::{
    collections::BTreeSet,
    fmt,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Request, Response, request::Parts};
use http_body::Frame;
use roster_model::time::Timestamp;
use roster_proto::{
    call,
    methods::{Kind, Method},
    retry::{Replay, RetryPolicy},
};
use roster_util::error::chain;
use roster_util::task::staggered;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep, timeout_at},
};
use tonic::{Code, Status, body::Body, metadata::MetadataValue, transport::Channel};
use tower::ServiceExt;

use super::{Endpoint, Notice, Target, clock, endpoint::Failure};
use crate::Error;

/// The initial and the maximum backoff between attempts.
const BACKOFF: std::ops::RangeInclusive<Duration> = Duration::from_millis(50)..=Duration::from_secs(1);
/// After this long without a connection, tell the user what rctl is waiting for.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(1);
/// Maximum attempts per call; the request timeout normally expires first.
const MAX_TRIES: usize = 1_000;

/// Clones share the connection.
#[derive(Clone)]
pub struct Transport(Arc<Shared>);

struct Shared {
    target: Target,
    connection: Mutex<Connection>,
    said_age: AtomicBool,
    /// Set once no controller was found to be older than this client.
    is_upgraded: AtomicBool,
}

#[derive(Default)]
struct Connection {
    open: Option<Open>,
    /// Connection counter, so that a failed connection is dropped only once.
    number: u64,
    /// Index of the endpoint to try first.
    first: usize,
    /// Indexes of the endpoints whose controller is in no cluster.
    useless: BTreeSet<usize>,
}

#[derive(Clone)]
struct Open {
    channel: Channel,
    endpoint: Endpoint,
    index: usize,
    number: u64,
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport").field("endpoints", &self.0.target.endpoints).finish_non_exhaustive()
    }
}

impl Transport {
    /// Retries transient failures for up to `max_wait`.
    pub(super) async fn connect(target: Target, max_wait: Duration) -> Result<Self, Error> {
        let transport = target.connect_lazily();
        let begun = Instant::now();
        let (mut pause, mut output) = (*BACKOFF.start(), false);
        loop {
            let Err(failures) = transport.0.open().await else { return Ok(transport) };
            let waited = begun.elapsed();
            if waited >= max_wait || !failures.iter().any(|failure| failure.passes) {
                return Err(match transport.0.target.context.clone() {
                    Some(context) => {
                        Error::ContextUnreachable { context, failures: failures.iter().map(line).collect() }
                    }
                    None => connect_error(&failures),
                });
            }
            if waited >= WAIT_NOTICE_DELAY && !output {
                output = true;
                let failures = failures.iter().map(line).collect();
                transport.0.target.report(Notice::Connecting { failures, timeout: max_wait });
            }
            sleep(pause.min(max_wait - waited)).await;
            pause = (pause * 2).min(*BACKOFF.end());
        }
    }

    /// The open connection, if it presents the credentials.
    pub async fn authenticated_channel(&self) -> Option<Channel> {
        let open = self.0.connection.lock().await.open.clone()?;
        open.endpoint.is_authenticated().then_some(open.channel)
    }
}

/// The error for a call that the controller's release lacks. Its own error names no cause.
fn missing_method(path: &str, headers: &HeaderMap) -> Option<Status> {
    Status::from_header_map(headers)
        .filter(|status| status.code() == Code::Unimplemented && status.message().is_empty())?;
    let action = Method::of(path)?.action;
    Some(Status::unimplemented(format!("the controllers run a release that cannot {action}: upgrade them first")))
}

fn connect_error(failures: &[Failure]) -> Error {
    match failures {
        [one] if one.not_root => Error::NotRoot { endpoint: one.endpoint.to_string() },
        [one] => Error::Unreachable { endpoint: one.endpoint.to_string(), reason: one.reason.clone() },
        many => Error::NoneReachable(many.iter().map(line).collect()),
    }
}

fn line(failure: &Failure) -> String {
    let endpoint = failure.endpoint.to_string();
    // TLS errors already contain the address.
    if failure.reason.contains(&endpoint) { failure.reason.clone() } else { format!("{endpoint}: {}", failure.reason) }
}

impl Shared {
    async fn open(&self) -> Result<Open, Vec<Failure>> {
        let mut connection = self.connection.lock().await;
        if let Some(open) = &connection.open {
            return Ok(open.clone());
        }
        let (index, channel) = self.race(connection.first, &connection.useless).await?;
        connection.number += 1;
        connection.first = index;
        let open = Open { channel, endpoint: self.target.endpoints[index].clone(), index, number: connection.number };
        connection.open = Some(open.clone());
        Ok(open)
    }

    /// Drops the connection. The next call starts with the following endpoint.
    async fn give_up(&self, number: u64) {
        let mut connection = self.connection.lock().await;
        if connection.open.as_ref().is_some_and(|open| open.number == number) {
            connection.open = None;
            connection.first = (connection.first + 1) % self.target.endpoints.len();
        }
    }

    /// Skips this endpoint from now on. Returns false if no other is left, and then allows all of them again.
    async fn skip_endpoint(&self, open: &Open) -> bool {
        self.give_up(open.number).await;
        let mut connection = self.connection.lock().await;
        connection.useless.insert(open.index);
        let others = connection.useless.len() < self.target.endpoints.len();
        if !others {
            connection.useless.clear();
        }
        others
    }

    /// Connects to the first endpoint that responds. Each gets a head start over the next.
    async fn race(&self, first: usize, useless: &BTreeSet<usize>) -> Result<(usize, Channel), Vec<Failure>> {
        let mut order: Vec<usize> = (0..self.target.endpoints.len()).filter(|index| !useless.contains(index)).collect();
        order.sort_unstable_by_key(|index| (*index < first % self.target.endpoints.len(), *index));
        let attempts = order.into_iter().map(|index| {
            let endpoint = self.target.endpoints[index].clone();
            (endpoint.stagger(), async move {
                let connected = endpoint.dial(self.target.tls.clone(), self.target.ssh_config.as_deref()).await;
                connected.map(|channel| (index, channel)).map_err(|failure| (index, failure))
            })
        });
        let attempts: Vec<_> = attempts.collect();
        staggered(attempts).await.map_err(|mut failures| {
            failures.sort_unstable_by_key(|(index, _)| *index);
            failures.into_iter().map(|(_, failure)| failure).collect()
        })
    }

    async fn call(&self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let (mut parts, body) = request.into_parts();
        let kind = Kind::of(parts.uri.path());
        if kind == Kind::Change && !parts.headers.contains_key(call::REQUEST_ID) {
            let id = format!("{:032x}", rand::random::<u128>());
            parts.headers.insert(call::REQUEST_ID, HeaderValue::from_str(&id).expect("hexadecimal digits"));
        }
        // Also for calls to agents: without a leader, the controller that receives the call forwards it immediately.
        if self.target.stale && matches!(kind, Kind::Read | Kind::Overview | Kind::Agents | Kind::Once) {
            parts.headers.insert(call::CONSISTENCY, HeaderValue::from_static(call::STALE));
        }
        if let Some(task) = &self.target.task {
            parts.headers.insert(call::TASK, HeaderValue::from_str(task.as_str()).expect("an ID is visible ASCII"));
        }
        let replay = Replay::new(body);
        let deadline = Instant::now() + self.target.request_timeout;
        let mut pause = *BACKOFF.start();
        let mut problem = None;
        for _ in 0..MAX_TRIES {
            let Some(body) = replay.body() else { break };
            let (again, outcome) = self.one_try(&parts, body, deadline).await;
            if again == RetryPolicy::Elsewhere {
                problem = Some(outcome);
                continue;
            }
            if !again.allows(kind) || Instant::now() + pause >= deadline {
                replay.forget();
                return outcome.map_err(|status| self.with_previous_error(status, problem));
            }
            problem = Some(outcome);
            sleep(pause).await;
            pause = (pause * 2).min(*BACKOFF.end());
        }
        problem.unwrap_or_else(|| Err(Status::internal("a call without a body")))
    }

    async fn one_try(
        &self,
        parts: &Parts,
        body: Body,
        deadline: Instant,
    ) -> (RetryPolicy, Result<Response<Body>, Status>) {
        let open = match self.open().await {
            Ok(open) => open,
            Err(failures) => {
                let lines: Vec<_> = failures.iter().map(line).collect();
                return (
                    RetryPolicy::Safely,
                    Err(Status::unavailable(format!("no controller is reachable ({})", lines.join("; ")))),
                );
            }
        };
        let answer = open.channel.clone().oneshot(Request::from_parts(parts.clone(), body));
        let takes_long = Method::of(parts.uri.path()).is_none_or(|method| method.takes_long);
        let answer = if takes_long { Ok(answer.await) } else { timeout_at(deadline, answer).await };
        match answer {
            Ok(Ok(response)) => {
                clock::note(response.headers());
                self.warn_if_stale(response.headers());
                if let Some(status) = missing_method(parts.uri.path(), response.headers()) {
                    return (RetryPolicy::Never, Err(status));
                }
                let mut again = RetryPolicy::of_answer(response.headers());
                if again == RetryPolicy::Elsewhere {
                    again = if self.skip_endpoint(&open).await { again } else { RetryPolicy::Never };
                } else if again != RetryPolicy::Never && self.target.endpoints.len() > 1 {
                    self.give_up(open.number).await;
                }
                let endpoint = open.endpoint;
                (again, Ok(response.map(|body| Body::new(ResponseBody { body, endpoint }))))
            }
            Ok(Err(error)) => {
                self.give_up(open.number).await;
                let again = RetryPolicy::of_transport(&error);
                (again, Err(lost(&open.endpoint, &chain(&error))))
            }
            Err(_) => {
                self.give_up(open.number).await;
                let words = format!(
                    "{} did not respond within {} s (--request-timeout waits longer)",
                    open.endpoint,
                    self.target.request_timeout.as_secs_f32()
                );
                (RetryPolicy::Never, Err(Status::deadline_exceeded(words)))
            }
        }
    }
}

fn lost(endpoint: &Endpoint, reason: &str) -> Status {
    let mut status = Status::unavailable(format!("the connection to {endpoint} was lost ({reason})"));
    status.metadata_mut().insert(call::RETRY, MetadataValue::from_static(call::RETRY_SAME_ID));
    status
}

impl Shared {
    /// On a timeout, reports the previous attempt's error, which is more informative than the timeout itself.
    fn with_previous_error(&self, status: Status, problem: Option<Result<Response<Body>, Status>>) -> Status {
        let reported = problem.and_then(|outcome| match outcome {
            Ok(response) => Status::from_header_map(response.headers()),
            Err(status) => Some(status),
        });
        match reported {
            Some(reported) if status.code() == Code::DeadlineExceeded => {
                let tried = self.target.request_timeout.as_secs_f32();
                let words = format!("{} (tried for {tried} s; --request-timeout tries longer)", reported.message());
                Status::new(status.code(), words)
            }
            _ => status,
        }
    }

    /// Warns once about the age of a response that no leader has confirmed.
    fn warn_if_stale(&self, answer: &HeaderMap) {
        let since = answer.get(call::LEADERLESS_SINCE).and_then(|since| since.to_str().ok()?.parse().ok());
        let Some(since) = since.map(Timestamp) else { return };
        if !self.said_age.swap(true, Ordering::Relaxed) {
            self.target.report(Notice::Stale(clock::now().since(since)));
        }
    }
}

impl tower::Service<Request<Body>> for Transport {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let transport = self.clone();
        Box::pin(async move {
            if release_check::always_stores_spec(request.uri().path()) {
                transport.require_upgraded().await?;
            }
            transport.0.call(request).await
        })
    }
}

/// A response body that reports errors as a lost connection.
struct ResponseBody {
    body: Body,
    endpoint: Endpoint,
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        Pin::new(&mut this.body)
            .poll_frame(context)
            .map(|frame| frame.map(|frame| frame.map_err(|error| lost(&this.endpoint, error.message()))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

impl Target {
    /// Retries until the request timeout, like calls do.
    pub async fn connect(self) -> Result<Transport, Error> {
        let max_wait = self.request_timeout;
        Transport::connect(self, max_wait).await
    }

    /// The first call connects. For servers, which must start while no controller is available.
    pub fn connect_lazily(self) -> Transport {
        Transport(Arc::new(Shared {
            target: self,
            connection: Mutex::default(),
            said_age: AtomicBool::default(),
            is_upgraded: AtomicBool::default(),
        }))
    }

    pub async fn connect_at_once(self) -> Result<Transport, Error> {
        Transport::connect(self, Duration::ZERO).await
    }
}
