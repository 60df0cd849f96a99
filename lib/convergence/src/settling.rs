//! Decides when the replicas have run long enough to count as working.
//!
//! The controller says how long that takes. The client times replicas without a probe itself, for `--settle` and for
//! controllers before 0.5.0, which send no conditions.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use roster_model::{
    id::{TaskId, Version},
    report::ServiceView,
    task::Task,
    time::Timestamp,
};

/// How long the controller may take to confirm an update after its replicas have run long enough.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(2);

/// When each replica started running, by this machine's monotonic clock.
#[derive(Debug, Default)]
pub struct Settling {
    running: BTreeMap<TaskId, Instant>,
}

impl Settling {
    /// The time at which all running replicas will have run long enough. `settle` overrides their specs' `monitor`.
    pub fn over(
        &mut self,
        services: &[ServiceView],
        tasks: &[Task],
        since: Version,
        settle: Option<Duration>,
        now: (Instant, Timestamp),
    ) -> Instant {
        let before = std::mem::take(&mut self.running);
        let time_left = |view: &ServiceView| match (view.assessment.stable_in, settle) {
            (left, _) if awaits_confirmation(view) => left + CONFIRMATION_DELAY,
            (left, None) => left,
            (left, Some(_)) if view.assessment.is_provisional => left,
            (_, Some(_)) => Duration::ZERO,
        };
        let mut over = now.0 + services.iter().map(time_left).max().unwrap_or_default();
        let timed = tasks.iter().filter(|task| settle.is_some() || task.status.condition.is_none());
        for task in timed.filter(|task| task.is_up() && !task.status.is_confirmed()) {
            let Some(view) = services.iter().find(|view| view.id == task.service) else { continue };
            let began = before.get(&task.id).copied().unwrap_or_else(|| began(view, task, since, now));
            self.running.insert(task.id.clone(), began);
            over = over.max(began + settle.unwrap_or(view.spec.update.monitor));
        }
        over
    }
}

/// Whether the update has reached every replica, but could still be rolled back. `--settle` does not shorten this.
pub fn awaits_confirmation(view: &ServiceView) -> bool {
    view.converged && view.assessment.is_provisional && !view.spec.is_job()
}

/// A task that this change started counts from when it was first seen. An older task's uptime has to come from its
/// host's wall clock and this machine's.
fn began(view: &ServiceView, task: &Task, since: Version, (here, now): (Instant, Timestamp)) -> Instant {
    let replaced = task.spec_version >= since;
    let added = view.version >= since && task.created >= view.updated_at;
    let ran = match task.status.started.filter(|_| !replaced && !added) {
        Some(started) => now.since(started),
        None => Duration::ZERO,
    };
    here.checked_sub(ran).unwrap_or(here)
}
