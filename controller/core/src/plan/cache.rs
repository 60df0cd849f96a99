//! Cache of steady services: those whose tasks all run in the desired state on allowed nodes. A pass skips them.
//!
//! An entry lasts from pass to pass, until the service, its tasks or the relevant node properties change. So the cost
//! of a pass depends on what changed, not on the size of the cluster. The result equals that of an uncached pass: the
//! tests compute both each time.

use std::{cell::LazyCell, collections::BTreeSet, sync::Arc};

use imbl::{OrdMap, ordmap::DiffItem};
use roster_model::{
    id::{NodeId, PeerId, ServiceId, Slot, Version},
    node::Node,
    spec::Mode,
    task::{Desired, Task},
};

use super::{
    HISTORY, movable, partner,
    placement::{self, is_schedulable},
};
use crate::state::{ClusterState, Service, Tasks, controllers::ControllerInfo};

/// Results cached from earlier passes. Clones are cheap.
#[derive(Clone, Debug, Default)]
pub struct PlanCache {
    nodes: OrdMap<NodeId, Arc<Node>>,
    /// Tracked because constraints can test whether a node has a controller.
    controllers: OrdMap<PeerId, Arc<ControllerInfo>>,
    services: OrdMap<ServiceId, SteadyService>,
    helpless: Unbalanceable,
    /// Disables skipping, so that tests can compare cached and uncached plans.
    #[cfg(any(test, feature = "test-support"))]
    pub(super) is_thorough: bool,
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
    /// Updates the cache with what changed since the last call.
    pub(super) fn observe(&mut self, state: &ClusterState) {
        if !self.controllers.ptr_eq(&state.controllers) || !are_alike(&self.nodes, &state.nodes) {
            self.services.clear();
        }
        (self.nodes, self.controllers) = (state.nodes.clone(), state.controllers.clone());
        // A node's record changes whenever its assignments do.
        if self.helpless.base != state.plan_base || !self.helpless.nodes.ptr_eq(&state.nodes) {
            self.helpless =
                Unbalanceable { base: state.plan_base, nodes: state.nodes.clone(), services: BTreeSet::new() };
        }
        let gone: Vec<ServiceId> =
            self.services.keys().filter(|id| !state.services.contains_key(*id)).cloned().collect();
        gone.iter().for_each(|id| _ = self.services.remove(id));
        let unfit = LazyCell::new(|| unschedulable(state));
        for (id, service) in &state.services {
            if self.known(state, service).is_some() {
                continue;
            }
            if runs_as_wanted(state, service, &unfit) && has_short_history(state, service) {
                let is_uneven = movable::is_uneven(state, service);
                let rest = SteadyService { service: Arc::clone(service), tasks: state.tasks_now(id), is_uneven };
                self.services.insert(id.clone(), rest);
            } else {
                self.services.remove(id);
            }
        }
    }

    /// The cache entry for the service, if it is still valid.
    fn known(&self, state: &ClusterState, service: &Arc<Service>) -> Option<&SteadyService> {
        let rest = self.services.get(&service.id)?;
        let is_same = Arc::ptr_eq(&rest.service, service) && rest.tasks.is_same(&state.tasks_now(&service.id));
        is_same.then_some(rest)
    }

    /// Whether the service is steady: it needs no change, except perhaps rebalancing.
    pub(super) fn is_steady(&self, state: &ClusterState, id: &ServiceId) -> bool {
        #[cfg(any(test, feature = "test-support"))]
        if self.is_thorough {
            return false;
        }
        state.services.get(id).is_some_and(|service| self.known(state, service).is_some())
    }

    pub(super) fn runs_as_wanted(&self, state: &ClusterState, service: &Arc<Service>) -> bool {
        self.known(state, service).is_some() || runs_as_wanted(state, service, &unschedulable(state))
    }

