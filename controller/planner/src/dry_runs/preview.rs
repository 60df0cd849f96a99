//! Dry run of an apply: puts the stack into a copy of the state, plans until the copy converges, and compares the two.
//!
//! Placements are those the planner would choose if every task came up at once; a real apply may differ.

mod data;
mod failover;
mod memory;
mod snapshots;
#[cfg(test)]
mod tests;
mod unmounted;

use std::{cell::LazyCell, collections::BTreeSet, sync::Arc, time::Duration};

use roster_controller_core::state::{
    ClusterState, MAX_TOTAL_REPLICAS, RestartOrigin, Service,
    command::{Command, CommandError, DataInventory, Entry, Outcome},
};
use roster_model::{
    cause::Cause,
    collect::CollectBTree,
    id::{ServiceId, Slot, StackName, Version},
    report::{FieldChange, ServiceAction, ServicePlan, SlotAction, SlotPlan, StackPlan},
    spec::{Mode, ServiceSpec, StackSpec},
    task::{Desired, Health, Task, TaskReport, TaskState, TaskStatus},
    time::Timestamp,
    to_compose,
};

use self::unmounted::ServiceChange;
use super::{inspection::Inspection, spec_diff};
use crate::{
    MAX_CHANGES,
    builder::PlanBuilder,
    cache::PlanCache,
    locality::placement,
    replica::{depends_on, desired_slots::DesiredSlots, restart, verdict::judge},
    steps::rollout,
    wait::Wait,
};

/// Planning rounds in which the copy must converge: enough to stop, replace and start a batch, plus the extra rounds
/// that the plan size limit causes in the largest cluster.
const MAX_ROUNDS: usize = 8 + 4 * (MAX_TOTAL_REPLICAS as usize / MAX_CHANGES);

/// What `PutStack` with these arguments would do now. Returns the same refusal as the real command.
pub fn preview(
    state: &ClusterState,
    stack: &StackSpec,
    prune: bool,
    now: Timestamp,
) -> Result<StackPlan, CommandError> {
    dry_run(state, stack, prune, DataInventory::default(), &Inspection::default(), now).map(|(plan, _)| plan)
}

/// Runs the dry run, and also returns the resulting cluster state.
pub fn dry_run(
    state: &ClusterState,
    stack: &StackSpec,
    prune: bool,
    findings: DataInventory,
    inspection: &Inspection,
    now: Timestamp,
) -> Result<(StackPlan, ClusterState), CommandError> {
    let mut after = state.clone();
    let put = Command::PutStack { stack: stack.clone(), prune, base: None, record: None, found: Box::new(findings) };
    if let Outcome::Refused(refusal) = apply(&mut after, now, put) {
        return Err(refusal);
    }
    let applied = after.clone();
    settle(&mut after, Some(&stack.name), now);
    let is_listed = |service: &&Arc<Service>| {
        service.id.stack == stack.name && service.is_applied() && !stack.disabled_services.contains(&service.id.name)
    };
    let ids: BTreeSet<&ServiceId> = state
        .services
        .values()
        .chain(applied.services.values())
        .filter(is_listed)
        .map(|service| &service.id)
        .collect_set();
    let comparison =
        Comparison { before: state, applied: &applied, after: &after, stack: Some(stack), inspection, now };
    let plan = StackPlan {
        networks: spec_diff::networks(state, &applied, &stack.name),
        files: spec_diff::files(state, &applied, &stack.name),
        snapshots: snapshots::plans(state, &after, stack),
        coverage: snapshots::coverage(state, &after, stack),
        stack: stack.name.clone(),
        base: state.plan_base,
        services: ids.into_iter().map(|id| comparison.service_plan(id)).collect(),
    };
    Ok((plan, after))
}

/// What a command other than an apply would do to these services. Returns the same refusal as the real command.
pub fn effects(
    state: &ClusterState,
    command: Command,
    services: &BTreeSet<ServiceId>,
    now: Timestamp,
) -> Result<Vec<ServicePlan>, CommandError> {
    let mut after = state.clone();
    if let Outcome::Refused(refusal) = apply(&mut after, now, command) {
        return Err(refusal);
    }
    let applied = after.clone();
    settle(&mut after, None, now);
    let inspection = &Inspection::default();
    let comparison = Comparison { before: state, applied: &applied, after: &after, stack: None, inspection, now };
    Ok(services.iter().map(|id| comparison.service_plan(id)).collect())
}

