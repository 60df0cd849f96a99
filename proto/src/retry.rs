//! Retries: whether a call may be retried, and a request body that can be sent again.

use std::{
    collections::VecDeque,
    error::Error,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http::HeaderMap;
use http_body::Frame;
use parking_lot::Mutex;
use tonic::{Code, Status, body::Body};

use crate::{call, methods};

/// Maximum bytes of a body that are buffered for a retry: the largest message plus its framing.
pub const KEPT: usize = (4 << 20) + (64 << 10);

/// Whether and how a failed call may be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryPolicy {
    /// The call got a final response, and a retry would get the same one.
    Never,
    /// Nothing was done, and only another controller can serve the call.
    Elsewhere,
    /// Nothing was done.
    Safely,
    /// The call may have taken effect.
    Perhaps,
}

impl RetryPolicy {
    /// Reads the response headers, which hold the whole response in case of an error.
    pub fn of_answer(headers: &HeaderMap) -> Self {
        match Status::from_header_map(headers) {
            Some(status) => Self::of_status(&status),
            None => Self::Never,
        }
    }

    pub fn of_status(status: &Status) -> Self {
        match status.metadata().get(call::RETRY).map(|value| value.as_bytes()) {
            Some(value) if status.code() == Code::Unavailable && value == call::RETRY_SAFE.as_bytes() => Self::Safely,
            Some(value) if status.code() == Code::Unavailable && value == call::RETRY_SAME_ID.as_bytes() => {
                Self::Perhaps
            }
            Some(value) if status.code() == Code::FailedPrecondition && value == call::RETRY_ELSEWHERE.as_bytes() => {
                Self::Elsewhere
            }
            _ => Self::Never,
        }
    }

    /// Classifies a transport error: the connection was either never established, or it broke.
    pub fn of_transport(error: &(dyn Error + 'static)) -> Self {
        let mut next = Some(error);
        while let Some(error) = next {
            if error.is::<tonic::ConnectError>() {
                return Self::Safely;
            }
            next = error.source();
        }
        Self::Perhaps
    }

    /// Whether a call of this kind may be retried at the same controller.
    pub fn allows(self, kind: methods::Kind) -> bool {
        match self {
            Self::Never | Self::Elsewhere => false,
            Self::Safely => true,
            Self::Perhaps => kind.repeats(),
        }
    }
}

/// A request body that is buffered while it is sent, up to [`KEPT`] bytes, until no retry can need it.
#[derive(Clone, Debug)]
pub struct Replay(Arc<Mutex<ReplayBuffer>>);

#[derive(Debug)]
struct ReplayBuffer {
    source: Body,
    kept: VecDeque<Bytes>,
    bytes: usize,
    /// Number of chunks in `kept` that the current reader has consumed.
    at: usize,
    /// While true, `kept` starts at the beginning of the body.
    recording: bool,
    /// Number of the current reader. Earlier readers get an error.
    reader: u64,
}

impl Replay {
    pub fn new(source: Body) -> Self {
        let tape = ReplayBuffer { source, kept: VecDeque::new(), bytes: 0, at: 0, recording: true, reader: 0 };
        Self(Arc::new(Mutex::new(tape)))
    }

    /// Returns the body from its beginning, unless that is no longer buffered. The previously returned body then fails.
    pub fn body(&self) -> Option<Body> {
        let mut tape = self.0.lock();
        if !tape.recording {
            return None;
        }
        tape.reader += 1;
        tape.at = 0;
        let reader = Reader { tape: self.0.clone(), number: tape.reader };
        drop(tape);
        Some(Body::new(reader))
    }

    /// Whether [`body`](Self::body) can still return the body.
    pub fn is_buffered(&self) -> bool {
        self.0.lock().recording
    }

    /// Stops buffering, because the body will not be sent again.
    pub fn forget(&self) {
        self.0.lock().stop_recording();
    }
}

impl ReplayBuffer {
    fn stop_recording(&mut self) {
        if self.recording {
            self.recording = false;
            self.kept.drain(..self.at);
        }
    }

    fn next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.recording {
            if let Some(data) = self.kept.get(self.at) {
                self.at += 1;
                return Poll::Ready(Some(Ok(Frame::data(data.clone()))));
            }
        } else if let Some(data) = self.kept.pop_front() {
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        let frame = ready!(http_body::Body::poll_frame(Pin::new(&mut self.source), context));
        if let Some(Ok(frame)) = &frame {
            self.record(frame);
        }
        Poll::Ready(frame)
    }

    fn record(&mut self, frame: &Frame<Bytes>) {
        let Some(data) = frame.data_ref().filter(|_| self.recording) else { return };
        self.bytes += data.len();
        if self.bytes > KEPT {
            self.stop_recording();
        } else {
            self.kept.push_back(data.clone());
            self.at += 1;
        }
    }

