//! Decides how long a client keeps watching replicas that are up, before it reports that they work.
//!
//! The controller reports the remaining time of each service as `stable_in`. The user can replace that time with
//! `--settle`. The client then times the replicas itself, except those that a probe has confirmed.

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
    running_since: BTreeMap<TaskId, Instant>,
}

impl Settling {
    /// The time at which all running replicas will have run long enough.
    ///
    /// `since` is the version of the change. `settle` overrides the `monitor` of the specs. `now` is the present time
    /// on this machine's monotonic clock and on its wall clock.
    pub fn over(
        &mut self,
        services: &[ServiceView],
        tasks: &[Task],
        since: Version,
        settle: Option<Duration>,
        now: (Instant, Timestamp),
    ) -> Instant {
        let previous = std::mem::take(&mut self.running_since);
        let longest_wait = services.iter().map(|view| controller_wait(view, settle)).max().unwrap_or_default();
        let mut end = now.0 + longest_wait;
        let Some(settle) = settle else { return end };
        for task in tasks.iter().filter(|task| task.is_up() && !task.status.is_confirmed()) {
            let Some(view) = services.iter().find(|view| view.id == task.service) else { continue };
            let started = previous.get(&task.id).copied().unwrap_or_else(|| estimate_start(view, task, since, now));
            self.running_since.insert(task.id.clone(), started);
            end = end.max(started + settle);
        }
        end
    }
}

/// The controller's remaining time for the service. `settle` replaces it, unless the update could still be rolled back.
fn controller_wait(view: &ServiceView, settle: Option<Duration>) -> Duration {
    if awaits_confirmation(view) {
        view.assessment.stable_in + CONFIRMATION_DELAY
    } else if settle.is_none() || view.assessment.is_provisional {
        view.assessment.stable_in
    } else {
        Duration::ZERO
    }
}

/// Whether the update has reached every replica, but could still be rolled back. `--settle` does not shorten this.
pub fn awaits_confirmation(view: &ServiceView) -> bool {
    view.converged && view.assessment.is_provisional && !view.spec.is_job()
}

/// A task that this change started counts from when it was first seen. An older task's uptime has to come from its
/// host's wall clock and this machine's.
fn estimate_start(
    view: &ServiceView,
    task: &Task,
    since: Version,
    (monotonic_now, wall_now): (Instant, Timestamp),
) -> Instant {
    let is_replacement = task.spec_version >= since;
    let is_added = view.version >= since && task.created >= view.updated_at;
    let uptime = match task.status.started.filter(|_| !is_replacement && !is_added) {
        Some(started) => wall_now.since(started),
        None => Duration::ZERO,
    };
    monotonic_now.checked_sub(uptime).unwrap_or(monotonic_now)
}
