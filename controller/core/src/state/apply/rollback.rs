//! Restores a service's rollback target: automatically when an update on trial fails, or on a user's request. Also ends
//! the trial of an update that has worked.
//!
//! A rollback is refused if the target's ports, addresses, routes or files are no longer available.

use std::{collections::BTreeSet, sync::Arc};

use roster_model::{
    cause::Cause,
    collect::CollectBTree,
    event::Action,
    id::{ServiceId, TaskId, VolumeName},
    report::{RolledBack, Undone},
    spec::{ServiceSpec, TaskSpec},
};

use super::Edit;
use crate::state::{ClusterState, Earlier, Rollout, Service, command::CommandError};

impl ClusterState {
    /// A volume that the service's last update has passed to another service, with that service. Both would write to it
    /// after a rollback of only the `rolled_back` services.
    pub fn second_writer_after_rollback(
        &self,
        id: &ServiceId,
        rolled_back: &BTreeSet<ServiceId>,
    ) -> Option<(&VolumeName, &ServiceId)> {
        let service = self.services.get(id)?;
        let target = service.rollout.earlier.as_ref()?;
        for volume in target.spec.task.writable_volumes().filter(|volume| !writes_to(&service.spec, volume)) {
            let mut others = self.services.values().filter(|other| !other.removing && !rolled_back.contains(&other.id));
            if let Some(writer) = others.find(|other| has_taken_over(other, volume, service)) {
                return Some((volume, &writer.id));
            }
        }
        None
    }

    /// Those of the services that were updated last, and so are affected by an undo, each with its rollback target.
    pub fn last_updated<'a>(
        &'a self,
        services: &'a BTreeSet<ServiceId>,
    ) -> impl Iterator<Item = (&'a ServiceId, &'a Earlier)> {
        let updated = services.iter().filter_map(|id| Some((id, self.services.get(id)?.rollout.earlier.as_ref()?)));
        let last = updated.clone().map(|(_, earlier)| earlier.until).max();
        updated.filter(move |(_, earlier)| Some(earlier.until) == last)
    }
}

