//! The size limits of a container's log, and where else its lines go.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

/// `logging`
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLimits {
    /// Bytes at which the current file is rotated.
    pub max_size: u64,
    /// Number of files, including the current one.
    pub max_files: u32,
    /// Lines also go to the host's journal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub journald: bool,
}

impl LogLimits {
    pub const SIZES: RangeInclusive<u64> = 1 << 10..=1 << 40;
    /// A reader holds all files open.
    pub const FILES: RangeInclusive<u32> = 1..=100;
}

impl Default for LogLimits {
    fn default() -> Self {
        Self { max_size: 10 << 20, max_files: 3, journald: false }
    }
}
