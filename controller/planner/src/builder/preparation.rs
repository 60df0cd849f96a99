//! Decides whether a replica's replacement could start: it fits on a node, and that node has checked its image.
//!
//! A node is *prepared* for a spec version once it has got its images and checked that a task could start, or runs it.
//! With stop-first, the replacement does not exist before the replica has stopped, so a replacement has these steps:
//!
//! 1. [`PlanBuilder::prepare`] predicts the replacement's node, on the [`PlanBuilder::projected_hosts`]. If that node is not
//!    prepared, the plan lists it among its [`Preparation`]s, and the replica keeps running.
//! 2. The node has reported success, so [`PlanBuilder::prepare`] lets the replica stop.
//! 3. The replica has exited. The placement of its replacement avoids the nodes of [`PlanBuilder::avoided_after_stop`].

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use roster_controller_core::state::{ClusterState, Service, preparation::Preparation};
use roster_model::{
    assignment::PublishedPort,
    cause::{Cause, StopReason},
    collect::CollectBTree,
    id::{NodeId, ServiceId, Slot, TaskId, Version},
    spec::Reservations,
    task::{Desired, Task, TaskState},
};

use super::{PlanBuilder, placement::StartTime};
use crate::{
    locality::placement,
    replica::desired_slots::DesiredSlots,
    scheduler::{Hosts, Requirements, colocation},
    wait::Wait,
};

/// After failures on this many nodes, the spec is to blame, and no further node is tried.
const MAX_FAILED_NODES: usize = 3;

#[derive(Default)]
pub(super) struct Preparations {
    /// The preparations that this plan requests.
    pub(super) needed: BTreeSet<Preparation>,
    /// Cache of the nodes that are not prepared for a service's spec version.
    unprepared_nodes: BTreeMap<(ServiceId, Version), Arc<BTreeSet<NodeId>>>,
    /// Cache of [`PlanBuilder::tasks_needing_capacity`].
    tasks_needing_capacity: Option<Vec<Arc<Task>>>,
}

impl PlanBuilder {
    /// A copy of the hosts with reservations for the replacements that are under way, as far as those can affect the
    /// service.
    pub(crate) fn projected_hosts(&mut self, service: &Service) -> Hosts {
        let mut stopping = stopping_tasks(&self.state, service);
        // Only a service with reservations competes for capacity with the replacements of other services.
        if service.specs.values().any(|spec| spec.resources.reservations != Reservations::default()) {
            stopping.extend(self.tasks_needing_capacity().iter().filter(|task| task.service != service.id).cloned());
        }
        let mut hosts = self.capacity.hosts().clone();
        for task in &stopping {
            reserve_replacement(&self.state, &mut hosts, task);
        }
        hosts
    }

    /// The stopping tasks of all services whose replacements need resources that are not reserved yet.
    fn tasks_needing_capacity(&mut self) -> &[Arc<Task>] {
        self.preparations.tasks_needing_capacity.get_or_insert_with(|| find_tasks_needing_capacity(&self.state))
    }

    /// Updates the cache of [`Self::tasks_needing_capacity`] for a task that has just been stopped for a replacement.
    pub(super) fn record_stop_for_replacement(&mut self, task: &TaskId) {
        if let Some(cached) = &mut self.preparations.tasks_needing_capacity {
            cached.extend(self.state.tasks.get(task).filter(|task| needs_more_capacity(&self.state, task)).cloned());
        }
    }

    /// Reserves capacity on `hosts` for the task's replacement, and succeeds if its node is prepared. With `may_stay`,
    /// the replacement may use the task's node even if that takes no new tasks.
    pub(crate) fn prepare(
        &mut self,
        hosts: &mut Hosts,
        service: &Service,
        task: &Arc<Task>,
        version: Version,
        may_stay: bool,
    ) -> Result<(), Wait> {
        let node = self.predict_node(hosts, service, task, version, may_stay).map_err(Wait::Capacity)?;
        self.require_prepared(service, task, version, node)
    }

