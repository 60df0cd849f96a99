//! HTTP/1 connections to a replica. Each has one request at a time.

use std::{io, sync::Arc};

use http::{Request, Response, Version};
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::{runtime::Handle, time::Instant};

use super::{Endpoint, Replica, SendError, UpstreamBody};
use crate::{
    limits::{BUFFER_BYTES, KEEP_ALIVE_PROOF, MAX_HEADER_BYTES, MAX_WORKERS, UPSTREAM_IDLE_TIMEOUT},
    request_body::RequestBody,
};

type Sender = SendRequest<RequestBody>;

/// The idle connections to one port.
#[derive(Debug, Default)]
pub(super) struct Idle {
    /// By the worker that runs the connection. The most recently used is last.
    by_worker: [Vec<(Sender, Instant)>; MAX_WORKERS],
    has_keep_alive: bool,
}

/// Becomes idle again when it is dropped after a response.
pub(crate) struct Connection {
    /// `None` only while it is dropped.
    sender: Option<Sender>,
    replica: Arc<Replica>,
    endpoint: Endpoint,
    is_reusable: bool,
}

impl Idle {
    fn take(&mut self, worker: usize) -> Option<Sender> {
        let connections = &mut self.by_worker[worker];
        while let Some((sender, since)) = connections.pop() {
            let age = since.elapsed();
            if !sender.is_ready() {
                continue;
            }
            self.has_keep_alive |= age >= KEEP_ALIVE_PROOF;
            if !self.has_keep_alive {
                connections.push((sender, since));
                return None;
            }
            if age < UPSTREAM_IDLE_TIMEOUT {
                return Some(sender);
            }
        }
        None
    }

    /// Returns the number of remaining connections.
    pub(super) fn close_expired(&mut self) -> usize {
        for connections in &mut self.by_worker {
            connections.retain(|(sender, since)| {
                self.has_keep_alive |= sender.is_ready() && since.elapsed() >= KEEP_ALIVE_PROOF;
                sender.is_ready() && since.elapsed() < UPSTREAM_IDLE_TIMEOUT
            });
        }
        self.by_worker.iter().map(Vec::len).sum()
    }
}

pub(super) fn reuse(replica: &Arc<Replica>, endpoint: Endpoint) -> Option<Connection> {
    if endpoint.is_websocket {
        return None;
    }
    let mut kept = replica.kept.lock();
    let idle = kept.http1.get_mut(&endpoint.port)?;
    // Using another worker's connection is slower. But a server that serves one connection at a time would not accept
    // a new one while that is open.
    let workers = if replica.in_flight() == 1 { MAX_WORKERS } else { 1 };
    for worker in (0..workers).map(|offset| (endpoint.worker + offset) % MAX_WORKERS) {
        if let Some(sender) = idle.take(worker) {
            return Some(Connection::new(sender, replica, Endpoint { worker, ..endpoint }));
        }
    }
    None
}

pub(super) async fn connect(replica: &Arc<Replica>, endpoint: Endpoint) -> io::Result<Connection> {
    let socket = replica.open_socket(endpoint).await?;
    let (sender, connection) = Builder::new()
        .preserve_header_case(true)
        .title_case_headers(true)
        // Clients accept these from a server, and the proxy passes them on in their standard form.
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .max_header_size(MAX_HEADER_BYTES)
        .max_buf_size(BUFFER_BYTES)
        .handshake(TokioIo::new(socket))
        .await
        .map_err(io::Error::other)?;
    // The request or its body gets the connection's error.
    tokio::spawn(connection.with_upgrades());
    Ok(Connection::new(sender, replica, endpoint))
}

impl Connection {
    fn new(sender: Sender, replica: &Arc<Replica>, endpoint: Endpoint) -> Self {
        Self { sender: Some(sender), replica: replica.clone(), endpoint, is_reusable: false }
    }

    pub(super) fn send(
        mut self,
        request: Request<RequestBody>,
    ) -> impl Future<Output = Result<Response<UpstreamBody>, SendError>> {
        let response = self.sender.as_mut().expect("the connection is not being dropped").try_send_request(request);
        async move {
            let mut error = match response.await {
                Ok(response) => {
                    // hyper would continue in HTTP/1.0, which cannot send a body of unknown length.
                    self.is_reusable = response.version() == Version::HTTP_11 && !self.endpoint.is_websocket;
                    return Ok(response.map(|incoming| UpstreamBody::Http1 { incoming, _connection: self }));
                }
                Err(error) => error,
            };
            if let Some(request) = error.take_message() {
                return Err(SendError::Unsent(Box::new(request)));
            }
            if error.error().is_user() {
                return Err(SendError::RequestBody);
            }
            // The server may have closed an idle connection, so it has to prove its keep-alive again.
            self.replica.kept.lock().http1.remove(&self.endpoint.port);
            Err(if error.error().is_parse() { SendError::InvalidResponse } else { SendError::Closed })
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let Some(mut sender) = self.sender.take().filter(|sender| self.is_reusable && !sender.is_closed()) else {
            return;
        };
        let Ok(runtime) = Handle::try_current() else { return };
        if sender.is_ready() {
            return keep(&self.replica, self.endpoint, sender);
        }
        // The request's body is still being sent, or hyper is about to close because the response was not read.
        let (replica, endpoint) = (self.replica.clone(), self.endpoint);
        runtime.spawn(async move {
            if sender.ready().await.is_ok() {
                keep(&replica, endpoint, sender);
            }
        });
    }
}

fn keep(replica: &Arc<Replica>, endpoint: Endpoint, sender: Sender) {
    replica.keep(|kept| {
        let idle = kept.http1.entry(endpoint.port).or_default();
        // One connection is enough for the proof.
        if idle.has_keep_alive || idle.by_worker.iter().all(Vec::is_empty) {
            idle.by_worker[endpoint.worker].push((sender, Instant::now()));
        }
    });
}
