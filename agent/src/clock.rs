//! The one place where the agent's logic reads a clock.
//!
//! What is done when goes by the time since boot, which nobody sets and which passes while the host sleeps. The wall
//! clock, which may jump by hours once a time server answers, only tells people and other hosts when something was.

use std::time::Duration;

use roster_model::time::Timestamp;
pub use roster_shim::clock::BootTime;
pub(crate) use roster_shim::clock::now;

/// A sleeping host stands a timer still, so a long wait looks at the clock again after this.
const LONGEST_SLEEP: Duration = Duration::from_secs(10);

/// One moment by both clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    /// To decide by.
    pub boot: BootTime,
    /// To report.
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

/// Without a moment, for ever.
pub(crate) async fn sleep_until(moment: Option<BootTime>) {
    let Some(moment) = moment else { return std::future::pending().await };
    loop {
        let left = moment.since(BootTime::now());
        if left.is_zero() {
            return;
        }
        tokio::time::sleep(left.min(LONGEST_SLEEP)).await;
    }
}

/// When the wall clock will show `moment`, if nobody sets it before.
pub(crate) fn boot_time_of(moment: Timestamp) -> BootTime {
    BootTime::now().plus(moment.since(now()))
}
