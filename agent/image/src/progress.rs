//! The progress of unpacking a layer, for readers that follow it.

use std::{io, time::Duration};

use parking_lot::{Condvar, Mutex, MutexGuard};

/// Keepalive interval while a reader waits for data.
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// The progress of unpacking a layer.
#[derive(Debug, Default)]
pub(super) struct UnpackProgress {
    now: Mutex<ProgressState>,
    changed: Condvar,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProgressState {
    pub(super) steps: u64,
    /// An entry has replaced a file that was already unpacked.
    pub(super) spoilt: bool,
    /// `Some(true)` once the layer is complete, `Some(false)` if unpacking failed.
    pub(super) end: Option<bool>,
}

impl UnpackProgress {
    pub(super) fn grow(&self) {
        self.change(|now| now.steps += 1);
    }

    /// Records that a file is being replaced. Must be called before the old file is removed.
    pub(super) fn spoil(&self) {
        self.change(|now| now.spoilt = true);
    }

    pub(super) fn end(&self, whole: bool) {
        self.change(|now| now.end = Some(whole));
    }

    fn change(&self, change: impl FnOnce(&mut ProgressState)) {
        change(&mut self.now.lock());
        self.changed.notify_all();
    }

    pub(crate) fn look(&self) -> ProgressState {
        *self.now.lock()
    }

    /// Waits until the state differs from `was`. `heartbeat` sends a keepalive, and fails once the receiver is gone.
    pub(crate) fn wait(&self, was: ProgressState, heartbeat: Keepalive<'_>) -> io::Result<()> {
        let mut now = self.now.lock();
        while *now == was {
            if self.changed.wait_for(&mut now, KEEPALIVE_INTERVAL).timed_out() {
                MutexGuard::unlocked(&mut now, heartbeat)?;
            }
        }
        Ok(())
    }
}

pub(super) type Keepalive<'p> = &'p (dyn Fn() -> io::Result<()> + 'p);
