//! Decides whether the cluster has carried out a change, such as an apply, and when a client stops waiting for that.
//! Pure: the caller supplies what the controller reports, and the time.
//!
//! | term | meaning |
//! |---|---|
//! | *version* | a position in the controller's log. A state includes each change up to its own version |
//! | *up* | a replica runs, and neither its health nor its readiness keeps it out of load balancing |
//! | *converged* | each replica of a service has the latest spec, and is up or has completed |
//! | *on hold* | an update replaces no further replica: it is paused, has failed, or has updated its canaries |
//! | *settled* | a service needs no more waiting: it has converged, or is on hold with all its replicas up |
//!
//! The client builds a [`Goal`] from its change, and passes each state that it receives to [`Goal::judge`]. For
//! example, an apply with version 40 updates `web`, which has a single replica, and removes `worker`:
//!
//! | observed state | result |
//! |---|---|
//! | its version is 39 | `NotYet` |
//! | `web` is still starting, or `worker` still exists | `NotYet` |
//! | `worker` is gone, and `web` has converged with the new spec | `Reached` |
//! | `worker` is gone, and `web` has converged after an automatic rollback in version 45 | `RolledBack` |
//! | the new replica of `web` has failed, and will be neither restarted nor retried | `Stuck` |
//!
//! Three other types decide the rest of the wait:
//! - [`Deadline`]: when the client gives up while the result is `NotYet`.
//! - [`Settling`]: how long it keeps watching after `Reached`, in case a new replica crashes.
//! - [`Replacements`]: what happens if another command changes the same services meanwhile.

mod deadline;
mod replacements;
mod settling;
mod stall;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use roster_model::{
    cause::{Cause, Unmet},
    id::{ServiceId, Version},
    report::{RolledBack, RolloutHold, ServiceAction, ServiceView, StackPlan, Undone},
    spec::Condition,
    task::{Desired, Task, TaskState},
};

pub use self::{
    deadline::{DEFAULT_TIMEOUT, Deadline},
    replacements::Replacements,
    settling::{Settling, awaits_confirmation},
};

/// The state to wait for.
#[derive(Clone, Debug)]
pub struct Goal {
    /// The version of the change. Older views are ignored.
    pub version: Version,
    /// The services that must settle.
    pub services: BTreeSet<ServiceId>,
    /// The services that must no longer exist.
    pub gone: BTreeSet<ServiceId>,
    /// The services that an apply has created or updated. The apply fails if another command replaces their specs
    /// before they have come up. `None` for a command such as `rctl scale`, which accepts any later spec.
    pub applied: Option<BTreeSet<ServiceId>>,
}

/// The services and tasks that the controller last reported.
#[derive(Clone, Debug, Default)]
pub struct ObservedState {
    pub services: Vec<ServiceView>,
    pub tasks: Vec<Task>,
}

impl ObservedState {
    /// Whether a container has been told to stop and is within its stop grace period, on a node that responds.
    pub fn has_stopping_task(&self) -> bool {
        self.tasks.iter().any(|task| matches!(task.status.cause, Some(Cause::Stopping { .. })) && !task.is_unknown())
    }

    pub fn service(&self, id: &ServiceId) -> Option<&ServiceView> {
        self.services.iter().find(|view| view.id == *id)
    }

    /// How many replicas are up with their latest version, or have finished.
    pub fn replicas_done(&self) -> usize {
        let versions: BTreeMap<&ServiceId, Version> =
            self.services.iter().map(|view| (&view.id, view.spec_version)).collect();
        let latest = self.tasks.iter().filter(|task| versions.get(&task.service) == Some(&task.spec_version));
        latest.filter(|task| task.is_up() || task.status.state == TaskState::Complete).count()
    }

    /// A replica that is up with the service's latest version.
    pub fn new_replica(&self, view: &ServiceView) -> Option<&Task> {
        self.tasks.iter().find(|task| task.service == view.id && task.spec_version == view.spec_version && task.is_up())
    }

    /// A replica of the service's update that runs, and has not yet used up the time that it is allowed for coming up.
    pub fn starting_task(&self, view: &ServiceView) -> Option<&Task> {
        let mut tasks = self.tasks.iter().filter(|task| view.assessment.is_starting && task.service == view.id);
        tasks.find(|task| {
            task.spec_version == view.spec_version && task.status.state == TaskState::Running && !task.is_up()
        })
    }

