//! Decides when waiting longer is unlikely to help: the controller says that services have failed, and nothing else is
//! starting.

use std::time::{Duration, Instant};

use roster_model::{cause::Cause, report::ServiceView, service_state::Problem, task::Task};

use super::Seen;

/// A problem must last this long, because one such as a lack of room may end when another stack has stopped.
const GRACE: Duration = Duration::from_secs(5);
/// Controllers before 0.7.0 report only the problem, also while a replica's restarts may still help.
const GRACE_WITHOUT_VERDICT: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(crate) struct Stall {
    /// Since when nothing has been starting.
    idle_since: Option<Instant>,
}

impl Stall {
    /// Returns whether the stack has stalled. Call it regularly.
    pub(crate) fn observe(&mut self, seen: &Seen, is_downloading: bool, now: Instant) -> bool {
        let (failing, others): (Vec<_>, Vec<_>) =
            seen.services.iter().partition(|view| is_failing(seen, view) && !awaits_dependency(seen, view));
        if is_downloading
            || failing.is_empty()
            || seen.services.iter().any(|view| view.assessment.is_starting)
            || others.iter().any(|view| is_starting(seen, view))
        {
            self.idle_since = None;
            return false;
        }
        let idle_time = now.duration_since(*self.idle_since.get_or_insert(now));
        failing.iter().all(|view| match view.assessment.has_failed {
            Some(has_failed) => has_failed && idle_time >= GRACE,
            None if latest_tasks(seen, view).all(|task| task.attempt == 0) => idle_time >= GRACE,
            None => idle_time >= GRACE_WITHOUT_VERDICT,
        })
    }
}

fn latest_tasks<'a>(seen: &'a Seen, view: &'a ServiceView) -> impl Iterator<Item = &'a Task> {
    seen.tasks.iter().filter(|task| task.service == view.id && task.spec_version == view.spec_version)
}

fn is_failing(seen: &Seen, view: &ServiceView) -> bool {
    matches!(view.assessment.problem, Some(Problem::CrashLooping | Problem::UpdateFailed | Problem::Unschedulable))
        && !view.assessment.awaits_retry
        || latest_tasks(seen, view).any(|task| matches!(task.status.cause, Some(Cause::ImageUnavailable { .. })))
}

/// An update creates no task until the service's dependencies are met.
fn awaits_dependency(seen: &Seen, view: &ServiceView) -> bool {
    let is_awaited = |other: &ServiceView| !other.converged && view.spec.depends_on.contains_key(&other.id.name);
    latest_tasks(seen, view).next().is_none() && seen.services.iter().any(is_awaited)
}

fn is_starting(seen: &Seen, view: &ServiceView) -> bool {
    let waits_for_others = view.assessment.blocked_update.is_some()
        || awaits_dependency(seen, view)
        || latest_tasks(seen, view).any(|task| matches!(task.status.cause, Some(Cause::Dependencies { .. })));
    seen.is_still_running(view) || !view.converged && !waits_for_others
}
