//! Keeps the connections within the process's limit of open files. If they used up all, the control socket could accept
//! no call, and the supervisor would kill the process.

use std::io;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::limits::MAX_OPEN_FILES;

/// For the runtimes, the listeners and the control socket.
const RESERVED: u64 = 64;

/// Each side has its own half, so that clients cannot take the files that their requests need.
pub(crate) static CLIENTS: Budget = Budget(Semaphore::const_new(half_of(MAX_OPEN_FILES)));
pub(crate) static REPLICAS: Budget = Budget(Semaphore::const_new(half_of(MAX_OPEN_FILES)));

pub(crate) struct Budget(Semaphore);

impl Budget {
    /// Waits until another socket may be opened.
    pub(crate) async fn reserve(&'static self) -> SemaphorePermit<'static> {
        self.0.acquire().await.expect("the semaphore is never closed")
    }
}

const fn half_of(limit: u64) -> usize {
    limit.saturating_sub(RESERVED) as usize / 2
}

/// Raises the limit as far as possible, and adapts the budgets to it.
pub(crate) fn raise_limit() -> io::Result<()> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    // Raising the hard limit needs a capability that the agent may lack.
    if setrlimit(Resource::RLIMIT_NOFILE, MAX_OPEN_FILES, MAX_OPEN_FILES).is_err() {
        setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
    }
    let (limit, _) = getrlimit(Resource::RLIMIT_NOFILE)?;
    for budget in [&CLIENTS, &REPLICAS] {
        budget.0.forget_permits(half_of(MAX_OPEN_FILES).saturating_sub(half_of(limit)));
    }
    Ok(())
}
