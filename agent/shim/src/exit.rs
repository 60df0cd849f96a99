//! How containers end.

use std::time::Duration;

use roster_model::time::Timestamp;
use serde::{Deserialize, Serialize};

/// In which somebody must attach to a container that waits for that.
pub const ATTACH_DEADLINE: Duration = Duration::from_secs(30);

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
    /// A singleton, ended by its shim.
    LeaseLost,
    /// The container whose namespaces it shares has ended.
    Severed,
    /// Nobody attached in time, and only then its program would have begun.
    Unattended,
}
