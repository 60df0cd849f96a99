//! The agent's decisions about a running container: whether it is up, when its start has failed, and when it is stopped
//! as unhealthy.
//!
//! * [`verdict`] turns the results of a healthcheck's probes into a health, by Docker's rules.
//! * [`Monitor`] schedules the probes, and decides when an unhealthy container gets no more time. It tests one
//!   that has been healthy for overload, from its probes and its [`Traffic`].
//! * [`listener`] and [`readiness`] decide whether a container's ports and its readiness probe show that it is up.
//! * [`StartAllowance`] limits how long each of these waits for a container that has never been up.
//! * [`Checks`] combines all of them. Once its `unhealthy` is set, the agent stops the container.
//!
//! Pure: the caller runs the probes and reads the sockets. All times are ages of the container.

mod allowance;
mod checks;
pub mod listener;
mod monitor;
mod overload;
pub mod readiness;
pub mod verdict;

pub use self::{
    allowance::StartAllowance,
    checks::{Checks, Unhealthy},
    monitor::{Change, Expectations, Monitor},
    overload::{Queue, Traffic},
};
