//! When has a replica without a healthcheck run long enough to be believed?
//!
//! It has only its running to show for it, so it must have run for its service's `monitor`, as Docker wants it of every
//! replica. One with a healthcheck is believed as soon as that is passed.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use roster_model::{
    id::{TaskId, Version},
    report::ServiceView,
    task::{Health, Task},
    time::Timestamp,
};

/// Since when the replicas have been running, by this machine's steady clock.
#[derive(Debug, Default)]
pub(super) struct Settling {
    running: BTreeMap<TaskId, Instant>,
}

impl Settling {
    /// When all that run have done so long enough; `settle` stands in for what their specs say.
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
        for task in tasks.iter().filter(|task| task.is_up() && task.status.health == Health::None) {
            let Some(view) = services.iter().find(|view| view.id == task.service) else { continue };
            let began = before.get(&task.id).copied().unwrap_or_else(|| began(view, task, since, now));
            self.running.insert(task.id.clone(), began);
            over = over.max(began + settle.unwrap_or(view.spec.update.monitor));
        }
        over
    }
}

/// What this change began has not run for longer than it is known. For what ran before only the clocks of its host and
/// of this machine can tell.
fn began(view: &ServiceView, task: &Task, since: Version, (here, now): (Instant, Timestamp)) -> Instant {
    let replaced = task.spec_version >= since;
    let added = view.version >= since && task.created >= view.updated_at;
    let ran = match task.status.started.filter(|_| !replaced && !added) {
        Some(started) => now.since(started),
        None => Duration::ZERO,
    };
    here.checked_sub(ran).unwrap_or(here)
}
