//! The protocol versions at which the state machine has changed. They are part of the stored format: a controller
//! replays its log at each start, and every entry must have the effect that it had when it was written.
//!
//! From [`RELEASE_0_8`] on, an entry states its version in [`Entry::protocol`](crate::state::command::Entry::protocol).
//! For the versions before that, the state machine consults the records of the controllers. Those checks never change.

pub use roster_model::protocol::{PROTOCOL, PROTOCOLS, protocol_mismatch, speaks};

/// The version of release 0.8.0.
pub const RELEASE_0_8: u32 = 11;

/// The version that added networks, volumes, secrets, `environment_unset`, and the stored
/// history of updates.
pub const FEATURES: u32 = 3;

/// The version that added volume identities, pinned bind mounts, jobs, and the order in which services stop.
pub const DATA: u32 = 4;

/// The version that added network probes, readiness and hooks.
pub const PROBES: u32 = 5;

/// The version that added the nodes and the labels of anonymous volumes.
pub const ANONYMOUS_VOLUMES: u32 = 6;

/// The version that added the renewal of expired certificates, and the logical time of certificates.
pub const LATE_RENEWAL: u32 = 6;

/// The version that added a node's disk pressure and a task's OOM kills.
pub const RESOURCE_CONDITIONS: u32 = 6;

/// The version that added restarts by agents that have no leader.
pub const LOCAL_RESTARTS: u32 = 6;

/// The version that added `Change::EnableStableAddresses`.
pub const STABLE_ADDRESSES: u32 = 6;

/// The version that added the user, action and node of events.
pub const EVENT_FIELDS: u32 = 6;

/// The version that added the preparation of replacements, the marks of revisions and replicas that did not work, and
/// the move steps `Force` and `StopIfUnchanged`.
pub const SAFE_UPDATES: u32 = 7;

/// The version since which every brake holds until all of its nodes are back.
pub const LASTING_BRAKE: u32 = 7;

/// The version that added the end of a user's access, and the events for users' renewals.
pub const ACCESS_END: u32 = 8;

/// The version that added `largest_container` to `Cause::OomKilled`.
pub const LARGEST_MEMORY_USER: u32 = 8;

/// The version since which finished one-offs expire, and do not count as services.
pub const EXPIRING_ONE_OFFS: u32 = 8;

/// The version that added the listeners and predecessors of tasks, the fallback to the version before a failed update,
/// the successors of pruned services, and `Command::NoteShutdown`.
pub const FALLBACK: u32 = 8;

/// The version that added repairs by an apply, retries of updates, the listeners of earlier specs, and the handling of
/// impaired tasks.
pub const CONVERGENCE: u32 = 9;

/// The version that added early retries and rate limits of orders, and what a site keeps until its certificate arrives.
pub const CERTIFICATE_CHANGES: u32 = 10;

/// The version that added the creators of plain containers, volumes and image tags.
pub const CREATORS: u32 = 9;

/// The version that added `x-snapshots` for a whole stack, exempt volumes, and snapshots of several groups at one
/// moment.
pub const STACK_SNAPSHOTS: u32 = 9;

/// The version that added reverts that create their volumes or continue without lost data, and the records of restored
/// and unknown data.
pub const RECOVERY: u32 = 9;

/// The version that added interrupted starts, bound ports, trials of updates at zero replicas, and restarts of
/// unhealthy replicas by an apply.
pub const HEALTH_REPAIRS: u32 = 10;

/// The version that added redirects, and a service's `earlier_routes` and `previous_holders`.
pub const ROUTE_CHANGES: u32 = 10;

/// The version that removes the deleted steps of `pre_start`.
pub const PRE_START: u32 = 10;

/// The version since which an update must listen on a service's only published port, even if both numbers are new.
pub const ONLY_PORT: u32 = 10;
