//! Control groups by a config's `linux.cgroupsPath` and `linux.resources`: on v1, hybrid and v2.
//!
//! - [`Hierarchies`] finds where the kernel's hierarchies are, and makes, changes and lists groups in them;
//! - [`CgroupDirs`] is one container's group as plain directories: joined, emptied, removed, asked for its [`Stats`];
//! - [`resources`] and [`devices`] say, without a system call, which file gets which value for a config;
//! - [`device_program`] is v2's form of device rules.
//!
//! "Hybrid" is v1 to everything here: the controllers are mounted one by one, and the unified hierarchy beside them
//! has none.
//!
//! On v2 a container's one group has every controller that the kernel offers. On v1 each controller takes a group of its
//! own, which costs its making, its joining (a tenth of a millisecond together) and its removal, so a container gets those
//! that something depends on: pids, memory, cpu and cpuacct, by which it is ended and measured; cpuset where it sees its
//! groups; and what its resources speak of, as Docker's do of blocks, whose figures it then reads. The freezer's is made
//! when it is first frozen, and a container leaves its caller's systemd service without a group of its own.
//!
//! Absent: systemd's slices and scopes (a path is a path), and Intel RDT.

mod absent;
mod delegation;
pub mod device_program;
pub mod devices;
mod dirs;
mod freezer;
mod hierarchies;
mod memory_watch;
mod quota;
mod realtime;
pub mod resources;
mod roots;
mod service;
mod stats;
mod write;

#[cfg(test)]
mod tests;

pub use dirs::{CgroupDirs, Door, OutOfMemory};
pub use hierarchies::Hierarchies;
pub use memory_watch::MemoryWatch;
pub use quota::Quota;
pub use stats::{Pressure, Stats};

/// Where the runtime's command makes groups for configs that name none, or a relative one.
pub const OWN_PARENT: &str = "/roster-runtime";

/// Which interface a group has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    V1,
    V2,
}
