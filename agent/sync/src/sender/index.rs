//! What the receiver has, as far as the sender knows. Forgetting an entry is always safe: it is then sent whole.

use std::collections::BTreeMap;

use crate::{
    hash::{Hash, Key},
    stamp::Stamp,
};

/// Entries are kept in this many sorted vectors, which takes less than half the memory of a hash table.
const SHARDS: usize = 4096;

pub(super) struct Segment {
    pub offset: u64,
    pub hash: Hash,
}

pub(super) struct Index {
    shards: Vec<Vec<Entry>>,
    /// The segments of the entries with [`Content::Large`].
    large: BTreeMap<Key, Box<[Segment]>>,
}

struct Entry {
    key: Key,
    /// Only if the entry was settled when it was read.
    stamp: Option<Stamp>,
    content: Content,
    is_listed: bool,
}

#[derive(Clone, Copy)]
enum Content {
    /// Not a regular file, or a further hard link. Only one path of an inode may be updated in place: when the links
    /// become separate files, the others must be replaced.
    Unknown,
    Empty,
    /// One segment, at offset 0.
    Small(Hash),
    Large,
}

impl Index {
    pub(super) fn new() -> Self {
        Self { shards: (0..SHARDS).map(|_| Vec::new()).collect(), large: BTreeMap::new() }
    }

    /// Whether the current pass has already listed the entry.
    pub(super) fn is_listed(&mut self, key: &Key) -> bool {
        self.entry(key).is_some_and(|entry| entry.is_listed)
    }

    /// If the entry was settled with this stamp, marks it as listed and returns true.
    pub(super) fn keep_if_unchanged(&mut self, key: &Key, stamp: Stamp) -> bool {
        self.entry(key).filter(|entry| entry.stamp == Some(stamp)).map(|entry| entry.is_listed = true).is_some()
    }

    /// The receiver's segments, if its file can be updated in place. The caller then inserts the new ones.
    pub(super) fn take_segments(&mut self, key: &Key) -> Option<Vec<Segment>> {
        match self.entry(key)?.content {
            Content::Unknown => None,
            Content::Empty => Some(Vec::new()),
            Content::Small(hash) => Some(vec![Segment { offset: 0, hash }]),
            Content::Large => self.large.remove(key).map(Vec::from),
        }
    }

    /// Records what was sent for an entry, and marks it as listed.
    pub(super) fn insert(&mut self, key: Key, stamp: Option<Stamp>, segments: Option<Vec<Segment>>) {
        self.large.remove(&key);
        let content = segments.map_or(Content::Unknown, |segments| match segments[..] {
            [] => Content::Empty,
            [Segment { offset: 0, hash }] => Content::Small(hash),
            _ => {
                self.large.insert(key, segments.into());
                Content::Large
            }
        });
        let entry = Entry { key, stamp, content, is_listed: true };
        match self.search(&key) {
            (shard, Ok(position)) => shard[position] = entry,
            (shard, Err(position)) => {
                if shard.len() == shard.capacity() {
                    // Doubling would leave up to half of the memory unused.
                    shard.reserve_exact(shard.len() / 8 + 4);
                }
                shard.insert(position, entry);
            }
        }
    }

    /// Forgets the entries that were not listed, because the receiver has removed them.
    pub(super) fn end_pass(&mut self) {
        for shard in &mut self.shards {
            shard.retain_mut(|entry| {
                if !entry.is_listed {
                    self.large.remove(&entry.key);
                }
                std::mem::take(&mut entry.is_listed)
            });
        }
    }

    fn entry(&mut self, key: &Key) -> Option<&mut Entry> {
        let (shard, position) = self.search(key);
        shard.get_mut(position.ok()?)
    }

    fn search(&mut self, key: &Key) -> (&mut Vec<Entry>, Result<usize, usize>) {
        let shard = &mut self.shards[usize::from(u16::from_le_bytes([key[0], key[1]])) % SHARDS];
        let position = shard.binary_search_by(|entry| entry.key.cmp(key));
        (shard, position)
    }
}
