//! Decides whether the cluster has reached what was applied, and when a client stops waiting for that. Pure: the caller
//! supplies the controller's views and the time.

pub mod conditions;
mod deadline;
mod settling;
mod stall;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use roster_model::{
    cause::{Cause, Unmet},
    id::{ServiceId, Version},
    report::{RolledBack, RolloutHold, ServiceAction, ServicePlan, ServiceView, StackPlan, Undone},
    spec::Condition,
    task::{Desired, Task, TaskState},
};

pub use self::{
    deadline::{DEFAULT_TIMEOUT, Deadline},
    settling::{Settling, awaits_confirmation},
};

/// The state to wait for.
#[derive(Debug)]
pub struct Goal {
    /// The version of the change. Older views are ignored.
    pub version: Version,
    pub services: BTreeSet<ServiceId>,
    pub gone: BTreeSet<ServiceId>,
}

#[derive(Clone, Debug, Default)]
pub struct Seen {
    pub services: Vec<ServiceView>,
    pub tasks: Vec<Task>,
}

impl Seen {
    /// How many replicas are up with their latest version, or have finished.
    pub fn replicas_done(&self) -> usize {
        let versions: BTreeMap<&ServiceId, Version> =
            self.services.iter().map(|view| (&view.id, view.spec_version)).collect();
        let latest = self.tasks.iter().filter(|task| versions.get(&task.service) == Some(&task.spec_version));
        latest.filter(|task| task.is_up() || task.status.state == TaskState::Complete).count()
    }

    /// A replica of the service's update that is within its start allowance.
    pub fn starting_task(&self, view: &ServiceView) -> Option<&Task> {
        let mut tasks = self.tasks.iter().filter(|task| view.assessment.is_starting && task.service == view.id);
        tasks.find(|task| {
            task.spec_version == view.spec_version && task.status.state == TaskState::Running && !task.is_up()
        })
    }

    /// Whether a job, or a service that others wait on to complete, is still running, so that its result is not known
    /// yet.
    pub fn is_still_running(&self, view: &ServiceView) -> bool {
        let awaits_it = |other: &ServiceView| {
            let dependency = other.spec.depends_on.get(&view.id.name).filter(|_| other.id.stack == view.id.stack);
            dependency.is_some_and(|dependency| dependency.condition == Condition::Completed)
        };
        view.up > 0 && (view.spec.is_job() || self.services.iter().any(awaits_it))
    }
}

#[derive(Debug)]
pub enum Verdict {
    Reached,
    /// The goal cannot be reached without intervention.
    Stuck,
    /// An update failed and was rolled back automatically.
    RolledBack,
    /// A user undid the update.
    Undone,
    /// The update is on hold, because a user paused it or it has failed.
    Paused,
    NotYet,
}

impl Goal {
    /// The goal of a plan that was applied as `version`.
    pub fn of_plan(version: Version, plan: &StackPlan) -> Self {
        let (gone, services): (Vec<_>, Vec<_>) =
            plan.services.iter().partition(|service| service.action == ServiceAction::Remove);
        let ids = |plans: Vec<&ServicePlan>| plans.into_iter().map(|plan| plan.service.clone()).collect();
        Self { version, services: ids(services), gone: ids(gone) }
    }

    pub fn judge(&self, version: Version, seen: &Seen) -> Verdict {
        if version < self.version {
            return Verdict::NotYet;
        }
        let present = |id: &ServiceId| seen.services.iter().find(|view| view.id == *id);
        // The result of a job's earlier run is irrelevant to this change.
        let ran_before = |view: &ServiceView| view.runs.is_some() && view.spec_version < self.version;
        let is_on_hold = |view: &ServiceView| {
            let is_done = view.converged && !seen.is_still_running(view);
            !view.removing && (is_done || ran_before(view) || is_on_hold(view, &seen.tasks))
        };
        let reached = self.services.iter().all(|id| present(id).is_some_and(is_on_hold))
            && self.gone.iter().all(|id| present(id).is_none());
        if reached && self.rolled_back(seen).next().is_some() {
            Verdict::RolledBack
        } else if reached && self.undone(seen).next().is_some() {
            Verdict::Undone
        } else if reached && seen.services.iter().any(is_paused) {
            Verdict::Paused
        } else if reached {
            Verdict::Reached
        } else if seen.services.iter().any(|view| {
            self.services.contains(&view.id)
                && !ran_before(view)
                && view.has_failed_permanently()
                && !view.assessment.awaits_retry
        }) {
            // An earlier failure does not matter in a service that is being removed.
            Verdict::Stuck
        } else if seen
            .tasks
            .iter()
            .filter(|task| self.services.contains(&task.service) && !present(&task.service).is_some_and(ran_before))
            .any(|task| is_blocked(&seen.services, task))
        {
            Verdict::Stuck
        } else {
            Verdict::NotYet
        }
    }

