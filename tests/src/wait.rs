//! Waits for conditions instead of sleeping for a fixed time.

use std::{
    fmt::Debug,
    ops::RangeInclusive,
    time::{Duration, Instant},
};

/// Long enough for a busy machine, short enough to fail a test in a reasonable time.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The pause between checks doubles within this range, because most checks start an `rctl` that competes with the daemons
/// for the CPUs.
const BACKOFF: RangeInclusive<Duration> = Duration::from_millis(10)..=Duration::from_millis(160);
/// A long wait pauses for a tenth of its time so far, up to this.
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Polls `look` until it succeeds. On timeout, panics with its last error.
#[track_caller]
pub fn until<T, E: Debug>(what: &str, mut look: impl FnMut() -> Result<T, E>) -> T {
    within(TIMEOUT, what, &mut look)
}

#[track_caller]
pub fn within<T, E: Debug>(timeout: Duration, what: &str, mut look: impl FnMut() -> Result<T, E>) -> T {
    let began = Instant::now();
    let mut pause = *BACKOFF.start();
    loop {
        match look() {
            Ok(found) => return found,
            Err(last) if began.elapsed() >= timeout => {
                panic!("waited {timeout:?} for {what}; last seen: {last:#?}")
            }
            Err(_) => std::thread::sleep(pause.max(MAX_PAUSE.min(began.elapsed() / 10))),
        }
        pause = (pause * 2).min(*BACKOFF.end());
    }
}
