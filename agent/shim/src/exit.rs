//! Container exit reasons.

use std::time::Duration;

use roster_model::{id::TaskId, time::Timestamp};
use serde::{Deserialize, Serialize};

/// Timeout for a client to attach to a container that waits for one.
pub const ATTACH_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ended {
    pub how: Exit,
    pub at: Timestamp,
    /// If the host ran out of memory: the container that used the most.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub largest_memory_user: Option<TaskId>,
}

impl Ended {
    pub fn new(how: Exit, at: Timestamp) -> Self {
        Self { how, at, largest_memory_user: None }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Exit {
    Code(i32),
    Signal(i32),
    OutOfMemory {
        /// The container's own limit, if it was reached.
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
