//! A response's body on its way to the client. The request counts as in flight until this is dropped.

use std::{
    error::Error,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use h2::{Reason, RecvStream};
use http::{HeaderMap, StatusCode};
use hyper::body::{Body, Frame, SizeHint};

use crate::{
    client::Busy,
    counters::InFlight,
    headers,
    limits::MIN_STREAM_BYTES,
    upstream::{Lease, UpstreamBody},
};

type BodyError = Box<dyn Error + Send + Sync>;

/// The guards of a request that has reached a replica.
pub(crate) struct Exchange {
    pub(crate) lease: Lease,
    pub(crate) in_flight: Box<InFlight>,
    pub(crate) status: StatusCode,
    pub(crate) busy: Busy,
}

impl Exchange {
    fn log_incomplete_response(&self) {
        // A response with an error status is in the log already.
        if !self.status.is_server_error() {
            self.in_flight.log_failure(self.status, "the replica's response is incomplete");
        }
    }
}

pub(crate) enum ResponseBody {
    /// The proxy's own text, or the end of any body.
    Text(Bytes),
    Upstream {
        body: UpstreamBody,
        exchange: Exchange,
        is_grpc: bool,
    },
}

impl ResponseBody {
    pub(crate) const EMPTY: Self = Self::Text(Bytes::new());

    pub(crate) fn relay(body: UpstreamBody, mut exchange: Exchange, is_grpc: bool) -> Self {
        if body.size_hint().exact().is_none_or(|length| length >= MIN_STREAM_BYTES) {
            exchange.lease.count_as_stream_later();
        }
        Self::Upstream { body, exchange, is_grpc }
    }

    fn set_stalled(&mut self, is_stalled: bool) {
        if let Self::Upstream { exchange, .. } = self {
            exchange.busy.set_stalled(is_stalled);
        }
    }

    fn poll_source(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self {
            Self::Text(text) if text.is_empty() => Poll::Ready(None),
            Self::Text(text) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(text))))),
            Self::Upstream { body: UpstreamBody::Http1 { incoming, .. }, exchange, .. } => {
                Pin::new(incoming).poll_frame(cx).map_err(|error| {
                    exchange.log_incomplete_response();
                    error.into()
                })
            }
            Self::Upstream { body: UpstreamBody::Http2 { stream, .. }, exchange, is_grpc, .. } => {
                let frame = match ready!(poll_http2(stream, cx)) {
                    Ok(frame) => frame,
                    // A server that has sent its whole response stops the upload in this way.
                    Err(error) if error.is_reset() && error.reason() == Some(Reason::NO_ERROR) => None,
                    // A reset would become INTERNAL, whereas a client that loses its own connection sees UNAVAILABLE.
                    Err(error) if *is_grpc && !error.is_reset() => {
                        exchange.log_incomplete_response();
                        let mut trailers = HeaderMap::new();
                        headers::set_grpc_unavailable(&mut trailers, "the connection to the replica was lost");
                        Some(Frame::trailers(trailers))
                    }
                    Err(error) => {
                        exchange.log_incomplete_response();
                        return Poll::Ready(Some(Err(error.into())));
                    }
                };
                if frame.as_ref().and_then(Frame::trailers_ref).is_some_and(headers::is_grpc_unavailable) {
                    exchange.lease.replica.record_failure();
                }
                Poll::Ready(frame.map(Ok))
            }
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        self.set_stalled(false);
        let frame = ready!(self.poll_source(cx));
        // hyper asks for the next frame when the client has accepted this one.
        self.set_stalled(true);
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Text(text) => text.is_empty(),
            Self::Upstream { body: UpstreamBody::Http1 { incoming, .. }, .. } => incoming.is_end_stream(),
            Self::Upstream { body: UpstreamBody::Http2 { stream, .. }, .. } => stream.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Text(text) => SizeHint::with_exact(text.len() as u64),
            Self::Upstream { body, .. } => body.size_hint(),
        }
    }
}

fn poll_http2(stream: &mut RecvStream, cx: &mut Context<'_>) -> Poll<Result<Option<Frame<Bytes>>, h2::Error>> {
    if let Some(data) = ready!(stream.poll_data(cx)).transpose()? {
        stream.flow_control().release_capacity(data.len())?;
        return Poll::Ready(Ok(Some(Frame::data(data))));
    }
    stream.poll_trailers(cx).map_ok(|trailers| trailers.map(Frame::trailers))
}
