//! Creates containers from OCI bundles (<https://github.com/opencontainers/runtime-spec>): the library behind Roster's
//! shim and behind the OCI runtime CLI, `roster-runtime` ([`cli`]).
//!
//! [`container`] orders the steps from the fork to the container's program: [`namespaces`], [`cgroup`], [`rootfs`],
//! [`hooks`], [`process`] for identity and privileges, and [`seccomp`]. [`enter`] starts another process in a running
//! container, and [`store`] holds the CLI's state.
//!
//! It knows nothing about clusters, services or images: a bundle's config.json and root file system define everything.
//! Three extensions to the format are documented where they are implemented: a mount on `/` is the root itself
//! ([`rootfs`]), `process.user.username` is looked up in the container ([`process::user`]), and two annotations
//! ([`container`]).
//!
//! Guarantees: a setting that cannot be honored is rejected before anything is created, or aborts the creation;
//! `docs/contributing/roster-runtime.md` lists the few that are ignored. A partially created container is rolled
//! back on failure.
//!
//! Deliberately absent: the systemd cgroup driver, rootless mode, checkpoints, Intel RDT.

mod case_folding;
pub mod cgroup;
pub mod channel;
pub mod cli;
pub mod config;
pub mod container;
pub mod enter;
pub mod error;
pub mod hooks;
pub mod identity;
mod init;
mod intermediate;
pub mod namespaces;
pub mod preflight;
pub mod process;
mod program;
mod reaper;
pub mod rootfs;
pub mod seccomp;
pub mod signal;
pub mod startup;
pub mod store;
pub mod sys;
pub mod sysctl;
mod terminal;
#[cfg(test)]
mod tests;
