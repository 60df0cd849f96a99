//! Detects that this process did not run: it was stopped, its VM was paused, or it got no CPU time.
//!
//! The detector has a timer of its own, because a pause that ends at a node's deadline does not delay that deadline's
//! timer.

use std::{convert::Infallible, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

const CHECKS_PER_THRESHOLD: u32 = 4;

pub(super) struct PauseDetector {
    /// Every pause that is longer than this is detected.
    threshold: Duration,
    running: Mutex<Running>,
}

struct Running {
    since: Instant,
    checked: Instant,
}

impl PauseDetector {
    pub(super) fn new(threshold: Duration) -> Self {
        let now = Instant::now();
        Self { threshold, running: Mutex::new(Running { since: now, checked: now }) }
    }

    /// Must be polled for as long as the detector is used.
    pub(super) async fn run(&self) -> Infallible {
        loop {
            tokio::time::sleep(self.threshold / CHECKS_PER_THRESHOLD).await;
            self.running_since(Instant::now());
        }
    }

    /// The end of the last pause, or else the detector's creation.
    pub(super) fn running_since(&self, now: Instant) -> Instant {
        let mut running = self.running.lock();
        let pause = now - std::mem::replace(&mut running.checked, now);
        if pause > self.threshold {
            running.since = now;
            tracing::warn!(
                ?pause,
                "the controller was suspended for a while: every node's heartbeat deadline restarts"
            );
        }
        running.since
    }
}
