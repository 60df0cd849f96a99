//! The crate's only calls to rmp-serde.
//!
//! Every reader or writer type compiles another copy of the serde code of all stored types, so there is one of each.

use serde::{Serialize, de::DeserializeOwned};

/// Appends `value` to `bytes`, with field names.
pub(crate) fn write(bytes: &mut Vec<u8>, value: &impl Serialize) -> Result<(), rmp_serde::encode::Error> {
    rmp_serde::encode::write_named(bytes, value)
}

/// Reads one value and advances `bytes` past it, so that the caller can detect trailing data.
pub(crate) fn read<T: DeserializeOwned>(bytes: &mut &[u8]) -> Result<T, rmp_serde::decode::Error> {
    rmp_serde::from_read(bytes)
}
