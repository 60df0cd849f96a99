//! Fencing: the shim alone stops a singleton when its node's lease expires, with the stop signal, the grace period,
//! then SIGKILL.
//!
//! Guarantees: the lease file is read again only when its last known deadline arrives, so an idle singleton costs one
//! wakeup per lease. Once stopping has begun, it cannot be cancelled. The grace period counts from the deadline, not
//! from when this process noticed it: after a long suspend SIGKILL is sent immediately, because another host may be
//! running the task by then.
//!
//! Not covered: a process that the kernel cannot kill, and the time between a host resuming and this process waking.

use std::{
    io,
    os::fd::{AsFd, BorrowedFd},
    time::Duration,
};

use nix::{
    libc,
    sys::{
        time::TimeSpec,
        timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags},
    },
};
use roster_runtime::{
    error::{StartError, Step},
    sys,
};

use crate::{clock::BootTime, lease::LeaseFile};

/// How a singleton is stopped when its lease expires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseTerms {
    pub file: LeaseFile,
    pub signal: i32,
    pub grace: Duration,
}

#[derive(Debug)]
pub(crate) struct LeaseGuard {
    terms: LeaseTerms,
    timer: TimerFd,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Held { until: BootTime },
    Stopping { kill_at: BootTime },
    Killed,
}

impl LeaseGuard {
    /// Fails without a valid lease, before anything is started.
    pub(crate) fn begin(terms: LeaseTerms) -> Result<Self, StartError> {
        let until = terms.file.read().filter(|until| *until > BootTime::now()).ok_or_else(|| StartError::Step {
            step: "check the node's lease".to_owned(),
            error: "it has expired: this node has lost contact with the leader".to_owned(),
        })?;
        let timer = TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK);
        let timer = timer.step(|| "create a timer".to_owned())?;
        let guard = Self { terms, timer, stage: Stage::Held { until } };
        guard.set_timer(until).step(|| "set the timer".to_owned())?;
        Ok(guard)
    }

    /// Readable when [`LeaseGuard::act`] should be called.
    pub(crate) fn timer(&self) -> BorrowedFd<'_> {
        self.timer.as_fd()
    }

    /// Whether the container was signalled because the lease expired.
    pub(crate) fn is_lost(&self) -> bool {
        !matches!(self.stage, Stage::Held { .. })
    }

    /// Takes the action that is due. `init` is a pidfd of the container's init process.
    pub(crate) fn act(&mut self, init: &impl AsFd) -> io::Result<()> {
        let now = BootTime::now();
        if let Stage::Held { until } = self.stage {
            let until = self.terms.file.read().map_or(until, |latest| latest.max(until));
            if until > now {
                self.stage = Stage::Held { until };
                return self.set_timer(until);
            }
            let kill_at = until.plus(self.terms.grace);
            signal(init, self.terms.signal)?;
            self.stage = Stage::Stopping { kill_at };
        }
        match self.stage {
            Stage::Stopping { kill_at } if kill_at > now => self.set_timer(kill_at),
            Stage::Stopping { .. } => {
                signal(init, libc::SIGKILL)?;
                self.stage = Stage::Killed;
                Ok(self.timer.unset()?)
            }
            Stage::Held { .. } | Stage::Killed => Ok(()),
        }
    }

    /// Setting the timer also clears a pending expiration.
    fn set_timer(&self, at: BootTime) -> io::Result<()> {
        let at = Expiration::OneShot(TimeSpec::from_duration(at.0));
        Ok(self.timer.set(at, TimerSetTimeFlags::TFD_TIMER_ABSTIME)?)
    }
}

/// Succeeds if the process is already gone.
fn signal(init: &impl AsFd, signal: i32) -> io::Result<()> {
    match sys::pidfd_send_signal(init, signal) {
        Err(error) if error.raw_os_error() != Some(libc::ESRCH) => Err(error),
        _ => Ok(()),
    }
}
