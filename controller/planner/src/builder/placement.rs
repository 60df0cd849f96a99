//! Finds a node for a task, or the cause for which there is none. First come the checks that no choice of node affects:
//! dependencies, volumes, the brake, the partner and addresses. Then the scheduler chooses among the nodes.

use std::{collections::BTreeSet, ops::ControlFlow, sync::Arc};

use roster_controller_core::state::{Service, command::Change};
use roster_model::{
    cause::Cause,
    id::{NodeId, Slot, TaskId, Version},
    task::Task,
};

use super::{NewTask, PlanBuilder};
use crate::{
    locality::{placement, volumes},
    replica::{
        brake,
        former_writers::FormerWriters,
        partner::{self, Partner},
        replacement,
    },
    scheduler::{Requirements, colocation},
};

/// When a task would start.
#[derive(Clone, Copy)]
pub(super) enum StartTime<'a> {
    /// In this plan. If the task replaces a `lost` one, that one's addresses count as free.
    Now { lost: Option<&'a Task> },
    /// Once the given task has stopped. Temporary obstacles are ignored, because they may be gone by then.
    After(&'a Task),
}

/// What was lacking when a task could not be placed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shortage {
    Nodes,
    Addresses,
}

/// A task that found no node. Its cause is determined at the end of the pass, when the remaining capacity is known.
pub(super) enum Unplaced {
    New(NewTask),
    Existing(Arc<Service>, Arc<Task>),
}

impl Unplaced {
    fn parts(&self) -> (&Arc<Service>, &Slot, Version) {
        match self {
            Self::New(new_task) => (&new_task.service, &new_task.slot, new_task.version),
            Self::Existing(service, task) => (service, &task.slot, task.spec_version),
        }
    }

    fn has_same_spec(&self, other: &Self) -> bool {
        let ((service, _, version), (other_service, _, other_version)) = (self.parts(), other.parts());
        version == other_version && service.id == other_service.id
    }
}

impl PlanBuilder {
    /// Checks everything that a task needs except a node with capacity. Returns the node that it must use, if there is
    /// one.
    pub(super) fn check_placement(
        &mut self,
        service: &Service,
        slot: &Slot,
        version: Version,
        start_time: StartTime<'_>,
    ) -> Result<Option<NodeId>, Cause> {
        let (is_now, predecessor) = match start_time {
            StartTime::Now { lost } => (true, lost),
            StartTime::After(task) => (false, Some(task)),
        };
        if is_now {
            self.check_start_order(service, slot, version)?;
            self.check_volumes(service, slot, version)?;
            if let Some(cause) = brake::awaited_node(&self.state, &self.clock, service, slot) {
                return Err(cause);
            }
        }
        let partner_node = match Partner::find(&self.state, service, slot, version) {
            Partner::Runs { node, .. } => Some(node),
            Partner::Missing(cause) if is_now => return Err(cause),
            Partner::Missing(_) | Partner::None => None,
        };
        match self.check_addresses(service, slot, version, predecessor) {
            Err(cause) if is_now || matches!(cause, Cause::NetworkFull { .. }) => Err(cause),
            Err(_) | Ok(()) => Ok(partner_node),
        }
    }

    fn check_volumes(&self, service: &Service, slot: &Slot, version: Version) -> Result<(), Cause> {
        let Some(spec) = service.specs.get(&version) else { return Ok(()) };
        if let Some(cause) = self.state.busy_volume(service, spec, slot) {
            return Err(cause);
        }
        if !service.is_applied() || !replacement::writes_shared_data(spec) {
            return Ok(());
        }
        let former_writers = self.former_writers.get_or_init(|| FormerWriters::find(&self.state));
        former_writers.awaited_by(&self.state, service, spec, slot).map_or(Ok(()), Err)
    }

    fn check_addresses(
        &self,
        service: &Service,
        slot: &Slot,
        version: Version,
        predecessor: Option<&Task>,
    ) -> Result<(), Cause> {
        let Some(spec) = service.specs.get(&version) else { return Ok(()) };
        // The task id does not affect whether an address is free.
        let any = TaskId::new("any").expect("letters are a name");
        self.state.addresses_for(&service.id, slot, spec, &any, predecessor).map(drop)
    }

