//! Decides a service's rollout state after an apply: its rollback target, whether the update is on trial, and whether
//! it stops after its canaries. The inputs are the old and the new spec, the previous rollout state and the service's
//! tasks.
//!
//! Also pauses, holds, resumes and retries updates. [`Rollout`] explains the fields.

use std::{collections::BTreeSet, sync::Arc};

use roster_model::{
    cause::Cause,
    event::Action,
    id::{ServiceId, ServiceName},
    report::{Paused, RolloutHold},
    spec::{FailureAction, ServiceSpec, StackSpec},
    task::Task,
    time::Timestamp,
};

use super::Edit;
use crate::{
    protocol::{CONVERGENCE, FALLBACK, FEATURES},
    state::{
        ClusterState, Earlier, Rollout, Service,
        command::{CommandError, DataInventory, RolloutAction},
        rollout::{AppliedSpec, Retries},
    },
};

/// A service that receives a spec from an apply.
struct SpecChange<'a> {
    state: &'a ClusterState,
    now: Timestamp,
    before: &'a Service,
    spec: &'a ServiceSpec,
    findings: &'a DataInventory,
}

impl SpecChange<'_> {
    fn next_rollout(&self) -> Rollout {
        let target = self.rollback_target();
        let begins_at_zero = self.begins_at_zero(target.as_ref());
        self.before.rollout.after_apply(AppliedSpec {
            keeps_task_spec: self.keeps_task_spec(),
            begins_at_zero,
            is_on_trial: target.as_ref().is_some_and(|target| self.is_on_trial(target, begins_at_zero)),
            has_replicas_beyond_canaries: self.has_replicas_beyond_canaries(),
            replaces_server: self.replaces_server(),
            retries: self.retries(),
            target,
        })
    }

    /// Whether only settings outside the task spec change, so that no new update begins.
    fn keeps_task_spec(&self) -> bool {
        self.before.spec.task == self.spec.task
    }

    /// The spec that a rollback restores. `None` if there is none with another task spec than the new one.
    fn rollback_target(&self) -> Option<Earlier> {
        let before = self.before;
        let target = match &before.rollout.earlier {
            Some(earlier) if self.keeps_task_spec() => self.with_new_settings(earlier),
            // An unfinished update has proved nothing, so the target from before it stays.
            Some(earlier) if self.is_previous_update_unproven() => Earlier { until: self.now, ..earlier.clone() },
            _ if self.keeps_task_spec() => return None,
            _ => Earlier { spec: Arc::new(before.spec.clone()), version: before.spec_version, until: self.now },
        };
        (target.spec.task != self.spec.task).then_some(target)
    }

    /// The rollback target with the new settings outside the task spec, which a rollback must not revert.
    fn with_new_settings(&self, target: &Earlier) -> Earlier {
        let mut spec = ServiceSpec { task: target.spec.task.clone(), ..self.spec.clone() };
        if target.spec.local_pin().is_some() {
            spec.set_local_image(spec.task.image.clone());
        }
        Earlier { spec: Arc::new(spec), ..target.clone() }
    }

    /// Whether the spec that is being replaced has yet to show that it works.
    fn is_previous_update_unproven(&self) -> bool {
        let rollout = &self.before.rollout;
        let was_never_up = self.findings.never_up.contains(&self.before.id.name) || rollout.is_untried();
        let is_undecided = rollout.is_on_trial() && !self.has_previous_update_passed();
        was_never_up || is_undecided || self.state.has_outdated_tasks(self.before)
    }

    /// Whether `rctl apply` has reported the previous update as successful, which may be before its trial ends.
    fn has_previous_update_passed(&self) -> bool {
        let id = &self.before.id;
        let mut tasks = self.state.slots_of(id).filter_map(|slot| self.state.current_task(id, slot)).peekable();
        self.state.tracks_data() && tasks.peek().is_some() && tasks.all(|task| self.has_task_passed(task))
    }

    /// Whether the task is updated and up, and has passed its healthcheck or has run for the monitored time.
    fn has_task_passed(&self, task: &Task) -> bool {
        let monitor = self.before.spec.update.monitor;
        let has_lasted = task.status.started.is_some_and(|started| self.now.since(started) >= monitor);
        let is_updated = task.spec_version == self.before.spec_version;
        is_updated && self.state.is_up(task) && (task.status.is_confirmed() || has_lasted)
    }

    /// Whether a task of the rollback target is up, which shows that the target works.
    fn has_task_up(&self, target: &Earlier) -> bool {
        self.state.tasks_of(&self.before.id).any(|task| task.spec_version == target.version && self.state.is_up(task))
    }

    /// Whether an update begins from a version that has worked, but has no replicas on which to prove itself.
    fn begins_at_zero(&self, target: Option<&Earlier>) -> bool {
        if !self.findings.supports_health_repairs || self.keeps_task_spec() {
            return false;
        }
        let was_scaled_to_zero = self.before.rollout.has_worked() && self.before.replicas() == Some(0);
        let scales_to_zero = self.before.replicas_with_spec(self.spec) == Some(0);
        let works_now = target.is_some_and(|target| self.has_task_up(target)) && !self.is_previous_update_unproven();
        was_scaled_to_zero || scales_to_zero && works_now
    }

    /// Whether a failure rolls the update back. A new trial needs a target that is known to work.
    fn is_on_trial(&self, target: &Earlier, begins_at_zero: bool) -> bool {
        if self.spec.update.failure_action != FailureAction::Rollback {
            return false;
        }
        let replaces_tasks = !self.keeps_task_spec() || self.state.has_outdated_tasks(self.before);
        self.before.rollout.is_on_trial() || begins_at_zero || replaces_tasks && self.has_task_up(target)
    }

    /// Whether a canary hold would hold anything back. It would not if the canaries are all the replicas, or if the
    /// service has no tasks.
    fn has_replicas_beyond_canaries(&self) -> bool {
        let slots = u32::try_from(self.state.slots_of(&self.before.id).count()).unwrap_or(u32::MAX);
        let replicas = self.before.replicas_with_spec(self.spec).unwrap_or(slots);
        slots > 0 && (1..replicas).contains(&self.spec.canary)
    }

    /// Whether an early exit with code 0 must count as a failure. See [`Rollout::replaces_server`].
    fn replaces_server(&self) -> bool {
        let restarts_after_success = self.spec.restart.condition.restarts(true);
        if restarts_after_success || !self.spec.expects_clients() {
            return false;
        }
        let id = &self.before.id;
        let begins_update = self.findings.supports_convergence && !self.keeps_task_spec();
        let is_serving = self.state.serves_port_of(id, self.spec) && !self.state.has_completed(id);
        let continues_update = self.keeps_task_spec() || self.is_previous_update_unproven();
        begins_update && is_serving || continues_update && self.before.rollout.replaces_server()
    }

    /// A new task spec starts without retries. Applying a failed one again counts as a user's retry.
    fn retries(&self) -> Retries {
        let retries = &self.before.rollout.retries;
        if !self.keeps_task_spec() {
            Retries::default()
        } else if self.findings.supports_convergence && self.before.is_held_as_failed() {
            retries.after_user_retry()
        } else {
            retries.clone()
        }
    }
}

