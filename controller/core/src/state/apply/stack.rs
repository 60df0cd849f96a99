//! Applies and removes stacks, and scales services.
//!
//! Compares each service's new spec with the stored one, and decides whether the service is created, updated, removed
//! or left unchanged. A changed task spec gets a new spec version, which makes the planner replace the service's tasks.
//! The command is refused if its plan is stale, or if ports, addresses, routes or the cluster's limits do not allow it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use roster_model::{
    collect::CollectBTree,
    event::Action,
    id::{ServiceId, StackName, Version},
    spec::{Mode, ServiceSpec, StackSpec},
};

use super::Edit;
use crate::{
    protocol::PRE_START,
    state::{
        MAX_REPLICAS, MAX_SERVICES, MAX_TOTAL_REPLICAS, Record, Rollout, Service,
        command::{CommandError, ContainerChange, DataInventory},
        ports::PortAllocator,
    },
};

/// A service that an apply has created or changed.
struct ServiceChange {
    id: ServiceId,
    /// `None` for a new service.
    previous_spec_version: Option<Version>,
    /// The text of its event.
    message: String,
}

impl Edit<'_> {
    /// Applies `Command::PutStack`.
    pub(super) fn apply_stack(
        &mut self,
        stack: &StackSpec,
        prune: bool,
        base: Option<Version>,
        record: Option<&Record>,
        findings: &DataInventory,
    ) -> Result<(), CommandError> {
        if let Some(base) = base {
            self.refuse_stale_plan(&stack.name, base, findings)?;
        }
        self.put_stack(stack, prune, findings)?;
        if findings.is_rollback {
            self.mark_as_rollback(stack);
        }
        if findings.is_forced {
            self.mark_as_forced(stack);
        }
        if findings.supports_convergence {
            self.repair(stack, findings.supports_health_repairs);
        }
        self.retry_orders(stack);
        if let Some(record) = record {
            if record.again.is_some() {
                self.relabel_updates_as_rollbacks();
            }
            self.add_revision(stack, record, &findings.never_up);
            if let Some(project) = &findings.project {
                self.record_project(&stack.name, record, project);
            }
            if let Some(names) = &findings.variables {
                self.record_variables(&stack.name, names);
            }
        }
        self.note_findings(findings);
        Ok(())
    }

    fn refuse_stale_plan(
        &self,
        stack: &StackName,
        base: Version,
        findings: &DataInventory,
    ) -> Result<(), CommandError> {
        if findings.ignores_other_stacks && self.is_unchanged_since(stack, base) {
            return Ok(());
        }
        // `base` is a `plan_base`, which the controller's own plans raise too. Compare it with `intent_base`, so that
        // those do not make a user's plan stale.
        if base < self.state.intent_base || base > self.state.version {
            return Err(CommandError::Stale { base, now: self.state.plan_base });
        }
        Ok(())
    }

    fn relabel_updates_as_rollbacks(&mut self) {
        for event in self.events.iter_mut().filter(|event| event.action == Some(Action::Update)) {
            event.action = Some(Action::Rollback);
        }
    }

    /// Stores the stack's networks, volumes, files and services.
    fn put_stack(&mut self, stack: &StackSpec, prune: bool, findings: &DataInventory) -> Result<(), CommandError> {
        self.refuse_stack_of_containers(&stack.name)?;
        let route_holders = self.route_holders(&stack.name);
        if prune {
            self.prune(stack, findings);
        }
        if self.state.controllers_support(PRE_START) {
            self.remove_dropped_steps(stack);
        }
        self.put_networks(stack)?;
        self.declare_volumes(stack)?;
        self.put_files(stack)?;
        let changes = self.put_services(stack, findings)?;
        let touched: BTreeSet<ServiceId> = changes.iter().map(|change| change.id.clone()).collect_set();
        self.declare_volume_templates(stack);
        self.set_stack_snapshot_policy(stack);
        self.set_default_copy_exemptions(stack);
        self.note_kept_volumes(stack);
        self.refuse_route_conflicts(&touched)?;
        self.allocate_ports(&touched)?;
        self.record_previous_holders(&stack.name, &route_holders);
        self.allocate_service_addresses(&touched)?;
        self.refuse_beyond_limits()?;
        self.refuse_cycles(&stack.name)?;
        for change in &changes {
            let action = if change.previous_spec_version.is_some() { Action::Update } else { Action::Create };
            self.emit_service(action, &change.id, || change.message.clone());
            self.drop_unused_specs(&change.id);
        }
        self.drop_unused_files();
        let updated = changes.into_iter().filter(|change| self.outdates_tasks(change));
        self.restart_dependents(updated.map(|change| change.id).collect_set());
        Ok(())
    }

    /// Stores the services whose specs have changed, without allocating their ports and addresses.
    fn put_services(
        &mut self,
        stack: &StackSpec,
        findings: &DataInventory,
    ) -> Result<Vec<ServiceChange>, CommandError> {
        let mut changes = Vec::new();
        for (name, requested) in &stack.services {
            let id = ServiceId::new(stack.name.clone(), name.clone());
            self.refuse_one_off_or_container(&id)?;
            refuse_too_many_replicas(&id, &requested.mode, requested.task.singleton)?;
            let mut spec = self.with_current_file_revisions(&id, requested)?;
            self.adopt_omitted_restart_policy(&id, &mut spec, findings);
            let Some((mut service, message)) = self.next_service(&id, &spec, findings) else { continue };
            self.set_restart_origin(&mut service, &requested.restart, findings);
            let before = self.state.services.get(&id);
            let previous_spec_version = before.map(|before| before.spec_version);
            let changes_placement = before.is_some_and(|before| before.spec.placement != spec.placement);
            self.put_service(service);
            if changes_placement {
                self.clear_placement_causes(self.state.tasks_of(&id).cloned().collect());
            }
            changes.push(ServiceChange { id, previous_spec_version, message });
        }
        Ok(changes)
    }

    /// Whether the service had tasks, and has got another spec version.
    fn outdates_tasks(&self, change: &ServiceChange) -> bool {
        let spec_version = self.state.services.get(&change.id).map(|service| service.spec_version);
        let has_new_version = change.previous_spec_version.is_some_and(|previous| Some(previous) != spec_version);
        has_new_version && self.state.tasks_of(&change.id).next().is_some()
    }

    /// Removes the stack's services that the file does not have. The file's new services become their successors,
    /// because one of those may be the same service under another name.
    fn prune(&mut self, stack: &StackSpec, findings: &DataInventory) {
        let mut successors = BTreeSet::new();
        for name in stack.services.keys() {
            let id = ServiceId::new(stack.name.clone(), name.clone());
            if findings.supports_fallback && !self.state.services.contains_key(&id) {
                successors.insert(id);
            }
        }
        for id in self.services_of(&stack.name) {
            let is_in_file = stack.services.contains_key(&id.name) || stack.disabled_services.contains(&id.name);
            // One-offs are never in the Compose file, so they are not pruned.
            if is_in_file || self.refuse_one_off_or_container(&id).is_err() {
                continue;
            }
            let Some(service) = self.state.services.get(&id).cloned() else { continue };
            if !service.removing {
                self.begin_removal(&id);
                self.set_successors(&id, successors.clone());
            } else if !service.successors.is_empty() {
                self.set_successors(&id, &service.successors | &successors);
            }
        }
    }

    /// Removes the jobs of the steps that were deleted from `pre_start`. Unlike a service, they need no `--prune`.
    fn remove_dropped_steps(&mut self, stack: &StackSpec) {
        for id in self.services_of(&stack.name) {
            let is_dropped = |job: &Arc<Service>| !job.removing && stack.has_dropped_step(&id.name, &job.spec);
            if !stack.services.contains_key(&id.name) && self.state.services.get(&id).is_some_and(is_dropped) {
                self.begin_removal(&id);
            }
        }
    }

    fn set_successors(&mut self, id: &ServiceId, successors: BTreeSet<ServiceId>) {
        if let Some(service) = self.state.services.get(id).filter(|service| service.successors != successors) {
            self.put_service(Service { successors, ..Service::clone(service) });
        }
    }

    pub(super) fn remove_stack(&mut self, stack: &StackName) -> Result<(), CommandError> {
        self.refuse_stack_of_containers(stack)?;
        let services = self.services_of(stack);
        if services.is_empty() {
            return Err(CommandError::NoSuchStack(stack.clone()));
        }
        services.iter().for_each(|id| self.begin_removal(id));
        if self.changed {
            self.emit_stack(Action::Remove, Some(stack), || format!("{stack} is being removed"));
        }
        Ok(())
    }

    fn refuse_stack_of_containers(&self, stack: &StackName) -> Result<(), CommandError> {
        let has_containers = self.state.containers().next().is_some_and(|(service, _)| service.id.stack == *stack);
        if has_containers { Err(CommandError::ReservedStack(stack.clone())) } else { Ok(()) }
    }

    pub(super) fn remove_service(&mut self, id: &ServiceId) -> Result<(), CommandError> {
        let service = self.state.services.get(id).ok_or_else(|| CommandError::NoSuchService(id.clone()))?;
        if service.container.is_some() {
            return self.change_container(id, &ContainerChange::Remove { force: false, volumes: false });
        }
        self.begin_removal(id);
        Ok(())
    }

    pub(super) fn scale(&mut self, replicas: &BTreeMap<ServiceId, u32>) -> Result<(), CommandError> {
        for (id, desired) in replicas {
            let service = self.state.services.get(id).ok_or_else(|| CommandError::NoSuchService(id.clone()))?;
            if service.removing {
                return Err(CommandError::BeingRemoved(id.clone()));
            }
            self.refuse_one_off_or_container(id)?;
            if let Some(autoscale) = &service.spec.autoscale {
                let (min, max) = (autoscale.min, autoscale.max);
                return Err(CommandError::Autoscaled { service: id.clone(), min, max });
            }
            let Mode::Replicated { replicas: before } = service.spec.mode else {
                return Err(CommandError::GlobalService(id.clone()));
            };
            let mode = Mode::Replicated { replicas: *desired };
            refuse_too_many_replicas(id, &mode, service.spec.task.singleton)?;
            if before != *desired {
                let mut next = Service::clone(service);
                next.spec.mode = mode;
                // A rollback must not revert the replica count that the user set.
                if let Some(earlier) = next.rollout.earlier.as_mut().filter(|earlier| earlier.spec.mode != Mode::Global)
                {
                    Arc::make_mut(&mut earlier.spec).mode = mode;
                }
                next.version = self.version;
                next.updated_at = self.at;
                self.put_service(next);
                self.emit_service(Action::Scale, id, || format!("{id} is scaled from {before} to {desired}"));
            }
            self.set_stopped(id, false);
        }
        self.refuse_beyond_limits()
    }

    pub(super) fn services_of(&self, stack: &StackName) -> Vec<ServiceId> {
        self.state.services.keys().filter(|id| id.stack == *stack).cloned().collect()
    }

    /// Marks the service as being removed. The planner then stops its tasks, and finally deletes its record.
    pub(super) fn begin_removal(&mut self, id: &ServiceId) {
        self.set_successors(id, BTreeSet::new());
        let Some(service) = self.state.services.get(id).filter(|service| !service.removing) else { return };
        let mut next = Service::clone(service);
        next.removing = true;
        next.stops_last =
            self.state.tracks_data() && self.state.services.values().any(|other| other.needs_until_stopped(id));
        next.rollout = Rollout::default();
        self.state.addresses.release_static(id);
        next.version = self.version;
        next.updated_at = self.at;
        self.put_service(next);
        self.emit_service(Action::Remove, id, || format!("{id} is being removed"));
    }

    /// The service with its new spec, and the event message; `None` if nothing changes. Its ports are not allocated
    /// yet.
    fn next_service(&self, id: &ServiceId, spec: &ServiceSpec, findings: &DataInventory) -> Option<(Service, String)> {
        let Some(before) = self.state.services.get(id) else {
            let service = Service::new(id.clone(), spec.clone(), self.version, self.at);
            let service = Service { runs: self.next_runs(None, spec), ..service };
            return Some((service, format!("{id} is created")));
        };
        let is_retry = before.is_retried_on_apply();
        let is_unchanged = before.spec == *spec && !before.removing && !before.stopped;
        if is_unchanged && !is_retry {
            return None;
        }
        let mut next = Service::clone(before);
        (next.removing, next.stops_last, next.stopped) = (false, false, false);
        next.successors.clear();
        next.version = self.version;
        next.updated_at = self.at;
        if before.spec.task != spec.task {
            if findings.supports_convergence && !findings.never_up.contains(&id.name) {
                self.state.record_listeners(&mut next);
            }
            next.spec_version = self.reusable_spec_version(before, spec).unwrap_or(self.version);
            next.specs.entry(next.spec_version).or_insert_with(|| Arc::new(spec.task.clone()));
        }
        next.rollout = self.next_rollout(before, spec, findings);
        if is_retry {
            next.rollout.retry_canaries();
        }
        next.runs = self.next_runs(Some(before), spec);
        next.put_spec(spec.clone());
        self.state.record_earlier_routes(before, &mut next);
        let message = update_message(before, &next, findings);
        Some((next, message))
    }

    /// The version of the rollback target, if `spec` returns to that and tasks still run it. Reusing the version keeps
    /// those tasks.
    fn reusable_spec_version(&self, service: &Service, spec: &ServiceSpec) -> Option<Version> {
        let earlier = service.rollout.earlier.as_ref().filter(|earlier| earlier.spec.task == spec.task)?;
        let is_running = self.state.live_tasks_of(&service.id).any(|task| task.spec_version == earlier.version);
        is_running.then_some(earlier.version)
    }

    /// Allocates host ports. Explicit ports come first, so that an automatic port never takes one that another spec
    /// names.
    pub(super) fn allocate_ports(&mut self, touched: &BTreeSet<ServiceId>) -> Result<(), CommandError> {
        let mut allocator = PortAllocator::default();
        for service in self.state.services.values() {
            if !self.has_released_ports(service) && !touched.contains(&service.id) {
                service.ports.iter().try_for_each(|port| allocator.reserve(&service.id, port))?;
            }
        }
        let services: Vec<Arc<Service>> =
            touched.iter().filter_map(|id| self.state.services.get(id).cloned()).collect();
        for service in &services {
            allocator
                .reserve_explicit(&service.id, service.task_spec())
                .map_err(|refusal| self.with_container_names(refusal))?;
        }
        for service in &services {
            let ports = allocator.allocate(&service.id, service.task_spec(), &service.ports)?;
            let mut next = Service::clone(service);
            // The service was restored, but its port was reassigned meanwhile. Running tasks publish the old port, so
            // they must be replaced.
            if next.published.get(&next.spec_version).is_some_and(|before| *before != ports) {
                next.spec_version = self.version;
                next.specs.insert(self.version, Arc::new(next.spec.task.clone()));
            }
            next.published.insert(next.spec_version, ports.clone());
            next.ports = ports;
            self.put_service(next);
        }
        self.refuse_route_port_conflicts(touched)
    }

    pub(super) fn has_released_ports(&self, service: &Service) -> bool {
        service.removing || service.container.is_some() && self.state.is_stopped(service)
    }

    /// Rewords a port conflict that involves a plain container, whose service ID means nothing to users.
    fn with_container_names(&self, refusal: CommandError) -> CommandError {
        let CommandError::PortTaken { service, port, holder } = &refusal else { return refusal };
        match (self.state.services.get(service), self.state.services.get(holder)) {
            (Some(service), Some(holder)) if service.container.is_some() || holder.container.is_some() => {
                CommandError::PortAllocated { by: service.title(), port: port.clone(), holder: holder.title() }
            }
            _ => refusal,
        }
    }

    pub(super) fn refuse_beyond_limits(&self) -> Result<(), CommandError> {
        let count = self.state.services.len() - self.state.containers().count() - self.finished_one_off_count();
        if count > MAX_SERVICES {
            let text =
                format!("the cluster would have {count} services, {MAX_SERVICES} are allowed: remove some first");
            return Err(CommandError::Limit(text));
        }
        // Autoscaled services count with their maximum, because a later scale-up has no user to report a refusal to.
        let remaining = self.state.services.values().filter(|service| !service.removing);
        let replicas: u64 = remaining.filter_map(|service| service.spec.max_replicas()).map(u64::from).sum();
        if replicas > MAX_TOTAL_REPLICAS {
            let text = format!(
                "the cluster would have {replicas} replicas, {MAX_TOTAL_REPLICAS} are allowed: ask for fewer or scale something down"
            );
            return Err(CommandError::Limit(text));
        }
        Ok(())
    }
}

fn refuse_too_many_replicas(id: &ServiceId, mode: &Mode, singleton: bool) -> Result<(), CommandError> {
    match mode {
        Mode::Replicated { replicas } if singleton && *replicas > 1 => {
            Err(CommandError::Singleton(id.clone(), *replicas))
        }
        Mode::Replicated { replicas } if *replicas > MAX_REPLICAS => Err(CommandError::Limit(format!(
            "service {id} asks for {replicas} replicas, {MAX_REPLICAS} are allowed: ask for fewer"
        ))),
        _ => Ok(()),
    }
}

/// The text of the event for a service that an apply has changed.
fn update_message(before: &Service, after: &Service, findings: &DataInventory) -> String {
    let id = &after.id;
    match (before.replicas(), after.replicas()) {
        _ if before.removing => format!("{id} is brought back"),
        (Some(from), Some(to)) if from != to && findings.supports_convergence => {
            format!("{id} is updated from {from} to {to} replicas")
        }
        _ => format!("{id} is updated"),
    }
}
