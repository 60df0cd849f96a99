//! Cache of steady services: those whose tasks all run in the desired state on allowed nodes. A pass skips them.
//!
//! An entry lasts from pass to pass, until the service, its tasks or the relevant node properties change. So the cost
//! of a pass depends on what changed, not on the size of the cluster. The result equals that of an uncached pass: the
//! tests compute both each time.

use std::{cell::LazyCell, collections::BTreeSet, sync::Arc};

use imbl::{OrdMap, ordmap::DiffItem};
use roster_controller_core::state::{ClusterState, Service, Tasks, controllers::ControllerInfo, has_short_history};
use roster_model::{
    id::{NodeId, PeerId, ServiceId, Slot, Version},
    node::Node,
    spec::Mode,
    task::{Desired, Task},
};

use super::{
    locality::placement::{self, ServiceSlots, is_schedulable, on_unschedulable_nodes},
    replica::partner,
    scheduler::{Hosts, movable},
};

/// Results cached from earlier passes. Clones are cheap.
#[derive(Clone, Debug, Default)]
pub struct PlanCache {
    nodes: OrdMap<NodeId, Arc<Node>>,
    /// Tracked because constraints can test whether a node has a controller.
    controllers: OrdMap<PeerId, Arc<ControllerInfo>>,
    services: OrdMap<ServiceId, SteadyService>,
    unbalanceable: Unbalanceable,
    /// The hosts of the last pass that needed them.
    pub(crate) hosts: Arc<Hosts>,
    /// Every node counts as prepared for every spec, because a dry run has no agents that would check.
    pub(crate) skips_preparation: bool,
    /// Disables skipping, so that tests can compare cached and uncached plans.
    #[cfg(any(test, feature = "test-support"))]
    pub(crate) visits_everything: bool,
}

/// A cached steady service.
#[derive(Clone, Debug)]
struct SteadyService {
    service: Arc<Service>,
    tasks: Tasks,
    is_uneven: bool,
}

/// Uneven services that could not be rebalanced. Cleared by any change that may have freed capacity.
#[derive(Clone, Debug, Default)]
struct Unbalanceable {
    base: Version,
    nodes: OrdMap<NodeId, Arc<Node>>,
    services: BTreeSet<ServiceId>,
}

impl PlanCache {
    pub(crate) fn for_dry_run() -> Self {
        Self { skips_preparation: true, ..Self::default() }
    }

    /// Updates the cache with what changed since the last call.
    pub(crate) fn observe(&mut self, state: &ClusterState) {
        if !self.controllers.ptr_eq(&state.controllers) {
            self.services.clear();
        }
        self.observe_nodes(state);
        (self.nodes, self.controllers) = (state.nodes.clone(), state.controllers.clone());
        // A node's record changes whenever its assignments do.
        if self.unbalanceable.base != state.plan_base || !self.unbalanceable.nodes.ptr_eq(&state.nodes) {
            self.unbalanceable =
                Unbalanceable { base: state.plan_base, nodes: state.nodes.clone(), services: BTreeSet::new() };
        }
        let removed: Vec<ServiceId> =
            self.services.keys().filter(|id| !state.services.contains_key(*id)).cloned().collect();
        removed.iter().for_each(|id| _ = self.services.remove(id));
        let on_unschedulable = LazyCell::new(|| on_unschedulable_nodes(state));
        for (id, service) in &state.services {
            if self.valid_entry(state, service).is_some() {
                continue;
            }
            if is_in_desired_state(state, service, &on_unschedulable) && has_no_garbage(state, service) {
                let is_uneven = movable::is_uneven(state, service);
                let steady = SteadyService { service: Arc::clone(service), tasks: state.task_snapshot(id), is_uneven };
                self.services.insert(id.clone(), steady);
            } else {
                self.services.remove(id);
            }
        }
    }

    /// Removes the entries that changes to the nodes may have invalidated.
    fn observe_nodes(&mut self, state: &ClusterState) {
        let mut now_unschedulable = Vec::new();
        for change in self.nodes.diff(&state.nodes) {
            let DiffItem::Update { old: (_, old), new: (id, new) } = change else { return self.services.clear() };
            let has_same_status =
                (old.state, old.availability, old.maintenance) == (new.state, new.availability, new.maintenance);
            let has_other_attributes = old.labels != new.labels || old.description != new.description;
            let became_schedulable = !has_same_status && is_schedulable(new);
            if has_other_attributes || became_schedulable {
                return self.services.clear();
            }
            now_unschedulable.extend((!has_same_status).then_some(id));
        }
        if now_unschedulable.is_empty() {
            return;
        }
        // A node that takes no more tasks cannot make an even service uneven, but it can make an uneven one even.
        let affected: BTreeSet<&ServiceId> =
            now_unschedulable.into_iter().flat_map(|node| state.tasks_on(node)).map(|task| &task.service).collect();
        let is_unaffected = |(id, steady): &(ServiceId, SteadyService)| !steady.is_uneven && !affected.contains(id);
        self.services = std::mem::take(&mut self.services).into_iter().filter(is_unaffected).collect();
    }

    /// The cache entry for the service, if it is still valid.
    fn valid_entry(&self, state: &ClusterState, service: &Arc<Service>) -> Option<&SteadyService> {
        let steady = self.services.get(&service.id)?;
        let is_same = Arc::ptr_eq(&steady.service, service) && steady.tasks.is_same(&state.task_snapshot(&service.id));
        is_same.then_some(steady)
    }

