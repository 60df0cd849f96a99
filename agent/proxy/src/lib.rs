//! The HTTP proxy of one host, and the agent's control of it.
//!
//! The agent gives a [`Table`] and [`Certificates`] to a [`Supervisor`]. That opens the listening sockets, starts a
//! process that runs [`serve`], and passes everything to it through a Unix socket (`control`). The process has no
//! privileges and outlives the agent. In an upgrade, a new process gets the same sockets while the old one drains.
//!
//! | Module | Job |
//! |---|---|
//! | `server` | the process: its threads, its control socket, and accepting connections |
//! | `connection`, `client` | a client's connection: TLS, timeouts, draining |
//! | `state`, `sites`, `tls` | the table and the certificates, prepared for lookups |
//! | `forward`, `headers`, `request_body`, `response_body` | one request and its response |
//! | `dispatch`, `pool` | choosing a replica, waiting for one, and trying another |
//! | `upstream` | the connections to a replica |
//! | `counters`, `failure_log` | each service's statistics and failed requests |
//! | `limits`, `open_files` | the limits and timeouts that users can notice |
//!
//! Each worker thread has a single-threaded runtime and its own connections to the replicas, so that a request under
//! load wakes no other thread.
//!
//! A request that a replica may have received is never repeated. Once the proxy has acknowledged a table without a
//! replica, that replica has a connection from the proxy only while it has an unfinished request.

mod client;
mod connection;
mod control;
mod counters;
mod dispatch;
mod failure_log;
mod forward;
mod headers;
mod limits;
mod open_files;
mod pool;
mod request_body;
mod response_body;
mod server;
mod sites;
mod state;
mod statistics;
mod supervisor;
mod table;
#[cfg(test)]
mod tests;
mod tls;
mod upstream;

pub use self::{
    failure_log::{FailedRequest, FailureQuery, Failures},
    server::{ServeError, serve},
    statistics::{BackendStatistics, LATENCY_BOUNDS, ServiceStatistics, Statistics, UPSTREAM_TTL},
    supervisor::{Listening, ProxyError, REDIRECT_PORT, Supervisor},
    table::{Backend, Certificates, Destination, PathRoute, Pool, Table},
    upstream::WEBSOCKET_MSS,
};
