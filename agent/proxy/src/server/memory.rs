//! Adapts glibc's allocator to the proxy.

use std::{sync::Arc, time::Duration};

use nix::libc::{M_ARENA_MAX, malloc_trim, mallopt};
use tokio::time::sleep;

use crate::{limits::MAX_WORKERS, state::State};

/// Longer than idle connections to replicas are kept.
const INTERVAL: Duration = Duration::from_secs(3);

/// With the agent's single arena, the workers would wait for each other. Call this before any thread starts.
pub(super) fn use_arena_per_thread() {
    // SAFETY: the arguments are plain integers.
    unsafe { mallopt(M_ARENA_MAX, MAX_WORKERS as i32 + 1) };
}

/// Returns free memory to the kernel whenever the number of connections has halved. glibc would keep most of it.
pub(super) async fn release_after_peaks(state: Arc<State>) {
    let mut peak = 0;
    loop {
        let connections = state.connections.len();
        sleep(INTERVAL).await;
        peak = peak.max(connections);
        if connections < peak / 2 {
            peak = connections;
            // SAFETY: the argument is a plain integer, and the function locks the arenas.
            unsafe { malloc_trim(0) };
        }
    }
}
