//! HTTP/2 connections to a replica, which requests share.
//!
//! This uses h2 directly. hyper's client neither tells when the replica's limit of streams is known, nor returns a
//! request that was refused.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use h2::{
    Reason, SendStream,
    client::{Builder, SendRequest},
};
use http::{Request, Response};
use hyper::body::Body;
use tokio::{sync::Mutex, time::Instant};

use super::{Endpoint, Replica, SendError, UpstreamBody};
use crate::{
    limits::{BUFFER_BYTES, MAX_HEADER_BYTES, MAX_UPSTREAM_STREAMS, STREAM_WINDOW, UPSTREAM_IDLE_TIMEOUT},
    request_body::RequestBody,
};

/// One worker's connections to one port.
#[derive(Debug, Default)]
pub(super) struct Shared {
    /// With the time at which each was last seen in use.
    connections: Vec<(Arc<Connection>, Instant)>,
    /// Held while connecting, so that a burst of requests opens one connection.
    connecting: Arc<Mutex<()>>,
}

/// Each stream holds one reference, and [`Shared`] another. The connection closes when all are gone.
#[derive(Debug)]
pub(crate) struct Connection {
    sender: SendRequest<Bytes>,
    is_closed: AtomicBool,
}

/// A stream's one reference to its connection, which its request's and its response's body share.
pub(crate) struct StreamSlot {
    _connection: Arc<Connection>,
}

impl Shared {
    /// Returns whether anything remains.
    pub(super) fn close_expired(&mut self) -> bool {
        self.connections.retain_mut(|(connection, last_used)| {
            if Arc::strong_count(connection) > 1 {
                *last_used = Instant::now();
            }
            !connection.is_closed.load(Relaxed) && last_used.elapsed() < UPSTREAM_IDLE_TIMEOUT
        });
        !self.connections.is_empty() || Arc::strong_count(&self.connecting) > 1
    }
}

pub(super) fn reuse(replica: &Replica, endpoint: Endpoint) -> Option<Arc<Connection>> {
    let mut kept = replica.kept.lock();
    for (connection, last_used) in &mut kept.http2.get_mut(&(endpoint.port, endpoint.worker))?.connections {
        let streams = Arc::strong_count(connection) - 1;
        if !connection.is_closed.load(Relaxed)
            && streams < MAX_UPSTREAM_STREAMS.min(connection.sender.current_max_send_streams())
        {
            *last_used = Instant::now();
            return Some(connection.clone());
        }
    }
    None
}

pub(super) async fn connect(replica: &Arc<Replica>, endpoint: Endpoint) -> io::Result<Arc<Connection>> {
    let key = (endpoint.port, endpoint.worker);
    let mut connecting = Arc::default();
    replica.keep(|kept| connecting = kept.http2.entry(key).or_default().connecting.clone());
    let _connecting = connecting.lock().await;
    if let Some(connection) = reuse(replica, endpoint) {
        return Ok(connection);
    }
    let socket = replica.open_socket(endpoint).await?;
    let (sender, mut driver) = Builder::new()
        .enable_push(false)
        .initial_max_send_streams(0)
        .initial_window_size(STREAM_WINDOW)
        // Enough for all streams, so that a slow client does not block the others.
        .initial_connection_window_size(STREAM_WINDOW * MAX_UPSTREAM_STREAMS as u32)
        .max_header_list_size(MAX_HEADER_BYTES as u32)
        .max_send_buffer_size(BUFFER_BYTES)
        .handshake(socket)
        .await
        .map_err(io::Error::other)?;
    // Wait for the replica's settings, so that no stream exceeds its limit.
    poll_fn(|cx| match Pin::new(&mut driver).poll(cx) {
        Poll::Ready(_) => Poll::Ready(Err(io::Error::from(io::ErrorKind::ConnectionReset))),
        Poll::Pending if sender.current_max_send_streams() > 0 => Poll::Ready(Ok(())),
        Poll::Pending => Poll::Pending,
    })
    .await?;
    // The streams get the connection's error.
    tokio::spawn(driver);
    let connection = Arc::new(Connection { sender, is_closed: AtomicBool::new(false) });
    replica.keep(|kept| kept.http2.entry(key).or_default().connections.push((connection.clone(), Instant::now())));
    Ok(connection)
}

