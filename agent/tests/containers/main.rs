//! Containers on the real kernel: what they see, how they exit, and that they leave nothing behind.
//!
//! Needs root and busybox (Debian's busybox-static), but no network. Each test has its own directories and cgroup
//! parent.

mod apparmor;
mod crashes;
mod disks;
mod ends;
mod foreign;
mod harness;
mod inside;
mod kept;
mod kernel;
mod leases;
mod leftovers;
mod limits;
mod old_kernel;
mod released;
mod rights;
mod sent_files;
mod sharing;
mod squeezes;
mod terminals;
mod volumes;
