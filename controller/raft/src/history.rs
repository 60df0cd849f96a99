//! Checksums of selected committed entries, by which peers compare their histories.
//!
//! Raft assumes that an index and a term identify an entry. That fails once a majority was reverted to older disks.
//! Each sample describes one entry and depends on no other, unlike a running hash. So missing samples, as after an
//! upgrade or a restore, can hide a difference but never suggest one.

use ::raft::eraftpb::Entry;

use crate::{
    codec::{Coded, Extension},
    record::{Fields, checksum},
};

/// A term's first entry, which is empty; its second, which has a random proposal id; and its last.
const SAMPLES_PER_TERM: usize = 3;
/// The samples must fit into one record, with the snapshot's other metadata.
const MAX_SAMPLES: usize = 64 * SAMPLES_PER_TERM;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) index: u64,
    pub(crate) term: u64,
    checksum: u32,
}

impl Sample {
    pub(crate) fn new(entry: &Entry) -> Self {
        Self { index: entry.index, term: entry.term, checksum: checksum(checksum(0, &entry.context), &entry.data) }
    }
}

/// Samples in the order of the log.
#[derive(Debug)]
pub(crate) struct History(pub(crate) Vec<Sample>);

impl History {
    /// The samples that [`attach`] added to the message, if any.
    pub(crate) fn read(message: &impl Coded) -> Self {
        let mut fields = Fields(Extension::Samples.get(message).unwrap_or_default());
        let next = || Some(Sample { index: fields.u64()?, term: fields.u64()?, checksum: fields.u32()? });
        Self(std::iter::from_fn(next).take(MAX_SAMPLES + 1).collect())
    }

    /// Records the next applied entry.
    pub(crate) fn push(&mut self, entry: &Entry) {
        if self.recent().iter().filter(|sample| sample.term == entry.term).count() == SAMPLES_PER_TERM {
            self.0.pop();
        } else if self.0.len() >= MAX_SAMPLES {
            self.0.remove(0);
        }
        self.0.push(Sample::new(entry));
    }

    pub(crate) fn recent(&self) -> &[Sample] {
        &self.0[self.0.len().saturating_sub(SAMPLES_PER_TERM)..]
    }

    pub(crate) fn up_to(&self, index: u64) -> &[Sample] {
        &self.0[..self.0.partition_point(|sample| sample.index <= index)]
    }

    /// Whether this history has another entry at the sample's index, or its terms would decrease with that sample.
    pub(crate) fn contradicts(&self, other: &Sample) -> bool {
        match self.0.binary_search_by_key(&other.index, |sample| sample.index) {
            Ok(at) => self.0[at] != *other,
            Err(at) => {
                self.0[..at].last().is_some_and(|before| before.term > other.term)
                    || self.0.get(at).is_some_and(|after| after.term < other.term)
            }
        }
    }
}

pub(crate) fn attach<'a>(message: &mut impl Coded, samples: impl IntoIterator<Item = &'a Sample>) {
    let mut bytes = Vec::new();
    for sample in samples {
        bytes.extend(sample.index.to_be_bytes());
        bytes.extend(sample.term.to_be_bytes());
        bytes.extend(sample.checksum.to_be_bytes());
    }
    Extension::Samples.add(message, bytes);
}