impl Connection {
    pub(super) async fn send(
        self: Arc<Self>,
        request: Request<RequestBody>,
    ) -> Result<Response<UpstreamBody>, SendError> {
        let (head, body) = request.into_parts();
        let is_empty = body.is_end_stream();
        let Ok((mut response, stream)) =
            self.sender.clone().send_request(Request::from_parts(head.clone(), ()), is_empty)
        else {
            self.is_closed.store(true, Relaxed);
            return Err(SendError::Unsent(Box::new(Request::from_parts(head, body))));
        };
        let state = if is_empty { UploadState::Finished } else { UploadState::Running };
        let mut upload = Upload { body, stream, next: None, has_read: false, state };
        let result = poll_fn(|cx| {
            // The upload keeps its own state.
            _ = upload.poll(cx);
            Pin::new(&mut response).poll(cx)
        });
        let error = match result.await {
            Ok(response) => {
                let slot = Arc::new(StreamSlot { _connection: self });
                if upload.state == UploadState::Running {
                    let slot = slot.clone();
                    tokio::spawn(async move {
                        poll_fn(|cx| upload.poll(cx)).await;
                        drop(slot);
                    });
                }
                return Ok(response.map(|stream| UpstreamBody::Http2 { stream, _slot: slot }));
            }
            Err(error) => error,
        };
        let reason = match error.reason() {
            _ if upload.state == UploadState::BodyFailed => return Err(SendError::RequestBody),
            // A graceful GOAWAY fails only the streams that the replica has not accepted.
            Some(Reason::NO_ERROR) if error.is_remote() && error.is_go_away() => Reason::REFUSED_STREAM,
            Some(reason) if error.is_remote() && error.is_reset() => reason,
            _ if error.is_io() || error.is_remote() => {
                self.is_closed.store(true, Relaxed);
                return Err(SendError::Closed);
            }
            _ => return Err(SendError::InvalidResponse),
        };
        match reason == Reason::REFUSED_STREAM && !upload.has_read {
            true => Err(SendError::Unsent(Box::new(Request::from_parts(head, upload.body)))),
            false => Err(SendError::Reset(reason)),
        }
    }
}

/// Copies a request's body to its stream, as fast as the replica accepts it.
struct Upload {
    body: RequestBody,
    stream: SendStream<Bytes>,
    /// Data that waits for the replica's window.
    next: Option<Bytes>,
    has_read: bool,
    state: UploadState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum UploadState {
    Running,
    Finished,
    BodyFailed,
}

impl Upload {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.state == UploadState::Running {
            // The response reports an error of the stream.
            self.state = ready!(self.poll_step(cx)).unwrap_or(UploadState::Finished);
        }
        Poll::Ready(())
    }

    fn poll_step(&mut self, cx: &mut Context<'_>) -> Poll<Result<UploadState, h2::Error>> {
        if self.stream.poll_reset(cx)?.is_ready() {
            return Poll::Ready(Ok(UploadState::Finished));
        }
        if self.next.as_ref().is_some_and(|data| !data.is_empty()) {
            self.stream.reserve_capacity(1);
            while self.stream.capacity() == 0 {
                if ready!(self.stream.poll_capacity(cx)).transpose()?.is_none() {
                    return Poll::Ready(Ok(UploadState::Finished));
                }
            }
        }
        if let Some(data) = self.next.take() {
            let is_last = self.body.is_end_stream();
            self.stream.send_data(data, is_last)?;
            return Poll::Ready(Ok(if is_last { UploadState::Finished } else { UploadState::Running }));
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        self.has_read = true;
        match frame.map(|frame| frame.map(|frame| frame.into_data())) {
            Some(Ok(Ok(data))) => {
                self.next = Some(data);
                return Poll::Ready(Ok(UploadState::Running));
            }
            Some(Ok(Err(trailers))) => self.stream.send_trailers(trailers.into_trailers().unwrap_or_default())?,
            Some(Err(_)) => {
                self.stream.send_reset(Reason::CANCEL);
                return Poll::Ready(Ok(UploadState::BodyFailed));
            }
            None => self.stream.send_data(Bytes::new(), true)?,
        }
        Poll::Ready(Ok(UploadState::Finished))
    }
}
