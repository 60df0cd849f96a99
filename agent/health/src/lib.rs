//! The agent's decisions about a running container: whether it is up, when its start has failed, and when it is stopped
//! as unhealthy.
//!
//! Pure: the caller runs the probes and reads the sockets. All times are ages of the container.

mod allowance;
mod checks;
pub mod listener;
mod monitor;
pub mod readiness;
pub mod verdict;

pub use self::{
    allowance::StartAllowance,
    checks::{Checks, Unhealthy},
    monitor::{Change, Expectations, Monitor},
};
