//! The witness: a small file next to the log that records the last write that sled is known to have. It detects lost
//! writes.
//!
//! sled recovers what it can: a log whose tail is missing opens as a shorter, consistent one, and sled cannot
//! distinguish a lost acknowledged tail from one that was still being written. The witness can. It is flushed after
//! sled, so after any crash the log plus the journal must be at the witness's write or a later one.
//!
//! Two slots are written alternately, each in its own block, so that a torn write leaves the previous one intact. The
//! blocks are overwritten in place, so a flush writes no metadata.

use super::{
    error::Damage,
    record::{Fields, Head, seal, unseal},
};

/// The distance between the slots, so that a write to one never touches the other's block.
pub(super) const SLOT_BYTES: usize = 4096;
pub(super) const FILE_BYTES: usize = 2 * SLOT_BYTES;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Witness {
    pub(super) store: u64,
    /// The sequence of the last batch that sled had flushed; 0 before the first.
    pub(super) sequence: u64,
    pub(super) last_index: u64,
    /// CRC-32 of that batch's head.
    pub(super) head: u32,
}

impl Witness {
    pub(super) fn of(head: &Head) -> Self {
        Self {
            store: head.store,
            sequence: head.sequence,
            last_index: head.last_index,
            head: super::record::checksum(0, &head.to_bytes()),
        }
    }

    /// The file offset of this witness's slot.
    pub(super) fn offset(&self) -> u64 {
        (self.sequence % 2) * SLOT_BYTES as u64
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut payload = Vec::with_capacity(28);
        for field in [self.store, self.sequence, self.last_index] {
            payload.extend(field.to_be_bytes());
        }
        payload.extend(self.head.to_be_bytes());
        seal(b"witness", &payload)
    }

    /// The newer of the file's intact slots.
    pub(super) fn from_file(file: &[u8]) -> Result<Self, Damage> {
        let slot = |at: usize| Self::from_slot(file.get(at..)?);
        [slot(0), slot(SLOT_BYTES)]
            .into_iter()
            .flatten()
            .max_by_key(|witness| witness.sequence)
            .ok_or(Damage::WitnessUnreadable)
    }

    fn from_slot(slot: &[u8]) -> Option<Self> {
        let mut fields = Fields(unseal(b"witness", slot.get(..32)?)?);
        Some(Self { store: fields.u64()?, sequence: fields.u64()?, last_index: fields.u64()?, head: fields.u32()? })
    }

    /// Checks that the log's head is the one that this witness records, or a later one.
    pub(super) fn check(&self, head: Option<&Head>) -> Result<(), Damage> {
        let Some(head) = head else {
            return match self.sequence {
                0 => Ok(()),
                sequence => Err(Damage::Emptied { sequence, last_index: self.last_index }),
            };
        };
        if head.store != self.store {
            return Err(Damage::WitnessDiffers { sequence: self.sequence });
        }
        if head.sequence < self.sequence {
            return Err(Damage::Lost {
                acknowledged: self.sequence,
                last_index: self.last_index,
                found: head.sequence,
                found_index: head.last_index,
            });
        }
        if head.sequence == self.sequence && Self::of(head) != *self {
            return Err(Damage::WitnessDiffers { sequence: self.sequence });
        }
        Ok(())
    }
}