    fn ended(&self) -> bool {
        let rest = if self.recording { self.kept.len() - self.at } else { self.kept.len() };
        rest == 0 && http_body::Body::is_end_stream(&self.source)
    }
}

struct Reader {
    tape: Arc<Mutex<ReplayBuffer>>,
    number: u64,
}

impl http_body::Body for Reader {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut tape = self.tape.lock();
        if tape.reader != self.number {
            return Poll::Ready(Some(Err(Status::cancelled("the call was retried at another controller"))));
        }
        tape.next(context)
    }

    fn is_end_stream(&self) -> bool {
        self.tape.lock().ended()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    struct Pieces(VecDeque<Bytes>);

    impl http_body::Body for Pieces {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _context: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Ready(self.0.pop_front().map(|data| Ok(Frame::data(data))))
        }
    }

    fn pieces(count: usize, size: usize) -> Body {
        let piece = |number: usize| Bytes::from(vec![u8::try_from(number % 251).unwrap(); size]);
        Body::new(Pieces((0..count).map(piece).collect()))
    }

    /// The future is always ready, because the test body never waits.
    fn next(body: &mut Body) -> Option<Result<Bytes, Status>> {
        let mut context = Context::from_waker(std::task::Waker::noop());
        let next = poll_fn(|context| http_body::Body::poll_frame(Pin::new(&mut *body), context));
        match std::pin::pin!(next).poll(&mut context) {
            Poll::Ready(frame) => frame.map(|frame| frame.map(|frame| frame.into_data().expect("data"))),
            Poll::Pending => panic!("a body of pieces never waits"),
        }
    }

    fn first_bytes(body: &mut Body) -> Vec<u8> {
        std::iter::from_fn(|| next(body)).map(|data| data.expect("data")[0]).collect()
    }

    #[test]
    fn a_body_can_be_read_again_from_its_beginning() {
        let replay = Replay::new(pieces(4, 10));
        let mut first = replay.body().expect("nothing is lost yet");
        assert_eq!(next(&mut first).unwrap().unwrap()[0], 0);
        assert_eq!(next(&mut first).unwrap().unwrap()[0], 1);
        let mut second = replay.body().expect("it is kept");
        assert_eq!(next(&mut first).unwrap().unwrap_err().code(), Code::Cancelled, "only one reads");
        assert_eq!(next(&mut second).unwrap().unwrap()[0], 0);
        // Buffering stops while the reader is in the middle of the buffer: it must still get the rest.
        replay.forget();
        assert!(replay.body().is_none());
        assert_eq!(first_bytes(&mut second), [1, 2, 3]);
    }

    #[test]
    fn too_much_is_passed_on_and_not_kept() {
        let size = 1 << 20;
        let replay = Replay::new(pieces(9, size));
        let mut body = replay.body().expect("nothing is lost yet");
        assert_eq!(first_bytes(&mut body), (0..9).collect::<Vec<u8>>());
        assert!(replay.body().is_none(), "more than {KEPT} bytes are not kept");
        assert!(replay.0.lock().kept.is_empty());

        let replay = Replay::new(pieces(4, size));
        assert_eq!(first_bytes(&mut replay.body().unwrap()).len(), 4);
        assert_eq!(first_bytes(&mut replay.body().expect("a message of the largest size is kept")).len(), 4);
    }

    #[test]
    fn what_a_refusal_says_about_another_try() {
        let refusal = |code, retry: Option<&'static str>| {
            let mut status = Status::new(code, "no");
            if let Some(retry) = retry {
                status.metadata_mut().insert(call::RETRY, tonic::metadata::MetadataValue::from_static(retry));
            }
            RetryPolicy::of_answer(status.into_http::<()>().headers())
        };
        assert_eq!(refusal(Code::Unavailable, Some(call::RETRY_SAFE)), RetryPolicy::Safely);
        assert_eq!(refusal(Code::Unavailable, Some(call::RETRY_SAME_ID)), RetryPolicy::Perhaps);
        assert_eq!(refusal(Code::Unavailable, Some("other")), RetryPolicy::Never);
        assert_eq!(refusal(Code::Unavailable, None), RetryPolicy::Never);
        assert_eq!(refusal(Code::FailedPrecondition, Some(call::RETRY_ELSEWHERE)), RetryPolicy::Elsewhere);
        assert_eq!(refusal(Code::Unavailable, Some(call::RETRY_ELSEWHERE)), RetryPolicy::Never);
        assert_eq!(refusal(Code::NotFound, Some(call::RETRY_SAFE)), RetryPolicy::Never);
        assert_eq!(RetryPolicy::of_answer(&HeaderMap::new()), RetryPolicy::Never);
        assert!(
            !RetryPolicy::Perhaps.allows(methods::Kind::Secret) && RetryPolicy::Safely.allows(methods::Kind::Secret)
        );
    }
}