    /// Picks the best node for a task that may replace a `lost` one, and reserves capacity there.
    pub(crate) fn find_node(
        &mut self,
        service: &Service,
        slot: &Slot,
        version: Version,
        lost: Option<&Task>,
    ) -> Option<NodeId> {
        let is_restart = self.is_restart(service, slot, version);
        let shortage = self.shortage(service, version);
        // If another replica has just found nothing, neither will this one. But a restart may return to its previous
        // node, and a lost task frees its addresses.
        match shortage {
            Some(Shortage::Nodes) if !is_restart => return None,
            Some(Shortage::Addresses) if !is_restart && lost.is_none() => return None,
            _ => {}
        }
        let partner_node = match self.check_placement(service, slot, version, StartTime::Now { lost }) {
            Ok(node) => node,
            Err(Cause::NetworkFull { .. }) if !service.needs_stable_addresses() => {
                // Other replicas skip the search, which takes a step for each address of the full network.
                self.record_shortage(service, slot, version, Shortage::Addresses);
                return None;
            }
            Err(_) => return None,
        };
        let required_node =
            partner_node.or_else(|| colocation::common_node(&self.state, self.capacity.hosts(), service, slot));
        let avoided = self.avoided_after_stop(service, slot, version);
        let requirements = Requirements::new(&self.state, service, slot, version)?;
        let mut requirements = requirements.restricted_to(required_node.as_ref()).avoiding(avoided.as_deref());
        if shortage != Some(Shortage::Nodes)
            && let Some(node) = self.capacity.reserve(&self.state, &requirements)
        {
            return Some(node);
        }
        let mut previous_node = None;
        if is_restart {
            // Constraints that no node meets are probably a typo, which must not keep a replica from restarting.
            if placement::allows_no_node(&self.state, service) {
                requirements = requirements.without_constraints();
            }
            previous_node = self.capacity.reserve_previous_node(&self.state, &requirements);
        }
        self.record_shortage(service, slot, version, Shortage::Nodes);
        previous_node
    }

    /// Whether the slot has had a node, and has no task there now. A job's next run is new work.
    fn is_restart(&self, service: &Service, slot: &Slot, version: Version) -> bool {
        let mut placed = self.state.tasks_in(&service.id, slot).rev().filter(|task| task.node.is_some()).peekable();
        placed.peek().is_some_and(|last| !service.spec.is_job() || last.spec_version == version)
            && placed.all(|task| task.status.state.is_terminal())
    }

    /// What another replica with this version has just lacked, if anything.
    fn shortage(&self, service: &Service, version: Version) -> Option<Shortage> {
        let (id, failed_version, shortage) = self.last_shortage.as_ref()?;
        (*failed_version == version && *id == service.id).then_some(*shortage)
    }

    /// Records that the service's other replicas need not be tried, unless one of them may fit where this one did not.
    fn record_shortage(&mut self, service: &Service, slot: &Slot, version: Version, shortage: Shortage) {
        if self.are_replicas_interchangeable(service, slot, version)
            && service.spec.placement.max_replicas_per_node == 0
        {
            self.last_shortage = Some((service.id.clone(), version, shortage));
        }
    }

    /// Whether all replicas fit on the same nodes. Global, namespace-sharing and pinned replicas each need a specific
    /// one.
    fn are_replicas_interchangeable(&self, service: &Service, slot: &Slot, version: Version) -> bool {
        matches!(slot, Slot::Replica(_))
            && matches!(Partner::find(&self.state, service, slot, version), Partner::None)
            && !volumes::differ_by_slot(&self.state, service)
    }

    /// Creates a task and assigns it at once if a node can take it.
    pub(crate) fn create(&mut self, new_task: NewTask) {
        match self.find_node(&new_task.service, &new_task.slot, new_task.version, None) {
            Some(node) => self.create_on(new_task, node),
            None => self.unplaced.push(Unplaced::New(new_task)),
        }
    }

    /// Assigns a pending task to a node.
    pub(crate) fn place(&mut self, service: &Arc<Service>, task: &Arc<Task>) {
        match self.find_node(service, &task.slot, task.spec_version, None) {
            Some(node) => self.assign(task.id.clone(), service, &task.slot, task.spec_version, node),
            None => self.unplaced.push(Unplaced::Existing(Arc::clone(service), Arc::clone(task))),
        }
    }

    /// Leaves a slot's first task pending without a search, if another replica has just found no node or address.
    /// Returns whether it did.
    pub(crate) fn keep_waiting(&mut self, service: &Arc<Service>, slot: &Slot) -> bool {
        if self.shortage(service, service.spec_version).is_none() {
            return false;
        }
        let [task] = self.state.slot(&service.id, slot) else { return false };
        let is_waiting = task.node.is_none() && !task.status.state.is_terminal() && task.not_before.is_none();
        if !is_waiting || task.spec_version != service.spec_version || service.rollout.is_held() {
            return false;
        }
        self.unplaced.push(Unplaced::Existing(Arc::clone(service), Arc::clone(task)));
        true
    }

