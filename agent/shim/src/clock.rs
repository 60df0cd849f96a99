//! The clocks used by the shim and shared with its agent.
//!
//! Reports use the wall clock, so that they can be compared between hosts. Leases use the time since boot, which is
//! monotonic and keeps counting while the host is suspended.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::{
    libc,
    time::{ClockId, clock_gettime},
};
use roster_model::time::Timestamp;

/// A point in time since this host's boot: CLOCK_BOOTTIME, clock_gettime(2).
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

    /// The time elapsed since `earlier`; zero if that is later.
    pub fn since(self, earlier: BootTime) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

pub fn now() -> Timestamp {
    SystemTime::now().into()
}

/// The timestamp for the log: nanoseconds since 1970.
pub(crate) fn nanos() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX)
}

/// The boot time at which the wall clock will show `moment`, unless the clock is set before then.
pub fn boot_time_of(moment: Timestamp) -> BootTime {
    BootTime::now().plus(moment.since(now()))
}
