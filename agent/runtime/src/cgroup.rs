//! cgroups for a config's `linux.cgroupsPath` and `linux.resources`, on v1, hybrid and v2.
//!
//! - [`Hierarchies`] finds the hierarchies, and creates, updates and lists cgroups in them;
//! - [`CgroupDirs`] is one container's cgroup as plain directories: join, kill, remove, read [`Stats`];
//! - [`resources`] and [`devices`] map a config to files and values, without syscalls;
//! - [`device_program`] is the v2 form of device rules.
//!
//! "Hybrid" is treated as v1: the controllers are mounted separately, and the unified hierarchy next to them has none.
//!
//! On v2 a container's single cgroup has every available controller. On v1 each controller needs its own cgroup, which
//! must be created, joined (0.1 ms together) and removed, so a container gets only those that are needed: pids, memory,
//! cpu and cpuacct, to kill and measure it; cpuset if its cgroups are mounted inside it; and those named in its
//! resources, such as blkio for Docker, which then reads its metrics. The freezer cgroup is created on the first
//! freeze, and a container leaves its caller's systemd service without a cgroup of its own.
//!
//! Not supported: systemd slices and scopes (a path is always a plain path), and Intel RDT.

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

pub use dirs::{CgroupDirs, JoinHandles, OutOfMemory};
pub use hierarchies::Hierarchies;
pub use memory_watch::MemoryWatch;
pub use quota::Quota;
pub use stats::{BlkioEntry, Pressure, Stats};

/// The parent cgroup that the runtime CLI uses if a config has no cgroup path or a relative one.
pub const OWN_PARENT: &str = "/roster-runtime";

/// The cgroup interface version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    V1,
    V2,
}