struct Comparison<'a> {
    before: &'a ClusterState,
    /// The state after the command, before any planning.
    applied: &'a ClusterState,
    /// The converged state.
    after: &'a ClusterState,
    /// The file, if one is being applied.
    stack: Option<&'a StackSpec>,
    inspection: &'a Inspection,
    now: Timestamp,
}

/// Whether only fields differ that an unchanged file adds to an earlier release's spec, and that affect no container.
fn only_adds_records(before: &Service, applied: &Service) -> bool {
    let mut converted = before.spec.clone();
    converted.restart.is_omitted |= applied.restart_origin == RestartOrigin::Converted;
    let mut filled = ServiceSpec { project_sources: applied.spec.project_sources.clone(), ..converted.clone() };
    if filled.expose.is_empty() {
        filled.expose.clone_from(&applied.spec.expose);
    }
    converted != applied.spec && !before.stopped && filled == applied.spec
}

impl Comparison<'_> {
    fn service_plan(&self, id: &ServiceId) -> ServicePlan {
        let old = self.before.services.get(id).map(Arc::as_ref).filter(|service| !service.removing);
        let new = self.applied.services.get(id).map(Arc::as_ref).filter(|service| !service.removing);
        let action = self.service_action(id, old, new);
        let mut fields = match action {
            ServiceAction::Remove => Vec::new(),
            _ => to_compose::service_changes(old.map(|old| &old.spec), new.map(|new| &new.spec)),
        };
        fields.extend(self.state_changes(id, old, new));
        let converged = new.and_then(|_| self.after.services.get(id));
        let pins = converged.map(|service| data::pins([self.before, self.applied, self.after], service));
        let (volumes, directories) = pins.unwrap_or_default();
        let snapshots = new.map(|new| data::found_snapshots(self.applied, new, self.inspection)).unwrap_or_default();
        let mut plan = ServicePlan {
            service: id.clone(),
            action,
            fields,
            slots: self.slots(id),
            volumes,
            directories,
            warnings: Vec::new(),
            docker_api: new.and_then(|new| new.spec.docker_api()).map(|grant| grant.access),
            has_data: old.is_some_and(|old| data::has_data(self.before, old)),
            found_snapshots: snapshots.iter().map(|snapshot| snapshot.name.clone()).collect(),
            is_database: new.is_some_and(|new| self.applied.is_database(new)),
            has_anonymous_data: old.is_some_and(|old| self.before.live_anonymous_data(old).next().is_some()),
            replaces_data: false,
            hold: new.and_then(|new| new.hold()),
            failover: Vec::new(),
            scaling: new.and_then(scaling),
        };
        if let Some(service) = converged.filter(|_| self.stack.is_some()) {
            plan.failover = failover::describe_waits(self.after, service, &plan.slots);
        }
        let mut warnings = self.data_warnings(&plan, old, new);
        warnings.extend(snapshots.iter().map(|snapshot| data::unused_snapshot_warning(snapshot, self.now)));
        warnings.extend(self.other_warnings(&plan, old, new));
        let renamed = new.filter(|_| old.is_none()).and_then(|new| self.renamed_service_warning(&plan, new));
        plan.replaces_data = renamed.is_some() || old.is_some_and(|old| self.replaces_data(&plan, old, new));
        warnings.extend(renamed);
        plan.warnings = warnings;
        plan
    }

    fn service_action(&self, id: &ServiceId, old: Option<&Service>, new: Option<&Service>) -> ServiceAction {
        let is_in_file = self.stack.is_none_or(|stack| stack.services.contains_key(&id.name));
        match (old, new) {
            (None, Some(_)) => ServiceAction::Create,
            (_, None) => ServiceAction::Remove,
            (Some(_), Some(_)) if !is_in_file => ServiceAction::NotInFile,
            (Some(old), Some(new)) if old.version == new.version => ServiceAction::Unchanged,
            (Some(old), Some(new)) if only_adds_records(old, new) => ServiceAction::Unchanged,
            (Some(_), Some(_)) => ServiceAction::Update,
        }
    }

    /// Reports that the service is stopped, started or unpaused, which its spec does not show.
    fn state_changes(&self, id: &ServiceId, old: Option<&Service>, new: Option<&Service>) -> Vec<FieldChange> {
        let mut changes = Vec::new();
        match old.zip(new).map(|(old, new)| (old.stopped, new.stopped)) {
            Some((false, true)) => changes.push(state_change("running", "stopped")),
            Some((true, false)) => changes.push(state_change("stopped", "running")),
            _ => {}
        }
        let mut paused = self.before.tasks_of(id).filter(|task| task.paused);
        if paused.any(|task| self.applied.tasks.get(&task.id).is_some_and(|task| !task.paused)) {
            changes.push(state_change("paused", "running"));
        }
        changes
    }

    fn data_warnings(&self, plan: &ServicePlan, old: Option<&Service>, new: Option<&Service>) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some(new) = new {
            warnings = data::warnings(self.applied, new);
            // Scaling changes little in a spec, and would repeat the warnings of its apply.
            if let Some(scaled) = old.filter(|old| self.stack.is_none() && new.spec.mode != old.spec.mode) {
                let existing = data::warnings(self.before, scaled);
                warnings.retain(|warning| !existing.contains(warning));
            }
            warnings.extend(data::project_files_warning(self.after, new, &plan.volumes, &plan.directories));
            warnings.extend(data::colocated_volumes_warning(new, &plan.volumes));
            if let Some(converged) = self.after.services.get(&new.id).filter(|_| self.stack.is_some()) {
                warnings.extend(data::colocated_members_warning(self.after, converged));
            }
            warnings.extend(data::anonymous_volume_warnings(self.applied, new, &plan.slots));
        }
        if let Some(old) = old {
            warnings.extend(ServiceChange::new(self.before, self.applied, self.inspection, old).warnings(&plan.slots));
        }
        warnings
    }

    /// Whether the change gives a deployed service an empty volume in place of its data.
    fn replaces_data(&self, plan: &ServicePlan, old: &Service, new: Option<&Service>) -> bool {
        let leaves_anonymous_data = new.is_some_and(|new| {
            new.spec.placement != old.spec.placement
                && data::has_pinned_anonymous_data(self.before, old)
                && !data::anonymous_volume_warnings(self.applied, new, &plan.slots).is_empty()
        });
        leaves_anonymous_data
            || ServiceChange::new(self.before, self.applied, self.inspection, old).replaces_data(&plan.slots)
    }

    /// Warns if a new service seems to be another name for one that has left the file, and has anonymous data.
    fn renamed_service_warning(&self, plan: &ServicePlan, new: &Service) -> Option<String> {
        let stack = self.stack.filter(|_| plan.volumes.iter().all(|pin| pin.is_new))?;
        let has_left_file = |other: &Service| {
            let name = &other.id.name;
            other.is_applied()
                && !other.removing
                && !stack.services.contains_key(name)
                && !stack.disabled_services.contains(name)
        };
        let earlier = self.applied.stack_services(&new.id).find(|other| {
            has_left_file(other)
                && other.spec.task.has_same_repository(&new.spec.task)
                && data::has_pinned_anonymous_data(self.applied, other)
        })?;
        Some(format!(
            "it starts without the data in the anonymous volumes of {0}, which has the same image and is not in the \
             file; to keep that data, keep the name {0}",
            earlier.id.name
        ))
    }

    fn other_warnings(&self, plan: &ServicePlan, old: Option<&Service>, new: Option<&Service>) -> Vec<String> {
        let (id, mut warnings) = (&plan.service, Vec::new());
        warnings.extend(old.zip(new).and_then(|(old, new)| self.unmet_constraints_warning(old, new)));
        warnings.extend(new.and_then(|new| self.kept_restart_policy_warning(new)));
        if plan.volumes.iter().any(|pin| pin.is_new) {
            warnings.extend(self.completed_dependents(id));
        }
        warnings.extend(memory::warning(self.after, &plan.slots));
        warnings.extend(new.into_iter().flat_map(|new| new_private_ports(old, new)));
        warnings.extend(old.into_iter().flat_map(|old| self.removed_metrics(old, new)));
        let keeps_replicas = plan.slots.iter().any(|slot| slot.action == SlotAction::Keep);
        if let Some((old, new)) = old.zip(new).filter(|_| keeps_replicas) {
            if old.spec.log_limits != new.spec.log_limits {
                warnings.push(format!("running replicas keep their log settings until `rctl restart {id}`"));
            }
            if old.spec.unlimited_pids != new.spec.unlimited_pids {
                warnings.push(format!("running replicas keep their process limit until `rctl restart {id}`"));
            }
        }
        warnings
    }

    /// Warns if the file omits the restart policy, but the service keeps that of an earlier release.
    fn kept_restart_policy_warning(&self, service: &Service) -> Option<String> {
        let requested = &self.stack?.services.get(&service.id.name)?.restart;
        let text = "it keeps `restart: always`, because it has been restarted after exit code 0: add that to the file, \
                    or `restart: on-failure` to let it finish";
        (requested.is_omitted && !service.spec.restart.is_omitted).then(|| text.to_owned())
    }

    /// Warns if the change makes the service's constraints rule out every node.
    fn unmet_constraints_warning(&self, old: &Service, new: &Service) -> Option<String> {
        if !placement::allows_no_node(self.applied, new) || placement::allows_no_node(self.before, old) {
            return None;
        }
        let effect = match new.spec.mode {
            Mode::Global => "every replica stops",
            Mode::Replicated { .. } => "its replicas stay where they are, and get no update",
        };
        Some(format!("no node meets the new `placement.constraints`, so {effect}: correct them, or label a node"))
    }

    fn slots(&self, id: &ServiceId) -> Vec<SlotPlan> {
        let service = self.applied.services.get(id);
        // A scheduled job starts only when it is due, and its running tasks continue.
        if service.is_some_and(|service| service.runs.is_some() && !service.removing && !service.stopped) {
            let live = self.before.slots_of(id).filter(|slot| self.has_live_task(id, slot));
            let node = |slot: &Slot| self.before.current_task(id, slot).and_then(|task| task.node.clone());
            let keep =
                |slot: &Slot| SlotPlan { slot: slot.clone(), action: SlotAction::Keep, node: node(slot), cause: None };
            return live.map(keep).collect();
        }
        let active = service.filter(|service| !service.stopped && !service.removing);
        let desired =
            active.map_or(DesiredSlots::First(0), |service| DesiredSlots::new(self.applied, service, &self.now.into()));
        let mut slots: BTreeSet<Slot> = desired.slots().into_iter().collect_set();
        slots.extend(self.before.slots_of(id).filter(|slot| self.has_live_task(id, slot)).cloned());
        let mut plans: Vec<SlotPlan> = slots.into_iter().map(|slot| self.slot(service, id, slot, &desired)).collect();
        let no_capacity = LazyCell::new(|| self.no_capacity_cause(id));
        for plan in plans.iter_mut().filter(|plan| plan.action == SlotAction::Replace) {
            let after = self.after.current_task(id, &plan.slot).zip(service);
            let is_still_outdated = after.is_some_and(|(task, service)| task.spec_version != service.spec_version);
            // Such a replica keeps running, but the plan is about its replacement.
            if is_still_outdated && no_capacity.is_some() {
                (plan.node, plan.cause) = (None, no_capacity.clone());
            }
        }
        plans
    }

    /// The cause, if the service's update would stop at a replacement that fits nowhere.
    fn no_capacity_cause(&self, id: &ServiceId) -> Option<Cause> {
        let (service, clock) = (self.after.services.get(id)?, self.now.into());
        let desired = DesiredSlots::new(self.after, service, &clock);
        let (mut builder, update) = (
            PlanBuilder::new(self.after, &clock, 0, PlanCache::for_dry_run()),
            judge(self.after, service, &desired, &clock),
        );
        match rollout::decide(&mut builder, service, &desired, &update).wait? {
            Wait::Capacity(cause) => Some(cause),
            _ => None,
        }
    }

    /// Whether the apply restarts this task or ends its backoff, although its spec stays the same.
    fn is_repaired(&self, task: &Task) -> bool {
        let applied = self.applied.tasks.get(&task.id).filter(|_| self.stack.is_some());
        applied.is_some_and(|applied| applied.desired != task.desired || applied.not_before != task.not_before)
    }

    /// Warns of the one-shots that have prepared the service's earlier volume, and do not run again for a new one.
    fn completed_dependents(&self, id: &ServiceId) -> Vec<String> {
        let mut warnings = Vec::new();
        for other in self
            .applied
            .stack_services(id)
            .filter(|other| other.spec.depends_on.contains_key(&id.name) && other.runs.is_none())
        {
            let mut tasks = self.applied.tasks_of(&other.id).filter(|task| task.spec_version == other.spec_version);
            if !self.applied.has_live_task(&other.id) && tasks.any(|task| task.status.state == TaskState::Complete) {
                warnings.push(format!(
                    "it gets a new volume, but {} has completed and does not run again: `rctl restart {}` runs it",
                    other.id.name, other.id
                ));
            }
        }
        warnings
    }

    /// Warns of the services that scale on a metric which the change removes.
    fn removed_metrics(&self, old: &Service, new: Option<&Service>) -> Vec<String> {
        let mut warnings = Vec::new();
        for name in old.spec.metrics.keys().filter(|name| new.is_none_or(|new| !new.spec.metrics.contains_key(*name))) {
            for other in self.applied.stack_services(&old.id).filter(|other| !other.removing) {
                if let Some(metric) = other.spec.scaling_metric()
                    && metric.service == old.id.name
                    && metric.name == *name
                {
                    warnings.push(metric.removal_warning(&other.id));
                }
            }
        }
        warnings
    }

    fn has_live_task(&self, id: &ServiceId, slot: &Slot) -> bool {
        self.before.tasks_in(id, slot).any(|task| !task.status.state.is_terminal())
    }

    fn slot(&self, service: Option<&Arc<Service>>, id: &ServiceId, slot: Slot, desired: &DesiredSlots) -> SlotPlan {
        let (action, task) = match desired.contains(&slot) {
            true => (self.action_in_desired_slot(service, id, &slot), self.after.current_task(id, &slot)),
            false => (SlotAction::Stop, self.before.current_task(id, &slot)),
        };
        let node = task.and_then(|task| task.node.clone());
        let cause = task.and_then(|task| placement_cause(task)).or_else(|| self.dependency_cause(service, action));
        SlotPlan { slot, action, node, cause }
    }

    fn action_in_desired_slot(&self, service: Option<&Arc<Service>>, id: &ServiceId, slot: &Slot) -> SlotAction {
        let Some(task) = self.before.current_task(id, slot) else { return SlotAction::Start };
        let was_stopped = self.before.services.get(id).is_some_and(|service| service.stopped);
        if was_stopped && !self.has_live_task(id, slot) {
            return SlotAction::Start;
        }
        let after = self.after.current_task(id, slot);
        // A held update leaves older replicas alone until it is resumed.
        let is_held = self.stack.is_none() && service.is_some_and(|service| service.hold().is_some());
        let keeps_version = match is_held {
            true => after.is_some_and(|after| after.id == task.id),
            false => service.is_some_and(|service| service.spec_version == task.spec_version),
        };
        if !keeps_version {
            return SlotAction::Replace;
        }
        if self.is_repaired(task) {
            return if task.status.state == TaskState::Running { SlotAction::Replace } else { SlotAction::Start };
        }
        let new_node = after.and_then(|after| after.node.as_ref());
        let moves = task.node.as_ref().zip(new_node).is_some_and(|(old, new)| old != new);
        let stays = task.desired == Desired::Run && !moves;
        let never_runs_again = service.is_some_and(|service| restart::was_interrupted(service, task));
        if stays || never_runs_again { SlotAction::Keep } else { SlotAction::Replace }
    }

    /// The cause for a task that will be placed only after its dependencies are met.
    fn dependency_cause(&self, service: Option<&Arc<Service>>, action: SlotAction) -> Option<Cause> {
        let service = service.filter(|_| matches!(action, SlotAction::Start | SlotAction::Replace))?;
        let start_order = depends_on::check(self.applied, service, service.spec_version, &self.now.into());
        start_order.err().map(|unmet| Cause::Dependencies { unmet })
    }
}

