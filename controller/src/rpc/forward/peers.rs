//! The forwarding layer's interface to the other controllers.

use std::time::SystemTime;

use futures::future::BoxFuture;
use tonic::{Status, transport::Channel};

/// Connections to the other controllers.
pub trait Peers: std::fmt::Debug + Send + Sync + 'static {
    /// The current connection, or a new one.
    fn connect(&self, peer: u64) -> BoxFuture<'static, Result<Channel, Unreachable>>;

    /// Reports a failed call, so that later calls use a new connection.
    fn failed(&self, peer: u64);

    /// Reports the status with which another controller refused a call. It may say that this one was removed.
    fn refused(&self, answer: &Status);

    /// The time since which this controller has known no leader; `None` while there is one.
    fn leaderless_since(&self) -> Option<SystemTime>;

    /// Whether this controller has been removed from the cluster.
    fn is_removed(&self) -> bool;

    /// The error message if this controller's history differs from the leader's.
    fn history_problem(&self) -> Option<String>;
}

#[derive(Debug, thiserror::Error)]
pub enum Unreachable {
    #[error("no address is known for controller {0:016x}")]
    NoAddress(u64),
    #[error("controller {name} at {address} cannot be reached: {reason}")]
    Connect { name: String, address: String, reason: String },
}
