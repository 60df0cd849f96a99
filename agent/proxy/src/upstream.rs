//! A replica, its load, and the connections to it.

mod http1;
mod http2;
mod socket;
mod streams;

use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, SocketAddrV4},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
};

use h2::{Reason, RecvStream};
use http::{Request, Response};
use hyper::body::{Body, Incoming, SizeHint};
use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use self::{
    socket::UpstreamSocket,
    streams::{StreamId, Streams},
};
use crate::{limits::UPSTREAM_IDLE_TIMEOUT, request_body::RequestBody, statistics::BackendStatistics};

/// The maximum segment size (MSS) of the proxy's connections for WebSockets. No common link has it, so the replica's
/// host can tell from the replica's socket that the client's messages are no requests.
pub const WEBSOCKET_MSS: u32 = 1171;

/// A replica counts as failing until this many responses in a row were good.
const SUCCESSES_TO_RECOVER: u32 = 10;

/// One for each address, whichever pools it is in.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) address: Ipv4Addr,
    /// Such as `web.1`. It changes when another replica gets the address.
    pub(crate) name: Mutex<String>,
    in_flight: AtomicU64,
    /// The requests in flight that have become streams.
    streams: Mutex<Streams>,
    requests: AtomicU64,
    missing_successes: AtomicU32,
    /// It is in a pool of the table. Otherwise no connection to it is kept.
    is_listed: AtomicBool,
    aborted: CancellationToken,
    kept: Mutex<Kept>,
}

/// The connections that are kept for later requests, by port.
#[derive(Debug, Default)]
struct Kept {
    http1: BTreeMap<u16, http1::Idle>,
    http2: BTreeMap<(u16, usize), http2::Shared>,
    has_expiry_task: bool,
}

/// Which of a replica's connections a request needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Endpoint {
    pub(crate) port: u16,
    pub(crate) is_http2: bool,
    /// The request asks for a WebSocket. Its connection has [`WEBSOCKET_MSS`], so no other request may use it.
    pub(crate) is_websocket: bool,
    pub(crate) worker: usize,
}

/// Counts a request as in flight to the replica until it is dropped.
#[derive(Debug)]
pub(crate) struct Lease {
    pub(crate) replica: Arc<Replica>,
    /// The request was handed to a connection, and is not yet in the replica's total.
    is_sent: bool,
    stream: Option<StreamId>,
}

/// The lowest load wins. Streams are often idle or wait for their client, so they only break ties.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Load {
    requests: u64,
    streams: u64,
}

pub(crate) enum Connection {
    Http1(http1::Connection),
    Http2(Arc<http2::Connection>),
}

/// Keeps its connection in use.
pub(crate) enum UpstreamBody {
    Http1 { incoming: Incoming, _connection: http1::Connection },
    Http2 { stream: RecvStream, _slot: Arc<http2::StreamSlot> },
}

pub(crate) enum SendError {
    /// The replica has not processed the request, so it can go to another.
    Unsent(Box<Request<RequestBody>>),
    /// The client has not delivered its body.
    RequestBody,
    Reset(Reason),
    /// The connection has ended before the response's headers.
    Closed,
    InvalidResponse,
}

impl Replica {
    pub(crate) fn new(address: Ipv4Addr) -> Self {
        Self {
            address,
            name: Mutex::new(address.to_string()),
            in_flight: AtomicU64::new(0),
            streams: Mutex::default(),
            requests: AtomicU64::new(0),
            missing_successes: AtomicU32::new(0),
            is_listed: AtomicBool::new(true),
            aborted: CancellationToken::new(),
            kept: Mutex::default(),
        }
    }

    pub(crate) fn lease(self: &Arc<Self>) -> Lease {
        self.in_flight.fetch_add(1, Relaxed);
        Lease { replica: self.clone(), is_sent: false, stream: None }
    }

    pub(crate) fn in_flight(&self) -> u64 {
        self.in_flight.load(Relaxed)
    }

    pub(crate) fn load(&self) -> Load {
        let streams = self.streams.lock().count();
        Load { requests: self.in_flight().saturating_sub(streams), streams }
    }

    pub(crate) fn statistics(&self) -> BackendStatistics {
        BackendStatistics { requests: self.requests.load(Relaxed), in_flight: self.in_flight() }
    }

    pub(crate) fn is_failing(&self) -> bool {
        self.missing_successes.load(Relaxed) > 0
    }

    pub(crate) fn record_failure(&self) {
        self.missing_successes.store(SUCCESSES_TO_RECOVER, Relaxed);
    }