/// Describes the ports that the change makes private.
fn new_private_ports(old: Option<&Service>, new: &Service) -> Vec<String> {
    let mut notes = Vec::new();
    for port in new.ports.iter().filter(|port| new.is_private(port)) {
        if !old.is_some_and(|old| old.ports.contains(port) && old.is_private(port)) {
            let (host_port, published, target) = (port.host_port(), port.published, port.container_port());
            notes.push(format!(
                "port {host_port} accepts only clients in private networks and in the hosts' subnets; \
                 `0.0.0.0:{published}:{target}` opens it to all"
            ));
        }
    }
    notes
}

/// The task's cause, if it has no node or its node is unreachable.
fn placement_cause(task: &Task) -> Option<Cause> {
    task.status.cause.clone().filter(|cause| task.node.is_none() || cause.silent_node().is_some())
}

fn state_change(before: &str, after: &str) -> FieldChange {
    FieldChange {
        path: "state".to_owned(),
        before: Some(before.to_owned()),
        after: Some(after.to_owned()),
        is_public: true,
    }
}

/// Describes what decides the replica count, if the Compose file alone does not.
fn scaling(service: &Service) -> Option<String> {
    let autoscale = service.spec.autoscale.as_ref()?;
    Some(match &service.scaled {
        Some(scaled) => format!("x-autoscale decides how many replicas run: {}", scaled.why),
        None => format!("x-autoscale decides how many replicas run: {autoscale}"),
    })
}

