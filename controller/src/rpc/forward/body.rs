//! The response body of a forwarded call. It always ends with a gRPC status, even if the leader is lost partway
//! through.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::HeaderMap;
use http_body::Frame;
use tonic::{Status, body::Body};

use crate::rpc::status::retry_same_id;

/// Relays the leader's response until `leader_lost` completes: a former leader may be partitioned from the cluster.
pub(super) fn passed_on(body: Body, leader_lost: impl Future<Output = ()> + Send + 'static) -> Body {
    Body::new(PassedOn { body: Some(body), leader_lost: Box::pin(leader_lost) })
}

struct PassedOn {
    /// `None` once the body has ended.
    body: Option<Body>,
    leader_lost: BoxFuture<'static, ()>,
}

impl http_body::Body for PassedOn {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        let Some(body) = &mut this.body else { return Poll::Ready(None) };
        let lost = match Pin::new(body).poll_frame(context) {
            Poll::Ready(Some(Err(error))) => format!("lost the connection to the leader: {}", error.message()),
            Poll::Ready(frame) => return Poll::Ready(frame),
            Poll::Pending => {
                ready!(this.leader_lost.as_mut().poll(context));
                "the leader was lost or changed".to_owned()
            }
        };
        this.body = None;
        let status = retry_same_id(format!("{lost}; try again"));
        let mut trailers = HeaderMap::new();
        status.add_header(&mut trailers)?;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(http_body::Body::is_end_stream)
    }
}
