//! Sets up and upgrades a cluster over SSH.
//!
//! Each command first takes a [`survey`] of all hosts and finds their packages in a [`release`]. A pure [`plan`] then
//! decides on every step or refuses them all.
//! The steps are shell scripts that [`ssh`] runs as root, and calls to the cluster's API through [`access`]. The state
//! is on the hosts: this machine only keeps the context, and an [`inventory`] of how to log in.

pub mod access;
mod artifact;
pub mod firewall;
pub mod inventory;
mod package;
pub mod plan;
pub mod release;
pub mod repair;
pub mod restart;
pub mod scripts;
pub mod settings;
pub mod skipped;
pub mod ssh;
pub mod subnets;
pub mod survey;
