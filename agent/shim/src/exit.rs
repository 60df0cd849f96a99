//! Container exit reasons.

use std::time::Duration;

use roster_model::time::Timestamp;
use serde::{Deserialize, Serialize};

/// Timeout for a client to attach to a container that waits for one.
pub const ATTACH_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ended {
    pub how: Exit,
    pub at: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Exit {
    Code(i32),
    Signal(i32),
    OutOfMemory {
        limit: Option<u64>,
    },
    /// The shim died without leaving an exit record.
    ShimLost,
    /// The shim stopped a singleton because the node's lease expired.
    LeaseLost,
    /// The container whose namespaces it shares has exited.
    Severed,
    /// No client attached in time, so the program never started.
    Unattended,
}
