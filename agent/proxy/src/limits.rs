//! The proxy's limits and timeouts. `docs/http.md` states those that users can notice.

use std::time::Duration;

use socket2::TcpKeepalive;

pub(crate) const MAX_WORKERS: usize = 4;
/// For each listener, so that the public ports cannot starve the services. More connections wait in the backlog.
pub(crate) const MAX_CONNECTIONS: usize = 30_000;
/// Requests in flight for one service. More get a 503.
pub(crate) const MAX_REQUESTS: u64 = 30_000;
/// Enough for the connections of three listeners, and one to a replica for each.
pub(crate) const MAX_OPEN_FILES: u64 = 1 << 18;

/// The request line or status line with all headers.
pub(crate) const MAX_HEADER_BYTES: usize = 64 * 1024;
/// What is buffered of a body, for each direction of an HTTP/1 connection or an HTTP/2 stream.
pub(crate) const BUFFER_BYTES: usize = 128 * 1024;
/// Concurrent streams of an HTTP/2 connection to a route. Each may need its own connection to a replica.
pub(crate) const MAX_ROUTE_STREAMS: u32 = 250;
/// Concurrent streams of a redirected HTTP/2 connection, which may be a whole application's only gRPC channel.
pub(crate) const MAX_REDIRECTED_STREAMS: u32 = 1000;
/// Concurrent streams of an HTTP/2 connection to a replica, unless it allows fewer. More get another connection.
pub(crate) const MAX_UPSTREAM_STREAMS: usize = 100;
pub(crate) const STREAM_WINDOW: u32 = 256 * 1024;
/// Several times a stream's, so that a few stalled uploads do not block the connection's other streams.
pub(crate) const CLIENT_CONNECTION_WINDOW: u32 = 16 * STREAM_WINDOW;

pub(crate) const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// From the start of the connection, or from the first byte of a later request, to the end of the headers.
pub(crate) const HEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than the pools of nginx, Node.js, Go and cloud load balancers keep a connection, so that they close first.
pub(crate) const CLIENT_IDLE_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How long a client of a route may accept nothing of a response, or send nothing of a body other than gRPC's.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// How long a closing connection is still read. Unread data would cause a reset, which can destroy the response.
pub(crate) const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
/// A client that closes its side this soon after its request, as `nc` does, still waits for the response.
pub(crate) const HALF_CLOSE_WINDOW: Duration = Duration::from_millis(100);
/// How long a request's body waits for the replica's `100 Continue`, which some servers never send.
pub(crate) const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);

/// After this time, another replica is tried. It doubles whenever all have been tried, up to the maximum.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
pub(crate) const MAX_CONNECT_TIMEOUT: Duration = Duration::from_secs(8);
/// How long replicas that refuse connections are tried. That gives the agent time to report a crash.
pub(crate) const REFUSED_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request waits for a connection, while its service is held or its replicas do not respond.
pub(crate) const DISPATCH_TIMEOUT: Duration = Duration::from_secs(60);
/// Below the keep-alive timeout of common servers (gunicorn's is 2 s), so that none closes while a request is sent.
pub(crate) const UPSTREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Some servers close after each response without announcing it, which would fail a request that is sent meanwhile. So
/// connections are reused only after one has stayed open for this long.
pub(crate) const KEEP_ALIVE_PROOF: Duration = Duration::from_millis(250);

/// A response that is still open after this time is a stream, and no longer weighs like a request.
pub(crate) const STREAM_AGE: Duration = Duration::from_secs(1);
/// A response whose `Content-Length` is below this never becomes a stream: if it takes long, the replica is slow.
pub(crate) const MIN_STREAM_BYTES: u64 = 64 * 1024;

/// The entries in each service's log of failed requests.
pub(crate) const MAX_FAILURES: usize = 1_000;
/// That log takes this many requests with the same cause in each [`FAILURE_WINDOW`], and only counts further ones.
pub(crate) const FAILURE_BURST: usize = 10;
pub(crate) const FAILURE_WINDOW: Duration = Duration::from_secs(10);
/// What that log keeps of a method, a host or a path.
pub(crate) const MAX_LOGGED_BYTES: usize = 200;

/// How long a process that was replaced or is no longer needed finishes its requests.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an idle HTTP/1 connection that should close is kept for one more request, whose response then ends it.
/// Closing it at once would fail a request that the client is just sending.
pub(crate) const DRAIN_IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Detects a peer that has vanished within two minutes.
pub(crate) const TCP_KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(60)).with_interval(Duration::from_secs(10)).with_retries(6);
