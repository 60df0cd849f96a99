//! Which versions of the controllers' protocol this release speaks, and what is said to one that speaks none of them.

use std::ops::RangeInclusive;

/// The versions of the controllers' protocol that this release speaks.
///
/// Raise the last when a message or a command that older controllers do not know, or understand otherwise, would break a
/// promise. Keep the one before for one release, so that controllers can be upgraded one after the other; until every
/// controller in the state speaks the new one, propose nothing that only it knows.
pub const PROTOCOLS: RangeInclusive<u32> = 1..=4;

/// That which knows every [`roster_model::feature::Feature`] that specs ask for, `environment_unset`, and what is kept of updates.
pub(crate) const FEATURES: u32 = 3;

/// That which knows the identities of volumes, pinned bind mounts, jobs, and the order in which services stop.
pub(crate) const DATA: u32 = 4;

/// Whether there is a version that both sides speak; the other one's oldest is 0 when it speaks `newest` alone.
pub(crate) fn speaks(own: &RangeInclusive<u32>, newest: u32, oldest: u32) -> bool {
    let oldest = if oldest == 0 { newest } else { oldest };
    oldest <= *own.end() && newest >= *own.start()
}

/// Says which of the two is to be upgraded.
pub(crate) fn misfit(own: &RangeInclusive<u32>, who: &str, release: &str, newest: u32, oldest: u32) -> String {
    let versions = |oldest, newest| match oldest {
        oldest if oldest == 0 || oldest == newest => format!("version {newest}"),
        oldest => format!("versions {oldest} to {newest}"),
    };
    let what = if newest > *own.end() {
        "upgrade the older controllers first, by one release at a time"
    } else {
        "upgrade that one first"
    };
    format!(
        "{who} (release {release:?}) speaks {} of the controllers' protocol, this controller (release {}) {}: {what}",
        versions(oldest, newest),
        env!("CARGO_PKG_VERSION"),
        versions(*own.start(), *own.end()),
    )
}