    /// Has a node prepared for a new service, before `task` of a service that it may replace is removed. Capacity and
    /// ports do not count, because the removal may free them.
    pub(crate) fn prepare_successor(&mut self, successor: &Service, task: &Arc<Task>) -> Result<(), Wait> {
        let (state, version, slot) = (&self.state, successor.spec_version, Slot::Replica(1));
        let has_started =
            state.tasks_of(&successor.id).any(|task| task.spec_version == version && task.status.started.is_some());
        let Some(requirements) = Requirements::new(state, successor, &slot, version) else { return Ok(()) };
        if has_started || DesiredSlots::new(state, successor, &self.clock).count() == 0 {
            return Ok(());
        }
        let hosts = self.capacity.hosts();
        let one_replica = [(requirements.without_ports(), 1)];
        let [(requirements, _)] = &one_replica;
        match hosts.best_for_all(state, &one_replica, task.node.as_ref(), None) {
            Some(node) if state.node_is_ready(&node) => self.require_prepared(successor, task, version, node),
            _ => Err(Wait::Capacity(Cause::NoNode { rejections: hosts.explain(requirements) })),
        }
    }

    /// Succeeds if the node is prepared for the version. Otherwise requests that, also after a failed attempt.
    fn require_prepared(
        &mut self,
        service: &Service,
        task: &Arc<Task>,
        version: Version,
        node: NodeId,
    ) -> Result<(), Wait> {
        if !self.unprepared_nodes(service, version).contains(&node) {
            return Ok(());
        }
        self.preparations.needed.insert(Preparation { service: service.id.clone(), version, node: node.clone() });
        let last_failure = service.preparations.get(&version).and_then(|results| results.get(&node)?.clone());
        Err(match last_failure {
            Some(failure) => Wait::FailedPreparation { task: Arc::clone(task), node, failure: Box::new(failure) },
            None => Wait::Preparation(node),
        })
    }

    /// The node that the task's replacement would get once the task has exited. Reserves its resources on `hosts`.
    fn predict_node(
        &mut self,
        hosts: &mut Hosts,
        service: &Service,
        task: &Task,
        version: Version,
        may_stay: bool,
    ) -> Result<NodeId, Cause> {
        let slot = &task.slot;
        let partner_node = self.check_placement(service, slot, version, StartTime::After(task))?;
        let avoided = match task.desired {
            // The task is leaving its node already, so the prediction must match the placement that follows.
            Desired::Stop(StopReason::Moved) => self.avoided_after_stop(service, slot, version),
            _ => Some(Arc::new(other_failed_nodes(service, task, version))),
        };
        let state = &self.state;
        let required_node = partner_node.or_else(|| colocation::common_node(state, hosts, service, slot));
        let requirements =
            Requirements::new(state, service, slot, version).ok_or(Cause::NoNode { rejections: Vec::new() })?;
        let requirements = requirements.restricted_to(required_node.as_ref()).avoiding(avoided.as_deref());
        // Ports are ignored if one changes its owner, or two services that exchange their ports would wait for each
        // other.
        let requirements =
            if has_port_of_other_service(state, service, task) { requirements.without_ports() } else { requirements };
        hosts.reserve_after(state, &requirements, task, may_stay).map_err(|rejections| Cause::NoNode { rejections })
    }

    /// The nodes that the slot's next task avoids: the unprepared ones, if the stop of its predecessor has waited for a
    /// preparation. `None` if the task avoids no node.
    pub(super) fn avoided_after_stop(
        &mut self,
        service: &Service,
        slot: &Slot,
        version: Version,
    ) -> Option<Arc<BTreeSet<NodeId>>> {
        let last = self.state.tasks_in(&service.id, slot).rfind(|task| task.node.is_some())?;
        let has_awaited_preparation = match last.desired {
            Desired::Stop(StopReason::Moved) => true,
            Desired::Stop(StopReason::Updated | StopReason::Restarted) => last.spec_version != version,
            _ => false,
        };
        let is_orphaned = last.status.state == TaskState::Orphaned;
        (has_awaited_preparation && !is_orphaned).then(|| self.unprepared_nodes(service, version))
    }

