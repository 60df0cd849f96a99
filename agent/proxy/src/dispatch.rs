//! Gets a request to a replica: waits for one, and tries others for as long as the request was not sent.
//!
//! A server may close a kept connection at any time (RFC 9112, 9.5), so a safe request on one gets a second attempt.

use std::{net::IpAddr, sync::Arc, time::Duration};

use h2::Reason;
use http::{Method, Request, Response, StatusCode};
use hyper::body::Body;
use tokio::time::{Instant, sleep, timeout_at};

use crate::{
    counters::InFlight,
    headers,
    limits::{CONNECT_TIMEOUT, DISPATCH_TIMEOUT, MAX_CONNECT_TIMEOUT, REFUSED_TIMEOUT},
    pool::{Choice, Pool},
    request_body::RequestBody,
    state::State,
    upstream::{Connection, Endpoint, Lease, Replica, SendError, UpstreamBody},
};

/// The pause before replicas that have all refused are tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How often a request moves on from a reused connection that turns out to be closed, before the replica is blamed.
const MAX_STALE_CONNECTIONS: u32 = 8;

pub(crate) struct Target {
    pub(crate) pool: Arc<Pool>,
    /// For backends that name no port.
    pub(crate) port: u16,
    /// For affinity.
    pub(crate) client: IpAddr,
    pub(crate) is_http2: bool,
    pub(crate) is_websocket: bool,
    pub(crate) worker: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    NoReplica,
    Overloaded,
    Refused,
    TimedOut,
    /// The replica has reset the HTTP/2 stream.
    Reset(Reason),
    Closed,
    BadResponse,
    BadRequestBody,
}

impl Failure {
    pub(crate) fn response(self) -> (StatusCode, &'static str) {
        match self {
            Self::NoReplica => (StatusCode::SERVICE_UNAVAILABLE, "the service has no replica that is ready"),
            Self::Overloaded => (StatusCode::SERVICE_UNAVAILABLE, "the service has too many requests in flight"),
            Self::Refused => (StatusCode::BAD_GATEWAY, "no replica accepts connections on its port"),
            Self::TimedOut => (StatusCode::GATEWAY_TIMEOUT, "no replica has accepted a connection in time"),
            Self::Reset(_) => (StatusCode::BAD_GATEWAY, "the replica has reset the request's stream"),
            Self::Closed => (StatusCode::BAD_GATEWAY, "the replica's connection has closed without a response"),
            Self::BadResponse => (StatusCode::BAD_GATEWAY, "the replica has sent no valid HTTP response"),
            Self::BadRequestBody => (StatusCode::BAD_REQUEST, "the request's body is incomplete or invalid"),
        }
    }
}

enum ConnectError {
    Refused,
    TimedOut,
    /// The replica has left the table.
    Removed,
}

