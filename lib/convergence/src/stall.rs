//! Decides when waiting longer is unlikely to help: the same failure repeats, and nothing else is starting. Pure.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use roster_model::{cause::Cause, id::ServiceId, report::ServiceView, service_state::Problem, task::Task};

use super::Seen;

/// A failure counts only after nothing has been starting for this long, because a database may be up shortly before it
/// accepts its clients.
const GRACE: Duration = Duration::from_secs(5);
/// The number of restarts after which a failure is repeating.
const RESTARTS: u32 = 3;

#[derive(Debug, Default)]
pub(crate) struct Stall {
    /// Since when nothing has been starting.
    idle_since: Option<Instant>,
    /// Each service's restarts at the end of the grace period, and the exit code of its last failure.
    failures: BTreeMap<ServiceId, (u32, Option<i32>)>,
}

impl Stall {
    /// Returns whether the stack has stalled. Call it regularly.
    pub(crate) fn observe(&mut self, seen: &Seen, is_downloading: bool, now: Instant) -> bool {
        let tasks = |view: &ServiceView| -> Vec<&Task> {
            seen.tasks.iter().filter(|task| task.service == view.id && task.spec_version == view.spec_version).collect()
        };
        let (failing, others): (Vec<_>, Vec<_>) =
            seen.services.iter().map(|view| (view, tasks(view))).partition(|(view, tasks)| is_failing(view, tasks));
        let is_undecided = seen.services.iter().any(|view| view.assessment.is_starting);
        if is_downloading
            || is_undecided
            || failing.is_empty()
            || others.iter().any(|(view, tasks)| is_starting(seen, view, tasks))
        {
            *self = Self::default();
            return false;
        }
        let is_in_grace = now < *self.idle_since.get_or_insert(now) + GRACE;
        let mut has_stalled = !is_in_grace;
        for (view, tasks) in failing {
            let restarts = tasks.iter().map(|task| task.attempt).max().unwrap_or_default();
            let backoff = tasks
                .iter()
                .filter_map(|task| task.status.cause.as_ref())
                .find(|cause| matches!(cause, Cause::Backoff { .. }));
            let code = backoff.map(Cause::exit_code);
            let before = self.failures.entry(view.id.clone()).or_insert((restarts, code));
            if is_in_grace || code.is_some() && code != before.1 {
                *before = (restarts, code.or(before.1));
            }
            // Without restarts, the failure is one that keeps a container from being created.
            has_stalled &= restarts == 0 || restarts >= RESTARTS && restarts > before.0;
        }
        has_stalled
    }
}

fn is_failing(view: &ServiceView, tasks: &[&Task]) -> bool {
    let lacks_image = |task: &&Task| matches!(task.status.cause, Some(Cause::ImageUnavailable { .. }));
    matches!(view.assessment.problem, Some(Problem::CrashLooping | Problem::UpdateFailed | Problem::Unschedulable))
        && !view.assessment.awaits_retry
        || tasks.iter().any(lacks_image)
}

fn is_starting(seen: &Seen, view: &ServiceView, tasks: &[&Task]) -> bool {
    // An update creates no task until the service's dependencies are met.
    let is_awaited = |other: &ServiceView| !other.converged && view.spec.depends_on.contains_key(&other.id.name);
    let waits_for_others = view.assessment.blocked_update.is_some()
        || view.assessment.awaits_retry
        || tasks.is_empty() && seen.services.iter().any(is_awaited)
        || tasks.iter().any(|task| matches!(task.status.cause, Some(Cause::Dependencies { .. })));
    seen.is_still_running(view) || !view.converged && !waits_for_others
}