/// Plans on the copy until nothing is left to do, as if every agent carried out its assignments at once.
pub(crate) fn settle(state: &mut ClusterState, stack: Option<&StackName>, now: Timestamp) {
    all_at_once(state, stack);
    // Rebalancing would happen without this apply too, so leave it out.
    state.settings.rebalance = false;
    let mut cache = PlanCache::for_dry_run();
    for round in 0..MAX_ROUNDS {
        let plan = cache.plan(state, &now.into(), round as u64);
        let is_idle = plan.changes.is_empty();
        let apply_plan = Command::ApplyPlan { base: plan.base, changes: plan.changes };
        apply(state, now, apply_plan);
        if !simulate_agents(state, now) && is_idle {
            return;
        }
    }
}

/// Makes rollouts run in one batch, because their result does not depend on batch size, waits or holds.
/// Paused and canary rollouts of other stacks keep waiting.
pub(crate) fn all_at_once(state: &mut ClusterState, stack: Option<&StackName>) {
    let gradual = state.services.values().filter(|service| updates_gradually(service));
    let ids: Vec<ServiceId> = gradual.map(|service| service.id.clone()).collect();
    for id in ids {
        if let Some(service) = state.services.get_mut(&id) {
            let service = Arc::make_mut(service);
            service.rollout.skip_trial();
            service.spec.update.parallelism = 0;
            service.spec.update.monitor = Duration::ZERO;
            if let Some(policy) = &mut service.spec.rollback {
                (policy.parallelism, policy.monitor) = (0, Duration::ZERO);
            }
            if stack == Some(&id.stack) {
                service.rollout.skip_holds();
            }
        }
    }
}

