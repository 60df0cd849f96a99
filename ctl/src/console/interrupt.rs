//! Lets a command clean up after Ctrl-C, SIGTERM, or the loss of its terminal.

use std::{mem::MaybeUninit, ptr};

use futures::future::select_all;
use nix::libc;
use roster_ctl_common::error::Error;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// From its creation on, the signals no longer terminate rctl.
pub(crate) struct Interrupt(Vec<Signal>);

impl Interrupt {
    pub(crate) fn listen() -> Result<Self, Error> {
        let hangup = (!ignores_hangup()).then(SignalKind::hangup);
        let signals = [SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup).map(signal);
        signals.collect::<Result<_, _>>().map(Self).map_err(|error| Error::io("cannot listen for signals", error))
    }

    /// `None` if a signal arrives, or has arrived since the last call. The signals are polled first, so that a nested
    /// wait does not print its own message about them.
    pub(crate) async fn or<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            _ = select_all(self.0.iter_mut().map(|signal| Box::pin(signal.recv()))) => None,
            done = work => Some(done),
        }
    }
}

/// Whether rctl runs under nohup, which a handler would undo.
fn ignores_hangup() -> bool {
    let mut action = MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: without a new action, sigaction only writes the current one, and all zeros are a valid action too.
    unsafe {
        libc::sigaction(libc::SIGHUP, ptr::null(), action.as_mut_ptr()) == 0
            && action.assume_init().sa_sigaction == libc::SIG_IGN
    }
}