    pub(crate) fn record_success(&self) {
        // This fails if the count is zero already.
        self.missing_successes.try_update(Relaxed, Relaxed, |count| count.checked_sub(1)).ok();
    }

    pub(crate) fn is_listed(&self) -> bool {
        self.is_listed.load(Relaxed)
    }

    /// Unlisting closes the idle connections at once, and the others when their requests end.
    pub(crate) fn set_listed(&self, is_listed: bool) {
        let mut kept = self.kept.lock();
        self.is_listed.store(is_listed, Relaxed);
        if !is_listed {
            kept.http1.clear();
            kept.http2.clear();
        }
    }

    /// Fails all requests and streams.
    pub(crate) fn abort(&self) {
        self.aborted.cancel();
    }

    pub(crate) fn is_aborted(&self) -> bool {
        self.aborted.is_cancelled()
    }

    pub(crate) fn reuse(self: &Arc<Self>, endpoint: Endpoint) -> Option<Connection> {
        match endpoint.is_http2 {
            true => http2::reuse(self, endpoint).map(Connection::Http2),
            false => http1::reuse(self, endpoint).map(Connection::Http1),
        }
    }

    pub(crate) async fn connect(self: &Arc<Self>, endpoint: Endpoint) -> io::Result<Connection> {
        match endpoint.is_http2 {
            true => http2::connect(self, endpoint).await.map(Connection::Http2),
            false => http1::connect(self, endpoint).await.map(Connection::Http1),
        }
    }

    async fn open_socket(&self, endpoint: Endpoint) -> io::Result<UpstreamSocket> {
        let mss = endpoint.is_websocket.then_some(WEBSOCKET_MSS);
        UpstreamSocket::connect(SocketAddrV4::new(self.address, endpoint.port), mss, self.aborted.clone()).await
    }

    /// Runs `add`, which stores a connection for later requests, unless the replica has left the table.
    fn keep(self: &Arc<Self>, add: impl FnOnce(&mut Kept)) {
        let mut kept = self.kept.lock();
        if self.is_listed() {
            add(&mut kept);
            if !std::mem::replace(&mut kept.has_expiry_task, true) {
                tokio::spawn(close_expired(Arc::downgrade(self)));
            }
        }
    }
}

/// Runs for as long as the replica has kept connections.
async fn close_expired(replica: Weak<Replica>) {
    loop {
        sleep(UPSTREAM_IDLE_TIMEOUT / 4).await;
        let Some(replica) = replica.upgrade() else { return };
        let kept = &mut *replica.kept.lock();
        let mut remaining = 0;
        for idle in kept.http1.values_mut() {
            remaining += idle.close_expired();
        }
        kept.http2.retain(|_, shared| shared.close_expired());
        if remaining == 0 && kept.http2.is_empty() {
            kept.has_expiry_task = false;
            return;
        }
    }
}

impl Lease {
    pub(crate) fn set_sent(&mut self, is_sent: bool) {
        self.is_sent = is_sent;
    }

    pub(crate) fn count_as_stream(&mut self) {
        self.stream.get_or_insert_with(|| self.replica.streams.lock().add_tunnel());
    }

    /// Counts the response as a stream once it has been open for [`STREAM_AGE`](crate::limits::STREAM_AGE).
    pub(crate) fn count_as_stream_later(&mut self) {
        self.stream.get_or_insert_with(|| self.replica.streams.lock().add_response());
    }

    /// Adds the request to the replica's total, once it is certain that no other replica gets it.
    pub(crate) fn count_request(&mut self) {
        if std::mem::take(&mut self.is_sent) {
            self.replica.requests.fetch_add(1, Relaxed);
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.count_request();
        if let Some(stream) = self.stream {
            self.replica.streams.lock().remove(stream);
        }
        self.replica.in_flight.fetch_sub(1, Relaxed);
    }
}

impl UpstreamBody {
    pub(crate) fn size_hint(&self) -> SizeHint {
        match self {
            Self::Http1 { incoming, .. } => incoming.size_hint(),
            Self::Http2 { .. } => SizeHint::default(),
        }
    }
}

impl Connection {
    pub(crate) async fn send(self, request: Request<RequestBody>) -> Result<Response<UpstreamBody>, SendError> {
        match self {
            Self::Http1(connection) => connection.send(request).await,
            // Boxed, so that every client's connection does not reserve the memory for it.
            Self::Http2(connection) => Box::pin(connection.send(request)).await,
        }
    }
}
