//! Small helpers that several crates need. Nothing here depends on another Roster crate.

pub mod atomic;
#[cfg(target_os = "linux")]
pub mod disk_space;
pub mod error;
pub mod exit_reason;
pub mod metrics;
pub mod testing;
