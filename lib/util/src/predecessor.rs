//! Lets a starting daemon wait for its predecessor's locks and sockets.
//!
//! A killed process looks gone as soon as its main thread has exited. Its files stay open until its last thread has,
//! and a child that it was starting keeps them until its exec.

use std::time::{Duration, Instant};

/// An owner that keeps a resource for longer is a running daemon.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Repeats `acquire` while it fails because another process has the resource, and blocks the thread meanwhile.
pub fn await_release<T, E>(mut acquire: impl FnMut() -> Result<T, E>, is_in_use: impl Fn(&E) -> bool) -> Result<T, E> {
    let deadline = Instant::now() + EXIT_TIMEOUT;
    loop {
        match acquire() {
            Err(error) if is_in_use(&error) && Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
            result => return result,
        }
    }
}
