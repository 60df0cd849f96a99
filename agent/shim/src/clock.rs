//! The clocks of a shim and of what it shares with its agent.
//!
//! What is reported is told by the wall clock, so that it can be compared between hosts. Leases go by the time since
//! boot, which nobody sets and which passes while the host sleeps.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::{
    libc,
    time::{ClockId, clock_gettime},
};
use roster_model::time::Timestamp;

/// A moment of this boot of this host: CLOCK_BOOTTIME, clock_gettime(2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootTime(pub Duration);

impl BootTime {
    pub fn now() -> Self {
        let now = clock_gettime(ClockId::from_raw(libc::CLOCK_BOOTTIME)).expect("Linux has this clock since 2.6.39");
        Self(now.into())
    }

    pub fn plus(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }

    /// How long after `earlier`; zero when that lies ahead.
    pub fn since(self, earlier: BootTime) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

pub fn now() -> Timestamp {
    SystemTime::now().into()
}

/// As the log has it: nanoseconds since 1970.
pub(crate) fn nanos() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX)
}
