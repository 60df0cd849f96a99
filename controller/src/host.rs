//! What the controller has on its own host: its configuration, data directory, keys, sockets and log.

pub mod config;
pub(crate) mod data_dir;
pub(crate) mod examine;
pub(crate) mod key;
pub mod listen;
pub mod telemetry;