    /// Whether the service is steady: it needs no change, except perhaps rebalancing.
    pub(crate) fn is_steady(&self, state: &ClusterState, id: &ServiceId) -> bool {
        #[cfg(any(test, feature = "test-support"))]
        if self.visits_everything {
            return false;
        }
        state.services.get(id).is_some_and(|service| self.valid_entry(state, service).is_some())
    }

    pub(crate) fn is_in_desired_state(&self, state: &ClusterState, service: &Arc<Service>) -> bool {
        self.valid_entry(state, service).is_some()
            || is_in_desired_state(state, service, &on_unschedulable_nodes(state))
    }

    /// Candidates for rebalancing: services that are in their desired state but unevenly spread.
    pub(crate) fn uneven_services(&self, state: &ClusterState) -> Vec<Arc<Service>> {
        let on_unschedulable = LazyCell::new(|| on_unschedulable_nodes(state));
        let is_uneven = |service: &&Arc<Service>| match self.valid_entry(state, service) {
            Some(steady) => steady.is_uneven && !self.unbalanceable.services.contains(&service.id),
            None => is_in_desired_state(state, service, &on_unschedulable) && movable::is_uneven(state, service),
        };
        let is_enabled = |service: &&Arc<Service>| state.settings.rebalance || service.rebalance.is_some();
        let movable = |service: &&Arc<Service>| movable::reason_to_stay(state, service).is_none();
        state.services.values().filter(is_enabled).filter(is_uneven).filter(movable).cloned().collect()
    }

    /// Records the services that cannot be rebalanced in the most recently observed state.
    pub(crate) fn remember_unbalanceable(&mut self, services: BTreeSet<ServiceId>) {
        self.unbalanceable.services.extend(services);
    }
}

/// Whether exactly the desired slots have one live task each, which is up with the latest spec on a schedulable node.
fn is_in_desired_state(state: &ClusterState, service: &Service, on_unschedulable: &ServiceSlots) -> bool {
    if service.container.is_some() && state.is_stopped(service) {
        return !state.has_live_task(&service.id);
    }
    if needs_every_pass(service) {
        return false;
    }
    let Some(desired_count) = desired_slot_count(state, service) else { return false };
    let tasks = state.task_snapshot(&service.id);
    // If enough other slots are live, a slot with only terminated tasks is surplus and just needs garbage collection.
    let idle_count = tasks.unsteady().filter(|(_, tasks)| !tasks.iter().any(is_live)).count();
    tasks.slot_count() - idle_count == desired_count
        && tasks.all_run(service.spec_version)
        && !on_unschedulable.contains_key(&service.id)
        && tasks.unsteady().all(|(_, tasks)| is_idle_or_up(tasks))
        && live_slots_match_mode(service, &tasks)
        && (!placement::has_rules(service) || placement::misplaced(state, service).is_empty())
}

/// Whether the service may need a change although all its tasks are up, because of the time or of other services.
fn needs_every_pass(service: &Service) -> bool {
    let is_ending = service.removing || service.stopped;
    let is_one_off_or_scheduled = service.one_off.is_some() || service.runs.is_some();
    let has_unfinished_update = service.rollout.is_provisional() || service.rollout.is_held();
    is_ending || is_one_off_or_scheduled || has_unfinished_update || partner::shares_namespaces(service)
}

/// `None` if a global service has a live task on a node that it should skip, which a count would not reveal.
fn desired_slot_count(state: &ClusterState, service: &Service) -> Option<usize> {
    if let Some(replicas) = service.replicas() {
        return Some(replicas as usize);
    }
    let eligible = state.nodes.values().filter(|node| is_schedulable(node) && placement::allows(state, service, node));
    let (skipped, used): (Vec<_>, Vec<_>) = eligible.partition(|node| placement::skips(state, service, node));
    let has_live_task = |node: &&Arc<Node>| state.tasks_in(&service.id, &Slot::Node(node.id.clone())).any(is_live);
    (!skipped.iter().any(has_live_task)).then_some(used.len())
}

/// Slots are sorted by kind, so the first and the last live one decide.
fn live_slots_match_mode(service: &Service, tasks: &Tasks) -> bool {
    let live = || tasks.slots().filter(|(_, tasks)| tasks.iter().any(is_live));
    let mut first_and_last = live().take(1).chain(live().next_back());
    first_and_last.all(|(slot, _)| matches!(slot, Slot::Node(_)) == (service.spec.mode == Mode::Global))
}

fn is_live(task: &Arc<Task>) -> bool {
    !task.status.state.is_terminal()
}

/// Whether the slot has no live task, or one that is up and meant to run.
fn is_idle_or_up(tasks: &[Arc<Task>]) -> bool {
    let mut live = tasks.iter().filter(|task| is_live(task));
    live.next().is_none_or(|task| task.is_up() && task.desired == Desired::Run && task.node.is_some())
        && live.next().is_none()
}

/// Whether no slot, old task or preparation needs garbage collection.
fn has_no_garbage(state: &ClusterState, service: &Service) -> bool {
    let is_kept = |tasks: &[Arc<Task>]| service.container.is_some() || tasks.iter().any(is_live);
    service.preparations.is_empty()
        && state.task_snapshot(&service.id).unsteady().all(|(_, tasks)| has_short_history(tasks) && is_kept(tasks))
}
