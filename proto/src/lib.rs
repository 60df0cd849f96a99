//! Roster's API and shared data model.
//!
//! * [`wire`]: the generated messages and services, documented by the comments in `proto/*.proto`.
//! * [`call`], [`retry`] and [`paging`]: classifying methods, retrying calls, and reassembling multi-message responses.
//! * [`convert`]: the only conversion between wire and domain types. Every incoming message is validated there.
//! * The other modules: the domain types, as plain data. They are pure: no clock, no files, no network.

pub mod call;
pub mod convert;
pub mod methods;
pub mod paging;
pub mod retry;

/// The versions of the agent protocol that a controller serves: its own and the earlier ones that it still supports.
///
/// An agent announces its own version, which is the last of these. An agent that is newer than its controller is
/// rejected, so controllers are upgraded first. Raise the version when a message that an older agent sends, or ignores,
/// would break a guarantee.
pub const AGENT_PROTOCOLS: std::ops::RangeInclusive<u32> = 1..=2;

/// Generated from `proto/`.
#[allow(missing_debug_implementations, unreachable_pub, clippy::all)]
pub mod wire {
    tonic::include_proto!("roster.v1");

    /// For gRPC reflection.
    pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
}
