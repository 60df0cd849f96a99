//! Counts a replica's streams. A response becomes one by its age alone, because the proxy does not poll its body while
//! the client is slow.

use std::collections::BTreeSet;

use tokio::time::Instant;

use crate::limits::STREAM_AGE;

#[derive(Debug, Default)]
pub(super) struct Streams {
    count: u64,
    /// The open responses that are not in `count` yet, the oldest first.
    pending: BTreeSet<StreamId>,
    next_number: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StreamId {
    counts_from: Instant,
    number: u64,
}

impl Streams {
    pub(super) fn add_tunnel(&mut self) -> StreamId {
        self.add(Instant::now())
    }

    pub(super) fn add_response(&mut self) -> StreamId {
        self.add(Instant::now() + STREAM_AGE)
    }

    fn add(&mut self, counts_from: Instant) -> StreamId {
        let id = StreamId { counts_from, number: self.next_number };
        self.next_number += 1;
        self.pending.insert(id);
        id
    }

    pub(super) fn remove(&mut self, id: StreamId) {
        if !self.pending.remove(&id) {
            self.count -= 1;
        }
    }

    pub(super) fn count(&mut self) -> u64 {
        while self.pending.first().is_some_and(|oldest| oldest.counts_from <= Instant::now()) {
            self.pending.pop_first();
            self.count += 1;
        }
        self.count
    }
}
