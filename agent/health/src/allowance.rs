//! How long a container may take to come up. It ends the waits for a healthcheck, for ports, and for readiness.
//!
//! Each wait has its own limit, which is enough for a program that listens but does not work. A program that has not
//! opened a port yet may be migrating, and so may one with writable data. Those get [`LONG_START`].

use std::time::Duration;

use roster_model::{assignment::Assignment, task::LocalRestarts};

const LONG_START: Duration = Duration::from_secs(300);
/// Keeps a start that really hangs from waiting for days.
const MAX_DOUBLINGS: u32 = 6;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StartAllowance {
    /// The replica's consecutive failures before this container, and the retries of its update.
    pub earlier_failures: u32,
    /// An interrupted start may leave its data half initialized, or begin a recovery all over again.
    pub has_writable_data: bool,
}

impl StartAllowance {
    /// `has_image_volumes`: its image has a `VOLUME`, or is not known.
    pub fn new(assignment: &Assignment, local_restarts: Option<&LocalRestarts>, has_image_volumes: bool) -> Self {
        let failures = local_restarts.map_or(assignment.restarts, |local| local.failures);
        Self {
            earlier_failures: failures.saturating_add(assignment.update_retries.unwrap_or_default()),
            has_writable_data: has_image_volumes || assignment.spec.has_writable_data(),
        }
    }

    /// The time after which a wait with this `limit` ends. `without_port` is how much of the wait has passed before the
    /// program opened a port: all of it, if it has none.
    pub(crate) fn duration(self, limit: Duration, without_port: Duration) -> Duration {
        let (long, factor) = (limit.max(LONG_START), 1 << self.earlier_failures.min(MAX_DOUBLINGS));
        let first = if self.has_writable_data { long } else { limit.saturating_add(without_port).min(long) };
        first.saturating_mul(factor)
    }
}
