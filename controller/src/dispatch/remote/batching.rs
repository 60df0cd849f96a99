//! Batches a node's routing updates, without delaying the assignments that must follow one.

use std::time::Duration;

use roster_model::id::Version;
use tokio::{sync::watch, time::timeout};

/// Changes within this time after an update are batched into the next one.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// Timeout for sending a node its routing update; longer than that normally takes.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(in crate::dispatch) struct RouteBatching(watch::Sender<Versions>);

/// Versions of the cluster state.
#[derive(Debug, Default)]
struct Versions {
    sent: Version,
    awaited: Version,
}

impl RouteBatching {
    /// Waits until the node has been sent the routes of this version.
    pub(in crate::dispatch) async fn flush(&self, version: Version) {
        self.0.send_modify(|versions| versions.awaited = version);
        self.wait_at_most(FLUSH_TIMEOUT, |versions| versions.sent >= version).await;
    }

    pub(super) fn record_sent(&self, version: Version) {
        self.0.send_modify(|versions| versions.sent = version);
    }

    /// Waits until the next update is due.
    pub(super) async fn collect_changes(&self) {
        self.wait_at_most(BATCH_DELAY, |versions| versions.awaited > versions.sent).await;
    }

    async fn wait_at_most(&self, limit: Duration, condition: impl FnMut(&Versions) -> bool) {
        // The session continues in the same way after a timeout.
        let _ = timeout(limit, self.0.subscribe().wait_for(condition)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_assignment_that_needs_newer_routes_ends_a_batch_early() {
        let batching = RouteBatching::default();
        batching.record_sent(Version(1));
        let mut batch = pin!(batching.collect_changes());
        assert!(batching.flush(Version(1)).now_or_never().is_some());
        assert!(batch.as_mut().now_or_never().is_none());

        let mut assignment = pin!(batching.flush(Version(2)));
        assert!(assignment.as_mut().now_or_never().is_none());
        assert!(batch.now_or_never().is_some());
        batching.record_sent(Version(2));
        assert!(assignment.now_or_never().is_some());
        assert!(batching.collect_changes().now_or_never().is_none());
    }
}