    /// The services that were rolled back since the change.
    pub fn rolled_back<'s>(&'s self, seen: &'s Seen) -> impl Iterator<Item = (&'s ServiceView, &'s RolledBack)> {
        let back = |view: &'s ServiceView| Some((view, view.rolled_back.as_ref()?));
        let ours = |(view, back): &(&ServiceView, &RolledBack)| {
            self.services.contains(&view.id) && back.version > self.version
        };
        seen.services.iter().filter_map(back).filter(ours)
    }

    /// The services whose update was undone after the change. The change itself may be an undo, which does not count.
    pub fn undone<'s>(&'s self, seen: &'s Seen) -> impl Iterator<Item = (&'s ServiceView, &'s Undone)> {
        let back = |view: &'s ServiceView| Some((view, view.undone.as_ref()?));
        let ours =
            |(view, back): &(&ServiceView, &Undone)| self.services.contains(&view.id) && back.version > self.version;
        seen.services.iter().filter_map(back).filter(ours)
    }

    pub fn concerns(&self, id: &ServiceId) -> bool {
        self.services.contains(id) || self.gone.contains(id)
    }
}

/// The tasks that keep their services from converging: first those that exited, then those that are waiting with a
/// known cause.
pub fn in_the_way(seen: &Seen) -> Vec<&Task> {
    let unfinished: BTreeSet<_> = seen.services.iter().filter(|view| !view.converged).map(|view| &view.id).collect();
    let mut tasks: Vec<_> =
        seen.tasks.iter().filter(|task| !task.is_up() && unfinished.contains(&task.service)).collect();
    tasks.sort_by_key(|task| (!task.status.state.is_terminal(), task.status.cause.is_none()));
    tasks
}

/// Whether the task waits for a dependency that will never be met.
///
/// A task's cause may predate the watched change, so it counts only if the current specs still have that dependency.
pub fn is_blocked(services: &[ServiceView], task: &Task) -> bool {
    let Some(Cause::Dependencies { unmet }) = task.status.cause.as_ref().filter(|_| task.node.is_none()) else {
        return false;
    };
    let Some(own) = services.iter().find(|view| view.id == task.service) else { return false };
    let still = |unmet: &&Unmet| {
        let dependency = own.spec.depends_on.get(&unmet.service);
        let other = services.iter().find(|view| view.id.stack == own.id.stack && view.id.name == unmet.service);
        dependency.is_some_and(|dependency| dependency.required && dependency.condition == unmet.condition)
            && other.is_none_or(|other| !other.removing && other.wanted > 0 && other.updated == other.wanted)
    };
    unmet.iter().filter(|unmet| unmet.never.is_some()).any(|unmet| still(&unmet))
}

/// Whether all replicas started so far are up, and the update will not continue automatically.
fn is_on_hold(view: &ServiceView, tasks: &[Task]) -> bool {
    let begun = match &view.hold {
        None => return false,
        Some(_) if view.assessment.awaits_retry => return false,
        Some(RolloutHold::Paused(_) | RolloutHold::Failed) => true,
        Some(RolloutHold::Canary { replicas }) => view.updated >= view.wanted.min(*replicas),
    };
    let own: Vec<&Task> = tasks.iter().filter(|task| task.service == view.id).collect();
    let settled = own.len() == view.wanted as usize;
    begun && settled && own.iter().all(|task| task.is_up() && task.desired == Desired::Run)
}

/// Whether a user has paused the update, or the controller has because it failed.
pub fn is_paused(view: &ServiceView) -> bool {
    !view.converged && matches!(view.hold, Some(RolloutHold::Paused(_) | RolloutHold::Failed))
}
