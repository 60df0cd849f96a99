//! Services at rest: those whose tasks all run as they are wanted, where they are wanted. A pass leaves them out.
//!
//! Which these are is remembered from pass to pass, until something changes that it depends on: the service, its tasks,
//! or what the nodes are to them. So a pass costs what has changed, not what there is. It decides the same as one that
//! looks at everything: the tests make both each time.

use std::{cell::LazyCell, collections::BTreeSet, sync::Arc};

use imbl::{OrdMap, ordmap::DiffItem};
use roster_model::{
    id::{NodeId, PeerId, ServiceId, Slot, Version},
    node::{Availability, Node, NodeState},
    spec::Mode,
    task::{Desired, Task},
};

use super::{placement, reap::HISTORY, rebalance, sharing};
use crate::state::{ClusterState, Service, Tasks, controllers::ControllerInfo};

/// What earlier passes found out. Clones are cheap.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    nodes: OrdMap<NodeId, Arc<Node>>,
    /// Constraints ask which nodes have one.
    controllers: OrdMap<PeerId, Arc<ControllerInfo>>,
    services: OrdMap<ServiceId, Rest>,
    helpless: Helpless,
    /// Leaves nothing out, to be compared with what does.
    #[cfg(test)]
    pub(super) is_thorough: bool,
}

/// A service at rest.
#[derive(Clone, Debug)]
struct Rest {
    service: Arc<Service>,
    tasks: Tasks,
    is_uneven: bool,
}

/// Uneven services that could not be helped, until something changes that may have made room for them.
#[derive(Clone, Debug, Default)]
struct Helpless {
    base: Version,
    nodes: OrdMap<NodeId, Arc<Node>>,
    services: BTreeSet<ServiceId>,
}

impl Memory {
    /// Looks again at what has changed since the last time.
    pub(super) fn look_at(&mut self, state: &ClusterState) {
        if !self.controllers.ptr_eq(&state.controllers) || !are_alike(&self.nodes, &state.nodes) {
            self.services.clear();
        }
        (self.nodes, self.controllers) = (state.nodes.clone(), state.controllers.clone());
        // The record of a node changes with its tasks.
        if self.helpless.base != state.plan_base || !self.helpless.nodes.ptr_eq(&state.nodes) {
            self.helpless = Helpless { base: state.plan_base, nodes: state.nodes.clone(), services: BTreeSet::new() };
        }
        let gone: Vec<ServiceId> =
            self.services.keys().filter(|id| !state.services.contains_key(*id)).cloned().collect();
        gone.iter().for_each(|id| _ = self.services.remove(id));
        let unfit = LazyCell::new(|| unfit(state));
        for (id, service) in &state.services {
            if self.known(state, service).is_some() {
                continue;
            }
            if runs_as_wanted(state, service, &unfit) && has_short_history(state, service) {
                let is_uneven = rebalance::is_uneven(state, service);
                let rest = Rest { service: Arc::clone(service), tasks: state.tasks_now(id), is_uneven };
                self.services.insert(id.clone(), rest);
            } else {
                self.services.remove(id);
            }
        }
    }

    /// What was found out about the service, if it is still the same.
    fn known(&self, state: &ClusterState, service: &Arc<Service>) -> Option<&Rest> {
        let rest = self.services.get(&service.id)?;
        let is_same = Arc::ptr_eq(&rest.service, service) && rest.tasks.is_same(&state.tasks_now(&service.id));
        is_same.then_some(rest)
    }

    /// Nothing is to be done about the service, but perhaps to spread it more evenly.
    pub(super) fn rests(&self, state: &ClusterState, id: &ServiceId) -> bool {
        #[cfg(test)]
        if self.is_thorough {
            return false;
        }
        state.services.get(id).is_some_and(|service| self.known(state, service).is_some())
    }

    pub(super) fn runs_as_wanted(&self, state: &ClusterState, service: &Arc<Service>) -> bool {
        self.known(state, service).is_some() || runs_as_wanted(state, service, &unfit(state))
    }