pub(crate) async fn send(
    state: &State,
    mut target: Target,
    mut request: Request<RequestBody>,
    in_flight: &mut InFlight,
) -> Result<(Response<UpstreamBody>, Lease), Failure> {
    let deadline = in_flight.since + DISPATCH_TIMEOUT;
    let mut tried = Vec::new();
    let mut connect_timeout = CONNECT_TIMEOUT;
    // Since when every attempt was refused. `None` after one has timed out.
    let mut refused_since = Some(in_flight.since);
    let mut stale_connections = 0;
    // Only a request on a reused connection is repeated, so a new connection makes the second attempt the last.
    let mut may_reuse = true;
    loop {
        let (mut lease, port) = match target.pool.choose(target.client, &tried) {
            Choice::Replica(lease, port) => (lease, port.unwrap_or(target.port)),
            Choice::Empty => return Err(Failure::NoReplica),
            Choice::Held => {
                Box::pin(timeout_at(deadline, released(state, &target.pool))).await.map_err(|_| Failure::NoReplica)?;
                target.pool = state.current_pool(&target.pool);
                (tried, refused_since) = (Vec::new(), Some(Instant::now()));
                continue;
            }
            Choice::AllTried => {
                match refused_since {
                    _ if Instant::now() >= deadline => return Err(Failure::TimedOut),
                    Some(since) if since.elapsed() >= REFUSED_TIMEOUT => return Err(Failure::Refused),
                    Some(_) => Box::pin(sleep(RETRY_PAUSE)).await,
                    None => {
                        connect_timeout = MAX_CONNECT_TIMEOUT.min(2 * connect_timeout);
                        refused_since = Some(Instant::now());
                    }
                }
                target.pool = state.current_pool(&target.pool);
                tried.clear();
                continue;
            }
        };
        let replica = &lease.replica;
        in_flight.replica = Some((replica.clone(), port));
        let endpoint =
            Endpoint { port, is_http2: target.is_http2, is_websocket: target.is_websocket, worker: target.worker };
        let kept = if may_reuse { replica.reuse(endpoint) } else { None };
        let (connection, is_reused) = match kept {
            Some(connection) => (connection, true),
            None => {
                let limit = deadline.min(Instant::now() + connect_timeout);
                match Box::pin(connect(state, &target.pool, replica, endpoint, limit)).await {
                    Ok(connection) => (connection, false),
                    Err(error) => {
                        match error {
                            ConnectError::Refused => replica.record_failure(),
                            ConnectError::TimedOut => {
                                replica.record_failure();
                                refused_since = None;
                            }
                            ConnectError::Removed => refused_since = Some(Instant::now()),
                        }
                        tried.push(replica.address);
                        continue;
                    }
                }
            }
        };
        lease.set_sent(true);
        let copy = if is_reused { copy_if_repeatable(&request) } else { None };
        let failure = match connection.send(request).await {
            Ok(response) => {
                lease.count_request();
                match response.status().is_server_error() || headers::is_grpc_unavailable(response.headers()) {
                    true => lease.replica.record_failure(),
                    false => lease.replica.record_success(),
                }
                return Ok((response, lease));
            }
            Err(SendError::Unsent(unsent)) => {
                lease.set_sent(false);
                request = *unsent;
                stale_connections += 1;
                if !is_reused || stale_connections > MAX_STALE_CONNECTIONS {
                    lease.replica.record_failure();
                    tried.push(lease.replica.address);
                }
                continue;
            }
            Err(SendError::RequestBody) => return Err(Failure::BadRequestBody),
            Err(SendError::Reset(reason)) => Failure::Reset(reason),
            Err(SendError::Closed) => match copy {
                Some(copy) => {
                    lease.set_sent(false);
                    (request, may_reuse, refused_since) = (*copy, false, Some(Instant::now()));
                    continue;
                }
                None => Failure::Closed,
            },
            Err(SendError::InvalidResponse) => Failure::BadResponse,
        };
        lease.replica.record_failure();
        return Err(failure);
    }
}

/// Copies a GET or HEAD without a body. It is boxed, so that every client's connection does not reserve the memory.
fn copy_if_repeatable(request: &Request<RequestBody>) -> Option<Box<Request<RequestBody>>> {
    if !matches!(*request.method(), Method::GET | Method::HEAD) || !request.body().is_end_stream() {
        return None;
    }
    let mut copy = Request::new(RequestBody::empty());
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.version_mut() = request.version();
    *copy.headers_mut() = request.headers().clone();
    *copy.extensions_mut() = request.extensions().clone();
    Some(Box::new(copy))
}

/// Resolves when the pool is no longer held.
async fn released(state: &State, pool: &Pool) {
    // The sender is a field of `state`, so this cannot fail.
    drop(state.routing.subscribe().wait_for(|_| !pool.is_held()).await);
}

async fn connect(
    state: &State,
    pool: &Pool,
    replica: &Arc<Replica>,
    endpoint: Endpoint,
    deadline: Instant,
) -> Result<Connection, ConnectError> {
    // A replica that has left may be stopped as soon as it has no connection, so a new one must not be used. The last
    // replicas of a pool that was removed are an exception: the service usually still runs, without the proxy.
    let has_left = || replica.is_aborted() || !replica.is_listed() && !pool.is_removed();
    let left = async { drop(state.routing.subscribe().wait_for(|_| has_left()).await) };
    tokio::select! {
        biased;
        () = left => Err(ConnectError::Removed),
        result = timeout_at(deadline, replica.connect(endpoint)) => match result {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(_)) => Err(ConnectError::Refused),
            Err(_) => Err(ConnectError::TimedOut),
        },
    }
}
