//! Runs the whole controller in this process, on a unix socket in its own directory, with mock agents that speak the
//! wire protocol and create no containers.

mod architectures;
mod cluster;
mod cold_start;
mod harness;
mod images;
mod listeners;
mod live;
mod logs;
mod members;
mod nodes;
mod released;
mod secured;
mod sessions;
