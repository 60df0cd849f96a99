//! The versions of the protocol between controllers that this release supports, and the error for an incompatible peer.

use std::ops::RangeInclusive;

/// This release's version. Each release has its own.
pub const PROTOCOL: u32 = 11;

/// The versions that this release supports: that of the previous release, for the upgrade, and its own.
pub const PROTOCOLS: RangeInclusive<u32> = PROTOCOL - 1..=PROTOCOL;

/// Whether both sides support a common version. The peer's `oldest` is 0 if it supports only `newest`.
pub fn speaks(supported: &RangeInclusive<u32>, newest: u32, oldest: u32) -> bool {
    let oldest = if oldest == 0 { newest } else { oldest };
    oldest <= *supported.end() && newest >= *supported.start()
}

/// The message for a protocol mismatch. It says which side to upgrade.
pub fn protocol_mismatch(
    supported: &RangeInclusive<u32>,
    peer: &str,
    release: &str,
    newest: u32,
    oldest: u32,
) -> String {
    let advice = if newest > *supported.end() { "upgrade the older controllers" } else { "upgrade that one" };
    format!(
        "{peer} (release {release:?}) speaks {} of the controllers' protocol, this controller (release {}) {}: {advice}",
        format_versions(oldest, newest),
        env!("CARGO_PKG_VERSION"),
        format_versions(*supported.start(), *supported.end()),
    )
}

fn format_versions(oldest: u32, newest: u32) -> String {
    if oldest == 0 || oldest == newest { format!("version {newest}") } else { format!("versions {oldest} to {newest}") }
}