    /// Whether the service should run to completion, and has not exited yet.
    ///
    /// Examples are a job, and a migration on which another service depends with `service_completed_successfully`. Such
    /// a service has converged as soon as it is up, but only its exit shows whether it has succeeded.
    pub fn is_still_running(&self, view: &ServiceView) -> bool {
        let awaits_it = |other: &ServiceView| {
            let dependency = other.spec.depends_on.get(&view.id.name).filter(|_| other.id.stack == view.id.stack);
            dependency.is_some_and(|dependency| dependency.condition == Condition::Completed)
        };
        view.up > 0 && (view.spec.is_job() || self.services.iter().any(awaits_it))
    }
}

/// How far the cluster has come towards a [`Goal`].
#[derive(Debug)]
pub enum Convergence {
    /// All services have settled, and the removed ones are gone. Includes an update that waits after its canaries.
    Reached,
    /// The goal cannot be reached without intervention.
    Stuck,
    /// An update failed and was rolled back automatically.
    RolledBack,
    /// A user undid the update.
    Undone,
    /// The update is on hold, because a user paused it or it has failed.
    Paused,
    /// Another command has changed, stopped or removed these services before the apply's version of them came up.
    Replaced(Vec<ServiceId>),
    NotYet,
}

impl Goal {
    /// The goal that these services converge, with whichever spec they have by then.
    pub fn of_services(version: Version, services: BTreeSet<ServiceId>) -> Self {
        Self { version, services, gone: BTreeSet::new(), applied: None }
    }

    pub fn of_removal(version: Version, gone: BTreeSet<ServiceId>) -> Self {
        Self { version, services: BTreeSet::new(), gone, applied: None }
    }

    /// The goal of a plan that was applied as `version`.
    pub fn of_plan(version: Version, plan: &StackPlan) -> Self {
        let ids = |has_action: fn(ServiceAction) -> bool| {
            let services = plan.services.iter().filter(|service| has_action(service.action));
            services.map(|service| service.service.clone()).collect()
        };
        Self {
            version,
            services: ids(|action| action != ServiceAction::Remove),
            gone: ids(|action| action == ServiceAction::Remove),
            applied: Some(ids(|action| matches!(action, ServiceAction::Create | ServiceAction::Update))),
        }
    }

    /// Decides whether the wait is over. `version` is that of the observed state.
    pub fn judge(&self, version: Version, observed: &ObservedState) -> Convergence {
        if version < self.version {
            return Convergence::NotYet;
        }
        if !self.has_settled(observed) {
            return if self.is_stuck(observed) { Convergence::Stuck } else { Convergence::NotYet };
        }
        if self.rolled_back(observed).next().is_some() {
            Convergence::RolledBack
        } else if self.undone(observed).next().is_some() {
            Convergence::Undone
        } else if observed.services.iter().any(is_paused) {
            Convergence::Paused
        } else {
            Convergence::Reached
        }
    }

    /// Whether the controller has nothing left to do for the change.
    fn has_settled(&self, observed: &ObservedState) -> bool {
        let is_settled = |id| observed.service(id).is_some_and(|view| self.has_service_settled(view, observed));
        self.services.iter().all(is_settled) && self.gone.iter().all(|id| observed.service(id).is_none())
    }

    fn has_service_settled(&self, view: &ServiceView, observed: &ObservedState) -> bool {
        let is_done = view.converged && !observed.is_still_running(view);
        !view.removing && (is_done || self.is_unchanged_schedule(view) || is_on_hold(view, &observed.tasks))
    }

    /// Whether the service is a scheduled job that the change has not modified. The client does not wait for such a
    /// job: an apply that changes only `web` must not fail because the last run of `backup` has.
    fn is_unchanged_schedule(&self, view: &ServiceView) -> bool {
        // The spec version alone is not enough, because it also rises if another command starts a run meanwhile.
        let is_not_applied = self.applied.as_ref().is_some_and(|applied| !applied.contains(&view.id));
        view.runs.is_some() && (view.spec_version < self.version || is_not_applied)
    }

    /// Whether one of `self.services` has failed and will not be retried, or waits for a dependency that will never be
    /// met.
    fn is_stuck(&self, observed: &ObservedState) -> bool {
        let is_awaited = |view: &&ServiceView| self.services.contains(&view.id) && !self.is_unchanged_schedule(view);
        let awaited: Vec<&ServiceView> = observed.services.iter().filter(is_awaited).collect();
        let ids: BTreeSet<&ServiceId> = awaited.iter().map(|view| &view.id).collect();
        awaited.iter().any(|view| view.has_failed_permanently() && !view.assessment.awaits_retry)
            || observed.tasks.iter().any(|task| ids.contains(&task.service) && is_blocked(&observed.services, task))
    }

