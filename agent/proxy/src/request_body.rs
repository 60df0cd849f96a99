//! A request's body on its way to a replica.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http::{Request, StatusCode};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::{sync::Notify, time::timeout};

use crate::{client::Busy, limits::CONTINUE_TIMEOUT};

pub(crate) struct RequestBody {
    incoming: Incoming,
    /// `None` if the body is empty.
    upload: Option<(Progress, Busy)>,
    /// A gRPC stream may be silent for any time.
    may_pause: bool,
    /// Reading the body makes hyper send `100 Continue`, so that waits for the replica's.
    permission: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
}

/// Tells whether the body was read to its end.
#[derive(Clone, Default)]
pub(crate) struct Progress(Arc<AtomicBool>);

impl Progress {
    pub(crate) fn is_complete(&self) -> bool {
        self.0.load(Relaxed)
    }
}

impl RequestBody {
    pub(crate) fn new(incoming: Incoming, busy: &Busy, may_pause: bool) -> Self {
        let upload = (!incoming.is_end_stream()).then(|| (Progress::default(), busy.clone()));
        Self { incoming, upload, may_pause, permission: None }
    }

    pub(crate) fn progress(&self) -> Option<Progress> {
        self.upload.as_ref().map(|(progress, _)| progress.clone())
    }

    /// Lets the replica decide whether the client sends the body.
    pub(crate) fn wait_for_continue(request: &mut Request<Self>) {
        let received = Arc::new(Notify::new());
        let notify = received.clone();
        hyper::ext::on_informational(request, move |response| {
            if response.status() == StatusCode::CONTINUE {
                notify.notify_one();
            }
        });
        let permission = async move { timeout(CONTINUE_TIMEOUT, received.notified()).await.unwrap_or_default() };
        request.body_mut().permission = Some(Box::pin(permission));
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        if let Some(permission) = &mut self.permission {
            ready!(permission.as_mut().poll(cx));
            self.permission = None;
        }
        let frame = Pin::new(&mut self.incoming).poll_frame(cx);
        if !self.may_pause
            && let Some((_, busy)) = &mut self.upload
        {
            busy.set_stalled(frame.is_pending());
        }
        let frame = ready!(frame).transpose()?;
        if (frame.as_ref().is_none_or(Frame::is_trailers) || self.incoming.is_end_stream())
            && let Some((progress, _)) = self.upload.take()
        {
            progress.0.store(true, Relaxed);
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.incoming.size_hint()
    }
}
