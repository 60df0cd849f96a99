//! Encoding and decoding of Raft messages. The only module that uses rust-protobuf, the codec of the raft crate.
//!
//! The input comes from other controllers and from disk. rust-protobuf 2, the only version that raft supports, enforces
//! few limits, and RUSTSEC-2024-0437 is fixed only in a later version, so the bytes are validated before it parses
//! them. Switching raft to another codec would not remove the dependency, because raft needs the crate either way.
//!
//! Guarantees: the codec never sees input that is nested deeper than Raft's messages, is truncated, or has more fields
//! than any Raft message. Everything that raft writes is accepted, as are fields that a later release adds.

use ::raft::eraftpb::{ConfChangeV2, Entry, Message, SnapshotMetadata};

/// Raft sends 1 MiB of entries at a time, or a single larger entry, and every field takes at least two bytes.
const MAX_FIELDS: usize = 1 << 20;

/// The fields of a message that are nested messages, by field number.
#[derive(Clone, Copy, Debug)]
pub struct Shape(&'static [(u64, Shape)]);

const FLAT: Shape = Shape(&[]);
const METADATA: Shape = Shape(&[(1, FLAT)]);
const SNAPSHOT: Shape = Shape(&[(2, METADATA)]);

/// A Raft message that is stored or sent.
pub trait Coded: protobuf::Message {
    const SHAPE: Shape;
}

impl Coded for Message {
    const SHAPE: Shape = Shape(&[(7, FLAT), (9, SNAPSHOT)]);
}

impl Coded for Entry {
    const SHAPE: Shape = FLAT;
}

impl Coded for SnapshotMetadata {
    const SHAPE: Shape = METADATA;
}

impl Coded for ConfChangeV2 {
    const SHAPE: Shape = Shape(&[(2, FLAT)]);
}

/// The fields that Roster adds to Raft's messages, by field number. Earlier releases ignore them.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Extension {
    /// See [`crate::history`].
    Samples = 1000,
    /// The sender takes no part in Raft, because its history differs from a leader's.
    SenderDiverged = 1001,
    /// The sender is the leader, and has found that the receiver's history differs.
    ReceiverDiverged = 1002,
}

impl Extension {
    pub(crate) fn get(self, message: &impl Coded) -> Option<&[u8]> {
        message.get_unknown_fields().get(self as u32)?.length_delimited.last().map(Vec::as_slice)
    }

    pub(crate) fn add(self, message: &mut impl Coded, value: Vec<u8>) {
        message.mut_unknown_fields().add_length_delimited(self as u32, value);
    }
}

/// Why the bytes are not a valid Raft message.
#[derive(Debug, thiserror::Error)]
pub enum Malformed {
    #[error("it is truncated")]
    Short,
    #[error("it contains a varint of more than 64 bits")]
    Number,
    #[error("field {field} has wire type {kind}, which raft does not use")]
    Kind { field: u64, kind: u64 },
    #[error("it has more than {MAX_FIELDS} fields")]
    TooMany,
    #[error(transparent)]
    Codec(#[from] protobuf::ProtobufError),
}

pub fn encode(message: &impl Coded) -> Vec<u8> {
    message.write_to_bytes().expect("raft's messages have no required fields, and a Vec takes any length")
}

pub fn decode<T: Coded>(bytes: &[u8]) -> Result<T, Malformed> {
    let mut fields = MAX_FIELDS;
    walk(bytes, T::SHAPE, &mut fields)?;
    Ok(T::parse_from_bytes(bytes)?)
}

/// Validates the wire format. Recursion is bounded by `shape`, which the sender does not control.
fn walk(mut rest: &[u8], shape: Shape, fields: &mut usize) -> Result<(), Malformed> {
    while !rest.is_empty() {
        *fields = fields.checked_sub(1).ok_or(Malformed::TooMany)?;
        let tag = varint(&mut rest)?;
        let (field, kind) = (tag >> 3, tag & 7);
        match kind {
            0 => _ = varint(&mut rest)?,
            1 => _ = take(&mut rest, 8)?,
            2 => {
                let length = varint(&mut rest)?;
                let inner = take(&mut rest, length)?;
                if let Some((_, shape)) = shape.0.iter().find(|(number, _)| *number == field) {
                    walk(inner, *shape, fields)?;
                }
            }
            5 => _ = take(&mut rest, 4)?,
            // This includes protobuf groups, which the sender could nest to any depth.
            kind => return Err(Malformed::Kind { field, kind }),
        }
    }
    Ok(())
}

fn take<'a>(rest: &mut &'a [u8], length: u64) -> Result<&'a [u8], Malformed> {
    let length = usize::try_from(length).map_err(|_| Malformed::Short)?;
    let (taken, after) = rest.split_at_checked(length).ok_or(Malformed::Short)?;
    *rest = after;
    Ok(taken)
}

fn varint(rest: &mut &[u8]) -> Result<u64, Malformed> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (byte, after) = rest.split_first().ok_or(Malformed::Short)?;
        *rest = after;
        let bits = u64::from(byte & 0x7f);
        if bits << shift >> shift != bits {
            return Err(Malformed::Number);
        }
        value |= bits << shift;
        if byte & 0x80 == 0 {
            return Ok(value);
        }
    }
    Err(Malformed::Number)
}

