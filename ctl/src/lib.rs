//! Roster's command line.
//!
//! [`cli`] defines the arguments and help; [`roster_compose`] reads a Compose file into a spec; [`build`] runs image builds;
//! [`roster_client`] connects to the controllers of the cluster that a [`context`] names; [`commands`] has one module per
//! command; [`render`] formats responses as text; [`complete`] implements shell completion. Deliberately absent: any
//! decision about the cluster, which belongs to the controller.

pub mod build;
pub mod cli;
pub mod commands;
pub mod complete;
pub mod error;
mod registry;
pub mod render;
pub mod terminal;
