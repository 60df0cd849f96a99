//! Lets a command clean up after Ctrl-C or SIGTERM. Not after SIGHUP, which would undo nohup.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::error::Error;

/// From its creation on, the signals no longer terminate rctl.
pub(super) struct Interrupt([Signal; 2]);

impl Interrupt {
    pub(super) fn listen() -> Result<Self, Error> {
        let listen = |kind| signal(kind).map_err(|error| Error::io("cannot listen for signals", error));
        Ok(Self([listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?]))
    }

    /// `None` if a signal arrives, or has arrived since the last call. The signals are polled first, so that a nested
    /// wait does not print its own message about them.
    pub(super) async fn or<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let [interrupt, terminate] = &mut self.0;
        tokio::select! {
            biased;
            _ = interrupt.recv() => None,
            _ = terminate.recv() => None,
            done = work => Some(done),
        }
    }
}
