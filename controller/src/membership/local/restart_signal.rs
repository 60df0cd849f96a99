//! Lets a call to `Local` close the store and restart the controller in the same process.

use tokio_util::sync::CancellationToken;

/// The restart and store shutdown signals of one run. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct RestartSignal {
    /// Cancelled when the controller's role has changed and it must restart.
    again: CancellationToken,
    close_store: CancellationToken,
    store_closed: CancellationToken,
}

impl RestartSignal {
    /// Requests a restart, which happens once the calls in progress have completed.
    pub(crate) fn request_restart(&self) {
        self.again.cancel();
    }

    pub(crate) async fn ends(&self) {
        self.again.cancelled().await;
    }

    /// The token that tells the store to close.
    pub(crate) fn store_shutdown(&self) -> CancellationToken {
        self.close_store.clone()
    }

    pub(crate) fn is_closing_store(&self) -> bool {
        self.close_store.is_cancelled()
    }

    pub(crate) fn store_closed(&self) {
        self.store_closed.cancel();
    }

    /// Returns once the data directory is released. Calls in the meantime are told that the controller is shutting
    /// down.
    pub(crate) async fn close_store(&self) {
        self.close_store.cancel();
        self.store_closed.cancelled().await;
    }
}
