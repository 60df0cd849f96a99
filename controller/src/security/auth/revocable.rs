//! The bodies of a call whose permission can be withdrawn while it is in progress.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use http::HeaderMap;
use http_body::Frame;
use tonic::{Status, body::Body};

/// Resolves to the reason when the call is no longer allowed.
pub(super) type Revoked = Shared<BoxFuture<'static, Status>>;

type LastFrame = fn(Status) -> Result<Frame<Bytes>, Status>;

/// Fails when the call is revoked.
pub(super) fn request(body: Body, revoked: Revoked) -> Body {
    Body::new(Revocable { open: Some((body, revoked)), last_frame: Err })
}

/// Ends with the reason as the call's status.
pub(super) fn response(body: Body, revoked: Revoked) -> Body {
    let last_frame: LastFrame = |status| {
        let mut trailers = HeaderMap::new();
        status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
    };
    Body::new(Revocable { open: Some((body, revoked)), last_frame })
}

struct Revocable {
    /// `None` after the revocation. Dropping the body cancels the work behind it.
    open: Option<(Body, Revoked)>,
    last_frame: LastFrame,
}

impl http_body::Body for Revocable {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some((body, revoked)) = &mut self.open else { return Poll::Ready(None) };
        let Poll::Ready(status) = revoked.poll_unpin(context) else { return Pin::new(body).poll_frame(context) };
        self.open = None;
        Poll::Ready(Some((self.last_frame)(status)))
    }

    fn is_end_stream(&self) -> bool {
        self.open.as_ref().is_none_or(|(body, _)| body.is_end_stream())
    }
}
