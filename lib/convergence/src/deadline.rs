//! Decides when a client stops waiting for a change that has neither succeeded nor failed.
//!
//! A timeout that the user has set is fixed. The default one restarts whenever a download or a replica makes progress,
//! and can end early if the stack has stalled.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use roster_model::{
    collect::CollectBTree,
    id::TaskId,
    task::{Impairment, Task},
};

use super::{ObservedState, stall::Stall};

/// The default timeout counts from the last progress of a download or of the replicas.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);
/// A start, a stop or an overload extends the default timeout by at most this much, so that the wait always ends.
const MAX_EXTENSION: Duration = Duration::from_secs(3600);

#[derive(Debug)]
pub struct Deadline {
    /// `None`: the client waits for ever.
    end: Option<Instant>,
    is_default_timeout: bool,
    /// `None`: a failure does not end the wait.
    stall: Option<Stall>,
    has_stalled: bool,
    /// The most replicas that were done at once. A maximum, so that a crash loop does not count as progress.
    replicas_done: usize,
    last_progress: Instant,
    /// The unhealthy tasks that their agents were testing for overload at the last observation. The test shows whether
    /// a task passes its probe when it gets no traffic.
    tested_tasks: BTreeSet<TaskId>,
    downloaded_bytes: u64,
    is_downloading: bool,
}

impl Deadline {
    /// `timeout` is the one that the user has set: `None` for the default, and zero to wait for ever. With the default
    /// timeout and `stops_at_stall`, the wait also ends once services have failed and nothing else is starting.
    pub fn new(timeout: Option<Duration>, stops_at_stall: bool, now: Instant) -> Self {
        let length = timeout.unwrap_or(DEFAULT_TIMEOUT);
        Self {
            end: (!length.is_zero()).then(|| now + length),
            is_default_timeout: timeout.is_none(),
            stall: (timeout.is_none() && stops_at_stall).then(Stall::default),
            has_stalled: false,
            replicas_done: 0,
            last_progress: now,
            tested_tasks: BTreeSet::new(),
            downloaded_bytes: 0,
            is_downloading: false,
        }
    }

    pub fn end(&self, now: Instant) -> Option<Instant> {
        if self.has_stalled { Some(now) } else { self.end }
    }

    pub fn has_stalled(&self) -> bool {
        self.has_stalled
    }

    /// Counts received bytes as progress. Call it regularly. `bytes` is what the downloads in progress have received,
    /// or `None` if there is none.
    pub fn observe_downloads(&mut self, bytes: Option<u64>, now: Instant) {
        self.is_downloading = bytes.is_some();
        let bytes = bytes.unwrap_or_default();
        if bytes > self.downloaded_bytes {
            self.restart_default_timeout(now);
        }
        self.downloaded_bytes = bytes;
    }

    /// Counts a further replica that is done, or one that is starting, stopping or overloaded, as progress. Call it
    /// after each change, and every second.
    pub fn observe_progress(&mut self, observed: &ObservedState, now: Instant) {
        let replicas_done = observed.replicas_done();
        if replicas_done > self.replicas_done {
            self.replicas_done = replicas_done;
            self.last_progress = now;
            self.restart_default_timeout(now);
        }
        let is_starting = observed.services.iter().any(|view| view.assessment.is_starting);
        let is_overloaded = observed.tasks.iter().any(|task| self.is_overloaded(task));
        if (is_starting || is_overloaded || observed.has_stopping_task()) && now < self.last_progress + MAX_EXTENSION {
            self.restart_default_timeout(now);
        }
        let tested = observed.tasks.iter().filter(|task| task.status.impairment == Some(Impairment::Untested));
        self.tested_tasks = tested.map(|task| task.id.clone()).collect_set();
    }

    /// Whether the task is unhealthy, or just was, probably because of its load: it has come up again since its test
    /// for overload, or its open connections keep it too busy for that test.
    fn is_overloaded(&self, task: &Task) -> bool {
        task.status.impairment == Some(Impairment::Busy) || task.is_up() && self.tested_tasks.contains(&task.id)
    }

    /// Checks whether the stack has stalled, which ends the wait at once. Call it regularly.
    pub fn observe_failures(&mut self, observed: &ObservedState, now: Instant) {
        if let Some(stall) = &mut self.stall {
            self.has_stalled = stall.observe(observed, self.is_downloading, now);
        }
    }

    fn restart_default_timeout(&mut self, now: Instant) {
        if self.is_default_timeout {
            self.end = Some(now + DEFAULT_TIMEOUT);
        }
    }
}