impl Edit<'_> {
    /// The rollout state of a service that receives this spec.
    pub(super) fn next_rollout(&self, before: &Service, spec: &ServiceSpec, findings: &DataInventory) -> Rollout {
        // Controllers of earlier releases would drop the rollout state, and the replicas of the state would diverge.
        if before.removing || !self.state.controllers_support(FEATURES) {
            return Rollout::default();
        }
        SpecChange { state: self.state, now: self.at, before, spec, findings }.next_rollout()
    }

    /// Stores the service with its rollout state after the transition.
    pub(super) fn edit_rollout(&mut self, id: &ServiceId, transition: impl FnOnce(&mut Rollout)) {
        let Some(service) = self.state.services.get(id) else { return };
        let mut next = Service::clone(service);
        transition(&mut next.rollout);
        self.put_service(next);
    }

    pub(super) fn change_rollout(
        &mut self,
        services: &BTreeSet<ServiceId>,
        action: RolloutAction,
        by: &str,
    ) -> Result<(), CommandError> {
        for id in services {
            let service = self.state.services.get(id).ok_or_else(|| CommandError::NoSuchService(id.clone()))?;
            if service.removing {
                return Err(CommandError::BeingRemoved(id.clone()));
            }
            self.refuse_one_off_or_container(id)?;
        }
        match action {
            RolloutAction::Pause => {
                let is_job = |id: &&ServiceId| self.state.services[*id].spec.schedule.is_some();
                let (jobs, others): (Vec<&ServiceId>, Vec<_>) = services.iter().partition(is_job);
                // When a whole stack is paused, its scheduled jobs are skipped.
                if let (Some(job), true) = (jobs.first(), others.is_empty()) {
                    return Err(CommandError::OnSchedule(ServiceId::clone(job)));
                }
                others.into_iter().for_each(|id| self.pause_rollout(id, by));
            }
            RolloutAction::Resume => services.iter().for_each(|id| self.resume_rollout(id, by)),
            RolloutAction::Undo => self.undo_update(services, by)?,
        }
        Ok(())
    }

    /// Pauses the rollout. If it is already paused, the first user stays on record as the one to ask.
    fn pause_rollout(&mut self, id: &ServiceId, by: &str) {
        if self.state.services.get(id).is_none_or(|service| service.rollout.paused.is_some()) {
            return;
        }
        let paused = Paused { by: by.to_owned(), at: self.at };
        self.edit_rollout(id, |rollout| rollout.paused = Some(paused));
        self.emit_service(Action::Pause, id, || format!("{by} paused the rollout of {id}"));
    }

    /// Puts a failed update on hold.
    pub(super) fn hold_update(
        &mut self,
        id: &ServiceId,
        failure: Option<&Cause>,
        awaited_peers: &BTreeSet<ServiceName>,
    ) {
        let Some(service) = self.state.services.get(id).filter(|service| !service.is_held_as_failed()) else { return };
        let canaries = service.spec.canary;
        let retries_on_apply = self.state.controllers_support(FALLBACK);
        self.edit_rollout(id, |rollout| {
            rollout.hold_as_failed(canaries, failure.cloned(), awaited_peers.clone(), retries_on_apply);
        });
        match failure {
            Some(cause) => {
                let message = format!("{id} runs its earlier version again, because its update has failed");
                self.emit_service_with_cause(Action::GiveUp, id, message, cause);
            }
            None => self.emit_service(Action::GiveUp, id, || {
                format!("the failed update of {id} is on hold, and is no longer retried")
            }),
        }
    }

    /// Marks the updates that the command has begun as rollbacks.
    pub(super) fn mark_as_rollback(&mut self, stack: &StackSpec) {
        for name in stack.services.keys() {
            let id = ServiceId::new(stack.name.clone(), name.clone());
            if let Some(service) = self.state.services.get(&id)
                && service.version == self.version
            {
                self.edit_rollout(&id, Rollout::mark_as_rollback);
            }
        }
    }

    /// Marks the stack's unfinished updates as forced.
    pub(super) fn mark_as_forced(&mut self, stack: &StackSpec) {
        for name in stack.services.keys() {
            let id = ServiceId::new(stack.name.clone(), name.clone());
            let Some(service) = self.state.services.get(&id) else { continue };
            if !service.rollout.is_forced() && self.has_unfinished_update(service) {
                self.edit_rollout(&id, Rollout::mark_as_forced);
            }
        }
    }

    /// Whether the update has yet to reach a replica, or to bring one up.
    fn has_unfinished_update(&self, service: &Service) -> bool {
        let id = &service.id;
        let mut newest_tasks = self.state.slots_of(id).filter_map(|slot| self.state.newest_task(id, slot));
        newest_tasks.any(|task| task.spec_version != service.spec_version || service.can_task_fail_update(task))
    }

    fn resume_rollout(&mut self, id: &ServiceId, by: &str) {
        let Some(service) = self.state.services.get(id).filter(|service| service.rollout.is_held()) else { return };
        let mut rollout = resumed_rollout(service);
        if service.hold() == Some(RolloutHold::Failed) && self.state.controllers_support(CONVERGENCE) {
            rollout.retries = rollout.retries.after_user_retry();
        }
        self.put_service(Service { rollout, ..Service::clone(service) });
        self.emit_service(Action::Resume, id, || format!("{by} resumed the rollout of {id}"));
    }

    /// Ends the hold of a failed update, because `finished_peers`, which may have caused the failure, are updated now.
    pub(super) fn retry_update(&mut self, id: &ServiceId, finished_peers: &BTreeSet<ServiceName>) {
        let Some(service) = self.state.services.get(id) else { return };
        let mut rollout = resumed_rollout(service);
        rollout.retries.awaited_peers.clear();
        rollout.retries.finished_peers.extend(finished_peers.iter().cloned());
        self.put_service(Service { rollout, ..Service::clone(service) });
        let peers: Vec<&str> = finished_peers.iter().map(ServiceName::as_str).collect();
        self.emit_service(Action::Resume, id, || {
            format!("the update of {id} is retried after that of {}", peers.join(", "))
        });
    }
}

/// The service's rollout after its pause or hold has ended.
fn resumed_rollout(service: &Service) -> Rollout {
    let has_replicas_beyond_canaries = service.replicas().is_none_or(|count| count > service.spec.canary);
    let mut rollout = service.rollout.clone();
    rollout.resume(has_replicas_beyond_canaries);
    rollout
}