fn updates_gradually(service: &Service) -> bool {
    let policy = &service.spec.update;
    policy.parallelism != 0 || !policy.monitor.is_zero() || service.rollout.is_on_trial() || service.rollout.is_held()
}

/// Simulates the agents: every Ready node reports its tasks as running, stopped, or completed if other services wait
/// for that. Returns true if the state changed.
pub(crate) fn simulate_agents(state: &mut ClusterState, now: Timestamp) -> bool {
    let nodes: Vec<_> = state.nodes.keys().filter(|node| state.node_is_ready(node)).cloned().collect();
    let run_to_completion: BTreeSet<ServiceId> =
        state.services.values().flat_map(|service| service.awaited_completions()).collect_set();
    let mut has_changed = false;
    for node in nodes {
        let report = |task: &Arc<Task>| simulated_report(task, run_to_completion.contains(&task.service), now);
        let reports: Vec<TaskReport> = state.tasks_on(&node).filter_map(report).collect();
        has_changed |= apply(state, now, Command::Report { node, reports }) == Outcome::Applied;
    }
    has_changed
}

fn simulated_report(task: &Task, completes: bool, now: Timestamp) -> Option<TaskReport> {
    let status = match task.desired {
        Desired::Stop(_) => TaskStatus::new(TaskState::Shutdown, now),
        Desired::Run if completes => TaskStatus { started: Some(now), ..TaskStatus::new(TaskState::Complete, now) },
        Desired::Run if task.status.state < TaskState::Running => {
            TaskStatus { health: Health::Healthy, ..TaskStatus::new(TaskState::Running, now) }
        }
        Desired::Run => return None,
    };
    Some(TaskReport { task: task.id.clone(), status })
}

pub(crate) fn apply(state: &mut ClusterState, at: Timestamp, command: Command) -> Outcome {
    let version = Version(state.version.0.saturating_add(1));
    state.apply(version, &Entry::new(at, command)).outcome
}