    /// Candidates for rebalancing: services that are in their desired state but unevenly spread.
    pub(super) fn uneven(&self, state: &ClusterState) -> Vec<Arc<Service>> {
        let unfit = LazyCell::new(|| unschedulable(state));
        let is_uneven = |service: &&Arc<Service>| match self.known(state, service) {
            Some(rest) => rest.is_uneven && !self.helpless.services.contains(&service.id),
            None => runs_as_wanted(state, service, &unfit) && movable::is_uneven(state, service),
        };
        let wished = |service: &&Arc<Service>| state.settings.rebalance || service.rebalance.is_some();
        let movable = |service: &&Arc<Service>| movable::fixed(state, service).is_none();
        state.services.values().filter(wished).filter(is_uneven).filter(movable).cloned().collect()
    }

    /// Records the services that cannot be rebalanced in the most recently observed state.
    pub(super) fn remember_unbalanceable(&mut self, services: BTreeSet<ServiceId>) {
        self.helpless.services.extend(services);
    }
}

/// Whether services that were steady with the nodes `before` are still steady with the nodes `after`.
fn are_alike(before: &OrdMap<NodeId, Arc<Node>>, after: &OrdMap<NodeId, Arc<Node>>) -> bool {
    before.ptr_eq(after)
        || before.diff(after).all(|change| match change {
            DiffItem::Add(..) | DiffItem::Remove(..) => false,
            DiffItem::Update { old: (_, old), new: (_, new) } => {
                (old.state, old.availability, old.maintenance) == (new.state, new.availability, new.maintenance)
                    && old.labels == new.labels
                    && old.description == new.description
            }
        })
}

fn unschedulable(state: &ClusterState) -> BTreeSet<&NodeId> {
    state.nodes.values().filter(|node| !is_schedulable(node)).map(|node| &node.id).collect()
}

/// Whether exactly the desired slots have one live task each, which is up with the latest spec on a schedulable node.
fn runs_as_wanted(state: &ClusterState, service: &Service, unfit: &BTreeSet<&NodeId>) -> bool {
    if service.container.is_some() && state.is_stopped(service) {
        return !state.has_live_task(&service.id);
    }
    let is_updated = service.stopped || service.rollout.on_trial || service.rollout.is_held();
    if service.removing || service.one_off.is_some() || service.runs.is_some() || is_updated || partner::shares(service)
    {
        return false;
    }
    let wanted = match service.replicas() {
        Some(replicas) => replicas as usize,
        None => {
            let takes = |node: &&Arc<Node>| is_schedulable(node) && placement::allows(state, service, node);
            state.nodes.values().filter(takes).count()
        }
    };
    let tasks = state.tasks_now(&service.id);
    // If enough other slots are live, a slot with only terminated tasks is surplus and just needs garbage collection.
    let mut running = tasks.slots().filter(|(_, tasks)| tasks.iter().any(lives));
    let is_calm = |(slot, tasks): (&Slot, &[Arc<Task>])| is_slot_steady(service, slot, tasks, unfit);
    running.clone().count() == wanted
        && running.all(is_calm)
        && (!placement::is_limited(service) || placement::misplaced(state, service).is_empty())
}

fn lives(task: &Arc<Task>) -> bool {
    !task.status.state.is_terminal()
}

fn is_slot_steady(service: &Service, slot: &Slot, tasks: &[Arc<Task>], unfit: &BTreeSet<&NodeId>) -> bool {
    let mut live = tasks.iter().filter(|task| lives(task));
    let (Some(task), None) = (live.next(), live.next()) else { return false };
    matches!(slot, Slot::Node(_)) == (service.spec.mode == Mode::Global)
        && task.is_up()
        && task.desired == Desired::Run
        && task.spec_version == service.spec_version
        && task.node.as_ref().is_some_and(|node| unfit.is_empty() || !unfit.contains(node))
}

/// Whether no slot or old task needs garbage collection. The last failed task is kept beyond the history limit.
fn has_short_history(state: &ClusterState, service: &Service) -> bool {
    state.tasks_now(&service.id).slots().all(|(slot, tasks)| {
        let is_kept = |first: &Arc<Task>| state.kept_task(&service.id, slot).is_some_and(|kept| kept.id == first.id);
        let is_short = tasks.len() <= 1 + HISTORY || tasks.len() == 2 + HISTORY && tasks.first().is_some_and(is_kept);
        is_short && (service.container.is_some() || tasks.iter().any(lives))
    })
}