    /// Those of which replicas may have to move: they run as they are wanted, but unevenly.
    pub(super) fn uneven(&self, state: &ClusterState) -> Vec<Arc<Service>> {
        let unfit = LazyCell::new(|| unfit(state));
        let is_uneven = |service: &&Arc<Service>| match self.known(state, service) {
            Some(rest) => rest.is_uneven && !self.helpless.services.contains(&service.id),
            None => runs_as_wanted(state, service, &unfit) && rebalance::is_uneven(state, service),
        };
        let wished = |service: &&Arc<Service>| state.settings.rebalance || service.rebalance.is_some();
        let movable = |service: &&Arc<Service>| rebalance::fixed(state, service).is_none();
        state.services.values().filter(wished).filter(is_uneven).filter(movable).cloned().collect()
    }

    /// Of the state that was looked at last.
    pub(super) fn remember_helpless(&mut self, services: BTreeSet<ServiceId>) {
        self.helpless.services.extend(services);
    }
}

/// Whether tasks that are at rest on the one stay so on the other.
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

/// Whether the node takes tasks.
pub(super) fn is_fit(node: &Node) -> bool {
    node.state == NodeState::Ready && node.current_availability() == Availability::Active
}

fn unfit(state: &ClusterState) -> BTreeSet<&NodeId> {
    state.nodes.values().filter(|node| !is_fit(node)).map(|node| &node.id).collect()
}

/// Each slot that is wanted, and no other, has one task, which runs by the latest spec on a node that takes tasks.
fn runs_as_wanted(state: &ClusterState, service: &Service, unfit: &BTreeSet<&NodeId>) -> bool {
    let is_updated = service.rollout.on_trial || service.rollout.is_held();
    if service.removing || service.one_off.is_some() || service.runs.is_some() || is_updated || sharing::shares(service)
    {
        return false;
    }
    let wanted = match service.replicas() {
        Some(replicas) => replicas as usize,
        None => {
            let takes = |node: &&Arc<Node>| is_fit(node) && placement::allows(state, service, node);
            state.nodes.values().filter(takes).count()
        }
    };
    let tasks = state.tasks_now(&service.id);
    // Where there are as many others, a slot whose tasks have ended is not wanted, and only forgotten.
    let mut running = tasks.slots().filter(|(_, tasks)| tasks.iter().any(lives));
    let is_calm = |(slot, tasks): (&Slot, &[Arc<Task>])| is_calm(service, slot, tasks, unfit);
    running.clone().count() == wanted
        && running.all(is_calm)
        && (!placement::is_limited(service) || placement::misplaced(state, service).is_empty())
}

fn lives(task: &Arc<Task>) -> bool {
    !task.status.state.is_terminal()
}

fn is_calm(service: &Service, slot: &Slot, tasks: &[Arc<Task>], unfit: &BTreeSet<&NodeId>) -> bool {
    let mut live = tasks.iter().filter(|task| lives(task));
    let (Some(task), None) = (live.next(), live.next()) else { return false };
    matches!(slot, Slot::Node(_)) == (service.spec.mode == Mode::Global)
        && task.is_up()
        && task.desired == Desired::Run
        && task.spec_version == service.spec_version
        && task.node.as_ref().is_some_and(|node| unfit.is_empty() || !unfit.contains(node))
}

/// No slot and no earlier task is to be forgotten. Beside the usual number, the last that failed is kept.
fn has_short_history(state: &ClusterState, service: &Service) -> bool {
    state.tasks_now(&service.id).slots().all(|(slot, tasks)| {
        let is_kept = |first: &Arc<Task>| state.kept_task(&service.id, slot).is_some_and(|kept| kept.id == first.id);
        let is_short = tasks.len() <= 1 + HISTORY || tasks.len() == 2 + HISTORY && tasks.first().is_some_and(is_kept);
        is_short && tasks.iter().any(lives)
    })
}
