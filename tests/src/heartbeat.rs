//! The heartbeat of the tests' clusters. With the product's default, a stall of three seconds on a busy machine makes a
//! node go Down, which only a test of failure detection expects.

use std::sync::atomic::{AtomicBool, Ordering};

pub const SETTING: &str = "ROSTER_CONTROLLER_HEARTBEAT";
/// The product's default.
pub const DEFAULT: &str = "1s";
/// Not longer, because agents also report changed warnings and addresses with their heartbeats.
const LONG: &str = "5s";

static USES_DEFAULT: AtomicBool = AtomicBool::new(false);

/// For the benchmarks, which measure the default settings.
pub fn use_default_in_this_process() {
    USES_DEFAULT.store(true, Ordering::Relaxed);
}

/// The period of a cluster whose test has chosen none.
pub(crate) fn period() -> &'static str {
    if USES_DEFAULT.load(Ordering::Relaxed) { DEFAULT } else { LONG }
}
