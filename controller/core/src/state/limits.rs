//! The limits of a cluster. A command that would exceed one is refused with a message that names it.

/// Missed runs of a job are counted up to this number.
pub const MAX_MISSED: u32 = 100;

/// Injected faults that are active at the same time.
pub const MAX_FAULTS: usize = 200;
/// Events that are kept uncompressed in memory, and shown unless older ones are requested.
pub const EVENTS_KEPT: usize = 1_000;

/// Compressed batches of about [`EVENTS_KEPT`] older events each; earlier events are discarded.
pub const EVENT_PACKS_KEPT: usize = 100;

/// Failures kept for `rctl incidents`; older ones are discarded.
pub const INCIDENTS_KEPT: usize = 2_000;

/// Terminated tasks kept per slot, in addition to its current task and its last failed one, whose container is kept.
pub const HISTORY: usize = 4;

pub const MAX_SERVICES: usize = 1_000;

/// Plain containers, running or stopped.
pub const MAX_CONTAINERS: usize = 5_000;

/// Replicas of one service.
pub const MAX_REPLICAS: u32 = 10_000;

/// Replicas of all replicated services together.
pub const MAX_TOTAL_REPLICAS: u64 = 50_000;

pub const MAX_NODES: usize = 5_000;

/// Named volumes; anonymous volumes do not count.
pub const MAX_VOLUMES: usize = 10_000;

/// Image tags whose creators are recorded; the oldest records are discarded.
pub const MAX_TAGS: usize = 5_000;

/// Secrets and configs.
pub const MAX_FILES: usize = 2_000;

/// The total size of all secrets and configs, limited because every snapshot contains them.
pub const MAX_FILES_BYTES: u64 = 64 << 20;

/// Revisions kept per stack; the oldest are discarded.
pub const MAX_REVISIONS: usize = 100;

/// The total size of a stack's revisions; the last one is kept regardless of its size.
pub const MAX_REVISIONS_BYTES: usize = 2 << 20;

pub const MAX_CONTROLLERS: usize = 16;

/// User-assigned labels per node.
pub const MAX_NODE_LABELS: usize = 64;

/// The length of a label's name, in bytes.
pub const MAX_LABEL_NAME: usize = 128;

/// The length of a label's value, in bytes.
pub const MAX_LABEL_VALUE: usize = 256;

pub const MAX_TOKENS: usize = 1_000;

pub const MAX_USERS: usize = 1_000;

/// Removed members whose certificates are revoked by name.
pub const MAX_REVOKED: usize = 4_096;

/// CAs trusted at the same time: the signing one, and those being rotated out.
pub const MAX_AUTHORITIES: usize = 4;

/// The URLs of `x-route` in the cluster. Every node gets all of them.
pub const MAX_TOTAL_ROUTES: usize = 2000;
