//! The entries just before the log's snapshot, kept in memory only, for followers that lag slightly. Without them,
//! every compaction would force a snapshot transfer to any follower that missed one message.

use std::collections::VecDeque;

use super::record::Link;

/// The size limit is multiplied by this while a snapshot is being sent, because it is useless without the entries after
/// it.
const SNAPSHOT_SEND_FACTOR: usize = 8;
/// The memory that an entry takes in addition to its encoded bytes.
const ENTRY_OVERHEAD: usize = 192;

#[derive(Debug, Default)]
pub(super) struct Tail {
    /// Index and term of the entry before the first.
    before: (u64, u64),
    links: VecDeque<Link>,
    size: usize,
}

impl Tail {
    /// An empty tail. `before` is the index and term of the entry that precedes its first one.
    pub(super) fn new(before: (u64, u64)) -> Self {
        Self { before, ..Self::default() }
    }

    pub(super) fn before(&self) -> (u64, u64) {
        self.before
    }

    pub(super) fn get(&self, index: u64) -> Option<&Link> {
        self.links.get(usize::try_from(index.checked_sub(self.before.0 + 1)?).ok()?)
    }

    /// Appends `link`, which must follow the last entry.
    pub(super) fn push(&mut self, link: Link) {
        self.size += link.length + ENTRY_OVERHEAD;
        self.links.push_back(link);
    }

    /// Drops the oldest entries until the rest fits in `bytes`.
    pub(super) fn trim(&mut self, bytes: usize, sending: bool) {
        let limit = if sending { SNAPSHOT_SEND_FACTOR * bytes } else { bytes };
        while let Some(Link { entry, length, .. }) = self.links.front() {
            if self.size <= limit {
                return;
            }
            self.before = (entry.index, entry.term);
            self.size -= length + ENTRY_OVERHEAD;
            self.links.pop_front();
        }
    }
}