impl Edit<'_> {
    /// Rolls back an update on trial, in which `task` has failed. If that is refused, the trial ends without a
    /// rollback.
    pub(super) fn roll_back(&mut self, id: &ServiceId, task: &TaskId, cause: &Cause) {
        let Some(service) = self.state.services.get(id).cloned() else { return };
        let Some(earlier) = service.rollout.earlier.as_ref().filter(|_| service.rollout.is_on_trial()) else { return };
        let name = self.state.tasks.get(task).map_or_else(String::new, |task| task.name());
        let rolled_back = RolledBack {
            version: self.version,
            at: self.at,
            task: task.clone(),
            name: name.clone(),
            cause: cause.clone(),
        };
        let rollout = Rollout::after_rollback(rolled_back);
        let state_before = self.state.clone();
        let result = self.restore_earlier_spec(&service, earlier, rollout);
        let message = match result.and_then(|()| self.refuse_route_conflicts(&BTreeSet::from([id.clone()]))) {
            Ok(()) => {
                self.return_moved_routes(&service);
                format!("{id} is rolled back, for {name} failed")
            }
            // The rollback is refused, for example because a former address was reassigned. The service stays as it is.
            Err(refusal) => {
                *self.state = state_before;
                self.edit_rollout(id, Rollout::settle);
                format!("{id} cannot be rolled back: {refusal}")
            }
        };
        self.emit_service_with_cause(Action::Rollback, id, message, cause);
        self.drop_unused_specs(id);
    }

    /// Keeps the rollback target's secrets and networks until the update is settled.
    pub(super) fn keep_earlier(&mut self, id: &ServiceId) {
        self.edit_rollout(id, Rollout::keep_earlier);
    }

    /// Records that the update is complete, and removes what only its rollback would have needed.
    pub(super) fn settle_update(&mut self, id: &ServiceId) {
        if let Some(service) = self.state.services.get(id).filter(|service| service.rollout.is_provisional()).cloned() {
            self.edit_rollout(id, Rollout::settle);
            self.drop_unused_files();
            if service.rollout.keeps_earlier() {
                self.drop_unused_networks();
            }
        }
    }

    /// Records that the latest version has worked, before the tasks that show this are scaled away.
    pub(super) fn mark_working(&mut self, id: &ServiceId) {
        self.settle_update(id);
        self.edit_rollout(id, Rollout::mark_as_working);
    }

    /// Undoes the last update. Of several services, only those that the most recent update changed: the others were
    /// updated for unrelated reasons.
    pub(super) fn undo_update(&mut self, services: &BTreeSet<ServiceId>, by: &str) -> Result<(), CommandError> {
        let last_updated: Vec<ServiceId> = self.state.last_updated(services).map(|(id, _)| id.clone()).collect();
        if let (true, Some(first)) = (last_updated.is_empty(), services.first()) {
            return Err(CommandError::NothingToUndo(first.clone()));
        }
        let touched = last_updated.iter().cloned().collect_set();
        for id in last_updated {
            let Some(service) = self.state.services.get(&id).cloned() else { continue };
            let Some(earlier) = &service.rollout.earlier else { continue };
            let undone = Undone { version: self.version, at: self.at, by: by.to_owned() };
            let rollout = Rollout::after_undo(undone);
            let result =
                self.restore_earlier_spec(&service, earlier, rollout).and_then(|()| self.refuse_cycles(&id.stack));
            result.map_err(|refusal| CommandError::CannotUndo { service: id.clone(), why: refusal.to_string() })?;
            self.emit_service(Action::Rollback, &id, || {
                format!("{id} goes back to its earlier spec: {by} took its update back")
            });
            self.drop_unused_specs(&id);
        }
        self.refuse_route_conflicts(&touched)?;
        self.refuse_beyond_limits()
    }

    /// Restores the earlier spec. Tasks that still run it are kept.
    fn restore_earlier_spec(
        &mut self,
        service: &Service,
        earlier: &Earlier,
        rollout: Rollout,
    ) -> Result<(), CommandError> {
        let id = &service.id;
        self.refuse_missing_certificates(id, &earlier.spec)?;
        let task = self.with_available_file_revisions(id, &earlier.spec.task)?;
        let mut next = Service::clone(service);
        next.spec_version = earlier.version;
        // With other file revisions, the task spec is a new one, and the remaining tasks are outdated.
        if task != earlier.spec.task || !next.specs.contains_key(&earlier.version) {
            next.spec_version = self.version;
            next.specs.insert(self.version, Arc::new(task.clone()));
        }
        next.put_spec(ServiceSpec { task, ..ServiceSpec::clone(&earlier.spec) });
        self.state.record_earlier_routes(service, &mut next);
        next.previous_holders.clear();
        (next.version, next.updated_at, next.rollout) = (self.version, self.at, rollout);
        next.ports = next.published.get(&earlier.version).cloned().unwrap_or_default();
        self.put_service(next);
        let touched = BTreeSet::from([id.clone()]);
        self.allocate_ports(&touched)?;
        self.allocate_service_addresses(&touched)?;
        self.mark_rolled_back(&id.stack, earlier.until);
        Ok(())
    }

    /// The task spec, with the current content for secrets whose earlier content was deleted because no replica used
    /// it.
    fn with_available_file_revisions(&self, service: &ServiceId, task: &TaskSpec) -> Result<TaskSpec, CommandError> {
        let mut task = task.clone();
        for mount in &mut task.files {
            let missing = || CommandError::UnknownFile { service: service.clone(), file: mount.file.clone() };
            let file = self.state.files.get(&mount.file).ok_or_else(missing)?;
            if !file.contents.contains_key(&mount.revision) {
                mount.revision.clone_from(&file.revision);
            }
        }
        Ok(task)
    }
}

fn writes_to(spec: &ServiceSpec, volume: &VolumeName) -> bool {
    spec.task.writable_volumes().any(|written| written == volume)
}

/// Whether `service` began to write to the volume with or after the last update of `former_writer`.
fn has_taken_over(service: &Service, volume: &VolumeName, former_writer: &Service) -> bool {
    let wrote_before = service.rollout.earlier.as_ref().is_some_and(|earlier| writes_to(&earlier.spec, volume));
    service.spec_version >= former_writer.spec_version && !wrote_before && writes_to(&service.spec, volume)
}
