//! The parameters and results of a pass.

use std::sync::atomic::{AtomicBool, AtomicU64};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pass {
    /// The trees may change meanwhile, so the copy may be inconsistent afterwards.
    Live,
    /// No writer is running. With `verify`, no stamp is trusted and every file is read.
    Final { verify: bool },
}

/// Shared with other threads during a transfer.
#[derive(Debug, Default)]
pub struct Progress {
    /// Bytes of file data sent in all passes.
    pub sent: AtomicU64,
    /// Set it to make the pass fail with [`Cancelled`](crate::SyncError::Cancelled).
    pub cancelled: AtomicBool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PassReport {
    /// The entries in the trees, changed or not, except directories and sockets.
    pub files: u64,
    /// Bytes of file data sent in this pass.
    pub sent: u64,
}