    /// Starts a second task of the slot on this node while the current one keeps running; false if that is not
    /// possible.
    pub(crate) fn start_beside(&mut self, service: &Arc<Service>, slot: &Slot, node: &NodeId) -> bool {
        let version = service.spec_version;
        if self.check_placement(service, slot, version, StartTime::Now { lost: None }).is_err() {
            return false;
        }
        let Some(requirements) = Requirements::new(&self.state, service, slot, version) else { return false };
        if self.capacity.reserve(&self.state, &requirements.restricted_to(Some(node))).is_none() {
            return false;
        }
        let replaces = self.state.current_task(&service.id, slot).map(|task| task.id.clone());
        let new_task = NewTask { service: Arc::clone(service), slot: slot.clone(), version, attempt: 0, replaces };
        self.create_on(new_task, node.clone());
        true
    }

    /// The service's slots whose next task has found no node in this pass, and may not have been created yet.
    pub(crate) fn unplaced_slots(&self, service: &Service) -> BTreeSet<&Slot> {
        let of_service = self.unplaced.iter().map(Unplaced::parts).filter(|(owner, ..)| owner.id == service.id);
        of_service.map(|(_, slot, _)| slot).collect()
    }

    /// Records the cause for every task that found no node. Runs after all placements of the pass.
    pub(crate) fn explain_unplaced(&mut self) {
        for group in std::mem::take(&mut self.unplaced).chunk_by(Unplaced::has_same_spec) {
            if self.explain_group(group).is_break() {
                return;
            }
        }
    }

    /// Records the causes for tasks of one service and spec version. Breaks if the plan becomes full first.
    fn explain_group(&mut self, group: &[Unplaced]) -> ControlFlow<()> {
        let (service, first_slot, version) = group[0].parts();
        // A rollback in this pass may have removed the version. The next pass then explains the slots.
        if self.state.services.get(&service.id).is_none_or(|current| !current.specs.contains_key(&version)) {
            return ControlFlow::Continue(());
        }
        let are_interchangeable =
            self.are_replicas_interchangeable(service, first_slot, version) && !partner::shares_namespaces(service);
        let mut common_cause = None;
        for unplaced in group {
            if self.is_full() {
                return ControlFlow::Break(());
            }
            let (_, slot, _) = unplaced.parts();
            if are_interchangeable && !self.cause_depends_on_history(service, slot) {
                let cause = common_cause.get_or_insert_with(|| self.explain(service, slot, version));
                self.record_cause(unplaced, cause);
            } else {
                let cause = self.explain(service, slot, version);
                self.record_cause(unplaced, &cause);
            }
        }
        ControlFlow::Continue(())
    }

    /// Dependencies and the brake treat a replica differently once it has had a node.
    fn cause_depends_on_history(&self, service: &Service, slot: &Slot) -> bool {
        (!service.spec.depends_on.is_empty() || self.state.brake.is_some())
            && self.state.tasks_in(&service.id, slot).any(|task| task.node.is_some())
    }

    fn record_cause(&mut self, unplaced: &Unplaced, cause: &Cause) {
        match unplaced {
            Unplaced::New(new_task) => {
                self.create_pending(new_task.clone(), None, Some(cause.clone()));
            }
            Unplaced::Existing(_, task) if task.status.cause.as_ref() != Some(cause) => {
                self.push(Change::Explain { task: task.id.clone(), cause: cause.clone() });
            }
            Unplaced::Existing(..) => {}
        }
    }

    /// Why the slot's task cannot be placed with the capacity that is left.
    fn explain(&mut self, service: &Service, slot: &Slot, version: Version) -> Cause {
        let partner_node = match self.check_placement(service, slot, version, StartTime::Now { lost: None }) {
            Ok(node) => node,
            Err(cause) => return cause,
        };
        let required_node =
            partner_node.or_else(|| colocation::common_node(&self.state, self.capacity.hosts(), service, slot));
        let rejections = match Requirements::new(&self.state, service, slot, version) {
            Some(requirements) => self.capacity.hosts().explain(&requirements.restricted_to(required_node.as_ref())),
            None => Vec::new(),
        };
        Cause::NoNode { rejections }
    }
}