    /// The services that were rolled back since the change.
    pub fn rolled_back<'s>(
        &'s self,
        observed: &'s ObservedState,
    ) -> impl Iterator<Item = (&'s ServiceView, &'s RolledBack)> {
        let rollbacks = observed.services.iter().filter_map(|view| Some((view, view.rolled_back.as_ref()?)));
        rollbacks.filter(|(view, rollback)| self.services.contains(&view.id) && rollback.version > self.version)
    }

    /// The services whose update was undone after the change. The change itself may be an undo, which does not count.
    pub fn undone<'s>(&'s self, observed: &'s ObservedState) -> impl Iterator<Item = (&'s ServiceView, &'s Undone)> {
        let undos = observed.services.iter().filter_map(|view| Some((view, view.undone.as_ref()?)));
        undos.filter(|(view, undo)| self.services.contains(&view.id) && undo.version > self.version)
    }

    pub fn concerns(&self, id: &ServiceId) -> bool {
        self.services.contains(id) || self.gone.contains(id)
    }
}

/// The tasks that are not up, of the services that have not converged. Those that best explain a failure come first:
/// terminated tasks before others, and within each of these groups, tasks with a cause.
pub fn blocking_tasks(observed: &ObservedState) -> Vec<&Task> {
    let unfinished: BTreeSet<_> =
        observed.services.iter().filter(|view| !view.converged).map(|view| &view.id).collect();
    let mut tasks: Vec<_> =
        observed.tasks.iter().filter(|task| !task.is_up() && unfinished.contains(&task.service)).collect();
    tasks.sort_by_key(|task| (!task.status.state.is_terminal(), task.status.cause.is_none()));
    tasks
}

/// Whether the task waits for a dependency that will never be met.
///
/// The task's cause may be older than the change. For example, `web` waits for a `db` without a healthcheck to become
/// healthy, and an apply removes that `depends_on`. The task keeps its cause until the controller has planned again, so
/// the cause counts only if the current specs still have that dependency.
pub fn is_blocked(services: &[ServiceView], task: &Task) -> bool {
    let Some(Cause::Dependencies { unmet }) = task.status.cause.as_ref().filter(|_| task.node.is_none()) else {
        return false;
    };
    let Some(dependent) = services.iter().find(|view| view.id == task.service) else { return false };
    unmet.iter().any(|unmet| unmet.never.is_some() && is_still_required(services, dependent, unmet))
}

/// Whether `dependent` still requires the unmet condition. False as well if the dependency is being updated or removed,
/// or has no replicas, because the cause may then describe its earlier state.
fn is_still_required(services: &[ServiceView], dependent: &ServiceView, unmet: &Unmet) -> bool {
    let requirement = dependent.spec.depends_on.get(&unmet.service);
    let dependency = services.iter().find(|view| view.id.stack == dependent.id.stack && view.id.name == unmet.service);
    requirement.is_some_and(|requirement| requirement.required && requirement.condition == unmet.condition)
        && dependency.is_none_or(|view| !view.removing && view.wanted > 0 && view.updated == view.wanted)
}

/// Whether the update will not continue without a user, and each replica is up, with the new spec or an earlier one.
fn is_on_hold(view: &ServiceView, tasks: &[Task]) -> bool {
    let has_reached_hold = match &view.hold {
        None => return false,
        Some(_) if view.assessment.awaits_retry => return false,
        Some(RolloutHold::Paused(_) | RolloutHold::Failed) => true,
        Some(RolloutHold::Canary { replicas }) => view.updated >= view.wanted.min(*replicas),
    };
    let replicas: Vec<&Task> = tasks.iter().filter(|task| task.service == view.id).collect();
    let has_every_replica = replicas.len() == view.wanted as usize;
    has_reached_hold && has_every_replica && replicas.iter().all(|task| task.is_up() && task.desired == Desired::Run)
}

/// Whether a user has paused the update, or the controller has because it failed.
pub fn is_paused(view: &ServiceView) -> bool {
    !view.converged && matches!(view.hold, Some(RolloutHold::Paused(_) | RolloutHold::Failed))
}