    fn unprepared_nodes(&mut self, service: &Service, version: Version) -> Arc<BTreeSet<NodeId>> {
        if self.cache.skips_preparation {
            return Arc::default();
        }
        let cached = self.preparations.unprepared_nodes.entry((service.id.clone(), version));
        Arc::clone(cached.or_insert_with(|| Arc::new(find_unprepared_nodes(&self.state, service, version))))
    }
}

/// The nodes that have neither checked nor run the version.
fn find_unprepared_nodes(state: &ClusterState, service: &Service, version: Version) -> BTreeSet<NodeId> {
    let tasks = state.tasks_of(&service.id).filter(|task| task.spec_version == version);
    let running = tasks.filter(|task| task.status.state == TaskState::Running).filter_map(|task| task.node.as_ref());
    let results = service.preparations.get(&version).into_iter().flatten();
    let checked = results.filter(|(_, failure)| failure.is_none()).map(|(node, _)| node);
    let prepared: BTreeSet<&NodeId> = running.chain(checked).collect();
    state.nodes.keys().filter(|node| !prepared.contains(node)).cloned().collect()
}

/// The nodes to avoid because their preparation has failed. A failure does not drive a replica from its own node.
fn other_failed_nodes(service: &Service, task: &Task, version: Version) -> BTreeSet<NodeId> {
    let Some(current_node) = &task.node else { return BTreeSet::new() };
    let results = service.preparations.get(&version).into_iter().flatten();
    let failed = results.filter(|(node, failure)| failure.is_some() && *node != current_node);
    let nodes = failed.map(|(node, _)| node.clone()).collect_set();
    if nodes.len() < MAX_FAILED_NODES { nodes } else { BTreeSet::new() }
}

/// The tasks that were stopped for a replacement that has no node yet.
fn stopping_tasks(state: &ClusterState, service: &Service) -> Vec<Arc<Task>> {
    let tasks = state.task_snapshot(&service.id);
    let newest = tasks.unsteady().filter_map(|(_, tasks)| tasks.last());
    newest.filter(|task| !task.status.state.is_terminal() && task.is_stopped_for_replacement()).cloned().collect()
}

fn find_tasks_needing_capacity(state: &ClusterState) -> Vec<Arc<Task>> {
    let stopping = state.services.values().flat_map(|service| stopping_tasks(state, service));
    stopping.filter(|task| needs_more_capacity(state, task)).collect()
}

/// Reserves the resources of a stopping task's replacement on `hosts`.
fn reserve_replacement(state: &ClusterState, hosts: &mut Hosts, task: &Task) {
    let Some(service) = state.services.get(&task.service) else { return };
    let is_updated = task.desired == Desired::Stop(StopReason::Updated);
    let version = if is_updated { service.spec_version } else { task.spec_version };
    let Some(requirements) = Requirements::new(state, service, &task.slot, version) else { return };
    let may_stay = true;
    // A replacement that no longer fits reserves nothing.
    _ = hosts.reserve_after(state, &requirements, task, may_stay);
}

/// Whether the task's replacement needs other capacity than the task frees.
fn needs_more_capacity(state: &ClusterState, task: &Task) -> bool {
    let (Some(service), Some(spec)) = (state.services.get(&task.service), state.task_spec(task)) else { return false };
    let may_change_node = task.desired == Desired::Stop(StopReason::Moved) || placement::has_rules(service);
    let reserved = &spec.resources.reservations;
    let changes_reservations = *reserved != service.task_spec().resources.reservations;
    changes_reservations || may_change_node && *reserved != Reservations::default()
}

/// Whether the task publishes a port that now belongs to another service.
fn has_port_of_other_service(state: &ClusterState, service: &Service, task: &Task) -> bool {
    let mut dropped = state.task_ports(task).iter().filter(|port| !publishes(service, port));
    dropped.any(|port| state.services.values().any(|other| publishes(other, port)))
}

fn publishes(service: &Service, port: &PublishedPort) -> bool {
    service.ports.iter().any(|other| (other.published, other.protocol) == (port.published, port.protocol))
}
