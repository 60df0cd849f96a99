//! Limits the concurrent calls per caller. Each call can hold memory for as long as the caller likes, through an
//! unfinished request or an unread response.
//!
//! Guarantees: a caller's calls count across all its connections until the last byte of the response is sent.
//! Deliberately absent: limits for agents and controllers, which each have one session with a known set of streams.

use std::{
    collections::HashMap,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use tonic::{Status, body::Body};

/// Limit per connection without a certificate, which can only enrol or run a health check.
pub(super) const MAX_ANONYMOUS_CALLS: usize = 4;
/// Limit per user, whether a person or a program: far more streams than anyone follows at once.
pub(super) const MAX_USER_CALLS: usize = 256;

/// Limit per container that uses the Docker API. A log collector follows every container of its node.
pub(super) const MAX_CONTAINER_CALLS: usize = 1_024;

/// Counts the calls in progress per caller. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub(super) struct ConcurrencyLimit {
    held: Arc<Mutex<HashMap<String, usize>>>,
}

/// The permit for one call, released on drop.
#[derive(Debug)]
pub(super) struct Permit {
    held: Arc<Mutex<HashMap<String, usize>>>,
    caller: String,
}

impl ConcurrencyLimit {
    /// Returns `None` if the caller already holds `bound` permits.
    pub(super) fn take(&self, caller: String, bound: usize) -> Option<Permit> {
        let mut held = self.held.lock();
        let count = held.entry(caller.clone()).or_default();
        if *count >= bound {
            return None;
        }
        *count += 1;
        drop(held);
        Some(Permit { held: self.held.clone(), caller })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut held = self.held.lock();
        if let Some(count) = held.get_mut(&self.caller) {
            *count -= 1;
            if *count == 0 {
                held.remove(&self.caller);
            }
        }
    }
}

/// Wraps the response body so that it holds the permit until it is sent.
pub(super) fn until_sent(body: Body, turn: Permit) -> Body {
    Body::new(Held { body, _turn: turn })
}

struct Held {
    body: Body,
    _turn: Permit,
}

impl http_body::Body for Held {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
