//! Waits for conditions instead of sleeping for a fixed time.

use std::{
    fmt::Debug,
    time::{Duration, Instant},
};

/// Long enough for a busy machine, short enough to fail a test in a reasonable time.
pub const TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Polls `look` until it succeeds. On timeout, panics with its last error.
#[track_caller]
pub fn until<T, E: Debug>(what: &str, mut look: impl FnMut() -> Result<T, E>) -> T {
    within(TIMEOUT, what, &mut look)
}

#[track_caller]
pub fn within<T, E: Debug>(patience: Duration, what: &str, mut look: impl FnMut() -> Result<T, E>) -> T {
    let deadline = Instant::now() + patience;
    loop {
        match look() {
            Ok(found) => return found,
            Err(last) if Instant::now() >= deadline => {
                panic!("waited {patience:?} for {what}; last seen: {last:#?}")
            }
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}
