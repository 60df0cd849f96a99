//! Roster's gRPC API: the contract between clients, controllers and agents.
//! `docs/contributing/api.md` describes it for users.
//!
//! * [`wire`]: the generated messages and services, documented by the comments in `proto/roster/v1/*.proto`.
//! * [`methods`]: the table of methods: which controller serves each, whether it may be retried, and who may call it.
//! * [`call`], [`retry`] and [`paging`]: metadata keys, retry policies, and reassembly of multi-message responses.
//! * [`convert`]: the conversions between wire messages and the domain types of `roster-model`.
//!
//! Guarantees: converting from the wire validates the format, and its errors name the field. Released methods, fields
//! and enum values never change; `tests/released.rs` compares them with the record of the latest release.

pub mod call;
pub mod convert;
pub mod event_summary;
pub mod methods;
pub mod paging;
pub mod pattern;
pub mod retry;

/// The version of the protocol between agents and controllers, which must be the same on both sides. An upgraded agent
/// may talk to a leader of the previous release, so their releases decide about compatibility instead.
pub const AGENT_PROTOCOL: u32 = 2;

/// What to do about a controller or node that does not connect.
pub const RECONNECT_ADVICE: &str = "switch the host on; if addresses have changed, run `rctl cluster up` again, or \
     `rctl cluster join --at CURRENT_CONTROLLER_ADDRESSES` on that host";

/// The default run directory of an agent.
pub const AGENT_RUN_DIRECTORY: &str = "/run/roster/agent";

/// The file in that directory that exists while the agent has no leader. `rctl` adds its text to connection errors.
pub const AGENT_NOTICE_FILE: &str = "no-leader";

/// The file in the same directory that says why the controllers refuse the agent, while they do.
pub const AGENT_REFUSAL_FILE: &str = "refused";

/// Generated from `proto/`.
#[allow(missing_debug_implementations, unreachable_pub, clippy::all)]
pub mod wire {
    tonic::include_proto!("roster.v1");

    /// For gRPC reflection.
    pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
}
