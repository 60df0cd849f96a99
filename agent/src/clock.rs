//! The one place where the agent's logic reads a clock.
//!
//! All scheduling uses the time since boot, which cannot be set and includes suspend. The wall clock may jump by hours
//! once NTP synchronizes, so it is used only for timestamps reported to users and other hosts.

use std::time::Duration;

use roster_model::time::Timestamp;
use roster_shim::clock::BootTime;
use roster_shim::clock::now;

/// Timers stop while the host is suspended, so a long wait rechecks the clock at this interval.
const MAX_SLEEP: Duration = Duration::from_secs(10);

/// One instant, on both clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    /// Used for decisions.
    pub boot: BootTime,
    /// Used for reporting.
    pub wall: Timestamp,
}

impl Moment {
    pub fn now() -> Self {
        Self { boot: BootTime::now(), wall: now() }
    }

    pub fn plus(self, duration: Duration) -> Self {
        Self { boot: self.boot.plus(duration), wall: self.wall.plus(duration) }
    }
}

/// Sleeps forever if `moment` is `None`.
pub(crate) async fn sleep_until(moment: Option<BootTime>) {
    let Some(moment) = moment else { return std::future::pending().await };
    loop {
        let left = moment.since(BootTime::now());
        if left.is_zero() {
            return;
        }
        tokio::time::sleep(left.min(MAX_SLEEP)).await;
    }
}
