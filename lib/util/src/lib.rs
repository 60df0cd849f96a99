//! Small helpers that several crates need. Nothing here depends on another Roster crate.

pub mod atomic;
pub mod chunks;
pub mod credentials;
#[cfg(target_os = "linux")]
pub mod disk_space;
pub mod error;
pub mod exit_reason;
pub mod metrics;
pub mod predecessor;
pub mod task;
pub mod testing;