#[cfg(test)]
mod tests {
    use ::raft::eraftpb::{ConfChangeSingle, ConfState, MessageType, Snapshot};
    use proptest::prelude::*;
    use protobuf::Message as _;

    use super::*;

    fn entry() -> impl Strategy<Value = Entry> {
        let bytes = || prop::collection::vec(any::<u8>(), 0..40);
        (any::<u64>(), any::<u64>(), bytes(), bytes()).prop_map(|(index, term, data, context)| Entry {
            index,
            term,
            data: data.into(),
            context: context.into(),
            ..Entry::default()
        })
    }

    fn metadata() -> impl Strategy<Value = SnapshotMetadata> {
        let peers = || prop::collection::vec(any::<u64>(), 0..5);
        (any::<u64>(), peers(), peers(), any::<bool>()).prop_map(|(index, voters, learners, auto_leave)| {
            let mut metadata = SnapshotMetadata { index, ..SnapshotMetadata::default() };
            metadata.set_conf_state(ConfState { voters, learners, auto_leave, ..ConfState::default() });
            metadata
        })
    }

    fn message() -> impl Strategy<Value = Message> {
        let entries = prop::collection::vec(entry(), 0..5);
        (0..=18, any::<[u64; 5]>(), any::<i64>(), entries, prop::option::of(metadata())).prop_map(
            |(kind, [to, from, term, index, commit], priority, entries, metadata)| {
                let mut message =
                    Message { to, from, term, index, commit, priority, entries: entries.into(), ..Message::default() };
                message.set_msg_type(protobuf::ProtobufEnum::from_i32(kind).unwrap_or(MessageType::MsgHup));
                if let Some(metadata) = metadata {
                    let mut snapshot = Snapshot::default();
                    snapshot.set_metadata(metadata);
                    message.set_snapshot(snapshot);
                }
                message
            },
        )
    }

    fn comes_back<T: Coded + PartialEq>(message: &T) -> Result<(), TestCaseError> {
        let bytes = encode(message);
        let read = decode::<T>(&bytes).map_err(|error| TestCaseError::fail(error.to_string()))?;
        prop_assert_eq!(&read, message);
        // Truncation between fields gives a shorter message. Truncation within a field is refused, which the codec
        // alone does not always do.
        for cut in 0..bytes.len() {
            if let Ok(less) = decode::<T>(&bytes[..cut]) {
                prop_assert!(bytes.starts_with(&encode(&less)), "cut at {}", cut);
            }
        }
        Ok(())
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn whatever_raft_writes_is_read(message in message(), metadata in metadata()) {
            for entry in message.get_entries() {
                comes_back(entry)?;
            }
            comes_back(&metadata)?;
            comes_back(&message)?;
        }

        #[test]
        fn whatever_else_comes_is_refused_or_what_the_codec_makes_of_it(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(message) = decode::<Message>(&bytes) {
                prop_assert_eq!(message, Message::parse_from_bytes(&bytes).expect("it was read before"));
            }
        }
    }

    #[test]
    fn a_change_of_members_is_read() {
        let change = ConfChangeSingle { node_id: 7, ..ConfChangeSingle::default() };
        let change = ConfChangeV2 { changes: vec![change].into(), ..ConfChangeV2::default() };
        assert_eq!(decode::<ConfChangeV2>(&encode(&change)).expect("it is whole"), change);
    }

    #[test]
    fn deeply_nested_groups_are_refused() {
        const DEEP: usize = 1 << 20;
        // Groups nested within groups.
        let groups = vec![0x0b; DEEP];
        assert!(matches!(decode::<Message>(&groups), Err(Malformed::Kind { field: 1, kind: 3 })));
        let mut entry = vec![0x3a, 0x80, 0x80, 0x40];
        entry.extend(&groups);
        assert!(matches!(decode::<Message>(&entry), Err(Malformed::Kind { field: 1, kind: 3 })));
    }

    #[test]
    fn a_message_has_no_more_fields_than_raft_gives_one() {
        // Empty entries take two bytes on the wire, but far more in memory.
        let many = [0x3a, 0].repeat(MAX_FIELDS + 1);
        assert!(matches!(decode::<Message>(&many), Err(Malformed::TooMany)));
        let most = decode::<Message>(&many[2..]).expect("so many are taken");
        assert_eq!(most.get_entries().len(), MAX_FIELDS);
    }

    #[test]
    fn a_later_releases_fields_are_passed_over() {
        let message = Message { to: 7, ..Message::default() };
        let mut bytes = encode(&message);
        // Field 100 as a varint, a fixed32, a fixed64 and a length-delimited value.
        bytes.extend([0xa0, 0x06, 1, 0xa5, 0x06, 1, 2, 3, 4, 0xa1, 0x06, 1, 2, 3, 4, 5, 6, 7, 8, 0xa2, 0x06, 2, 9, 9]);
        assert_eq!(decode::<Message>(&bytes).expect("it is whole").to, 7);
    }
}
