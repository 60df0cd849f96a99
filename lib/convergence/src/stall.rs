//! Decides when waiting longer is unlikely to help: the controller says that services have failed, and nothing else is
//! starting.

use std::time::{Duration, Instant};

use roster_model::{cause::Cause, report::ServiceView, service_state::Problem, task::Task};

use super::ObservedState;

/// A problem must last this long, because one such as a lack of capacity may end when another stack has stopped.
const GRACE: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct Stall {
    /// Since when nothing has been starting.
    idle_since: Option<Instant>,
}

impl Stall {
    /// Returns whether the stack has stalled. Call it regularly.
    pub(crate) fn observe(&mut self, observed: &ObservedState, is_downloading: bool, now: Instant) -> bool {
        let (failing, others): (Vec<_>, Vec<_>) =
            observed.services.iter().partition(|view| is_failing(observed, view) && !awaits_dependency(observed, view));
        let has_starting_replica = observed.services.iter().any(|view| view.assessment.is_starting);
        let has_starting_service = others.iter().any(|view| is_starting(observed, view));
        if failing.is_empty() || is_downloading || has_starting_replica || has_starting_service {
            self.idle_since = None;
            return false;
        }
        let idle_time = now.duration_since(*self.idle_since.get_or_insert(now));
        idle_time >= GRACE && failing.iter().all(|view| view.assessment.has_failed == Some(true))
    }
}

fn latest_tasks<'a>(observed: &'a ObservedState, view: &'a ServiceView) -> impl Iterator<Item = &'a Task> {
    observed.tasks.iter().filter(|task| task.service == view.id && task.spec_version == view.spec_version)
}

fn is_failing(observed: &ObservedState, view: &ServiceView) -> bool {
    let has_problem =
        matches!(view.assessment.problem, Some(Problem::CrashLooping | Problem::UpdateFailed | Problem::Unschedulable));
    let lacks_image = |task: &Task| matches!(task.status.cause, Some(Cause::ImageUnavailable { .. }));
    (has_problem && !view.assessment.awaits_retry) || latest_tasks(observed, view).any(lacks_image)
}

/// An update creates no task until the service's dependencies are met.
fn awaits_dependency(observed: &ObservedState, view: &ServiceView) -> bool {
    let is_awaited = |other: &ServiceView| !other.converged && view.spec.depends_on.contains_key(&other.id.name);
    latest_tasks(observed, view).next().is_none() && observed.services.iter().any(is_awaited)
}

fn is_starting(observed: &ObservedState, view: &ServiceView) -> bool {
    let lacks_dependency = |task: &Task| matches!(task.status.cause, Some(Cause::Dependencies { .. }));
    let is_blocked = view.assessment.blocked_update.is_some();
    let waits_for_others =
        is_blocked || awaits_dependency(observed, view) || latest_tasks(observed, view).any(lacks_dependency);
    observed.is_still_running(view) || !view.converged && !waits_for_others
}
