//! Decides when a replica without a healthcheck has run long enough to count as up.
//!
//! Uptime is its only sign of health, so it must run for its service's `monitor` period, which Docker requires of every
//! replica. A replica with a health or readiness probe counts as soon as that passes.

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

/// When each replica started running, by this machine's monotonic clock.
#[derive(Debug, Default)]
pub struct Settling {
    running: BTreeMap<TaskId, Instant>,
}

impl Settling {
    /// The time at which all running replicas will have run long enough. `settle` overrides their specs' `monitor`.
    pub(super) fn over(
        &mut self,
        services: &[ServiceView],
        tasks: &[Task],
        since: Version,
        settle: Option<Duration>,
        now: (Instant, Timestamp),
    ) -> Instant {
        let before = std::mem::take(&mut self.running);
        let mut over = now.0;
        for task in tasks.iter().filter(|task| task.is_up() && !task.status.is_confirmed()) {
            let Some(view) = services.iter().find(|view| view.id == task.service) else { continue };
            let began = before.get(&task.id).copied().unwrap_or_else(|| began(view, task, since, now));
            self.running.insert(task.id.clone(), began);
            over = over.max(began + settle.unwrap_or(view.spec.update.monitor));
        }
        over
    }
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
