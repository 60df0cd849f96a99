//! A plan under construction: the changes so far, and the state and free node capacity after them.

pub(crate) mod gate;
mod preparation;

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use roster_controller_core::{
    protocol::SAFE_UPDATES,
    state::{ClusterState, Service, command::Change},
};
use roster_model::{
    cause::{Cause, Unmet},
    id::{NodeId, ServiceId, Slot, TaskId, Version},
    task::{PastRuns, Task},
    time::Timestamp,
};

use self::preparation::Preparations;
use super::{
    MAX_CHANGES, Plan,
    cache::PlanCache,
    clock::Clock,
    locality::{
        members,
        placement::{self, ServiceSlots},
        volumes,
    },
    policy::{
        budget::{Budget, Disruption},
        depends_on::{self, Start},
        spec_version,
        update::Update,
        wait::Wait,
    },
    replica::{
        brake,
        desired_slots::DesiredSlots,
        former_writers::FormerWriters,
        history::{self, Exit},
        lost::{Reachability, reachability},
        partner::{self, Partner},
        replacement,
    },
    scheduler::{Hosts, Requirements, colocation},
};

/// This many characters of a cause count as one change toward `MAX_CHANGES`.
const CAUSE_UNIT: usize = 64;

pub(crate) struct Draft {
    /// The state after the changes so far.
    pub(crate) state: ClusterState,
    pub(crate) room: FreeCapacity,
    pub(crate) clock: Clock,
    memory: PlanCache,
    base: Version,
    changes: Vec<Change>,
    weight: usize,
    wake: Option<Timestamp>,
    ids: Ids,
    unplaced: Vec<Unplaced>,
    /// The service and spec version for which no node was found. Free capacity only shrinks during a pass, so retrying
    /// is pointless.
    refused: Option<(ServiceId, Version)>,
    /// Cache of the unmet dependencies, by service, spec version and whether the start is a repair.
    waiting: BTreeMap<(ServiceId, Version, bool), Vec<Unmet>>,
    on_unschedulable_nodes: OnceCell<ServiceSlots>,
    /// Cached, so that all idle slots of a service get the same version.
    updates: BTreeMap<ServiceId, Arc<Update>>,
    preparations: Preparations,
    former_writers: OnceCell<FormerWriters>,
}

/// The nodes' free capacity after the assignments so far. Only shrinks during a pass.
///
/// Computed lazily, when a task first needs a node, because most passes place no task.
pub(crate) struct FreeCapacity {
    /// The state at the start of the pass.
    state: ClusterState,
    /// The hosts of the last pass that needed them.
    earlier: Arc<Hosts>,
    hosts: OnceCell<Hosts>,
}

impl FreeCapacity {
    pub(crate) fn hosts(&self) -> &Hosts {
        self.hosts.get_or_init(|| self.earlier.updated(&self.state))
    }

    fn take(&mut self, state: &ClusterState, ask: &Requirements<'_>) -> Option<NodeId> {
        self.hosts();
        self.hosts.get_mut()?.take(state, ask)
    }

    fn take_previous_node(&mut self, state: &ClusterState, ask: &Requirements<'_>) -> Option<NodeId> {
        self.hosts();
        self.hosts.get_mut()?.take_previous_node(state, ask)
    }
}

/// A task to create for a slot.
pub(crate) struct Creation {
    pub(crate) service: Arc<Service>,
    pub(crate) slot: Slot,
    /// The task's spec version.
    pub(crate) version: Version,
    pub(crate) attempt: u32,
    pub(crate) replaces: Option<TaskId>,
}

/// A task that found no node. Its cause is determined at the end of the pass, when the remaining capacity is known.
enum Unplaced {
    New(Creation),
    Existing(Arc<Task>),
}

impl Draft {
    pub(crate) fn new(state: &ClusterState, clock: &Clock, seed: u64, memory: PlanCache) -> Self {
        Self {
            state: state.clone(),
            room: FreeCapacity { state: state.clone(), earlier: Arc::clone(&memory.hosts), hosts: OnceCell::new() },
            clock: clock.clone(),
            memory,
            base: state.plan_base,
            changes: Vec::new(),
            weight: 0,
            wake: None,
            ids: Ids(Random(seed)),
            unplaced: Vec::new(),
            refused: None,
            waiting: BTreeMap::new(),
            on_unschedulable_nodes: OnceCell::new(),
            updates: BTreeMap::new(),
            preparations: Preparations::default(),
            former_writers: OnceCell::new(),
        }
    }

    /// Forgets the cached results that the changes so far may have outdated.
    pub(crate) fn refresh(&mut self) {
        self.updates.clear();
        self.former_writers.take();
    }

    /// The service's update, as it was when this pass first needed it.
    pub(crate) fn update(&mut self, service: &Service) -> Arc<Update> {
        cached_update(&mut self.updates, &self.state, service, &self.clock)
    }

    /// The spec version for the task that follows `last`, or for a new slot.
    pub(crate) fn next_version(&mut self, service: &Service, last: Option<&Arc<Task>>) -> Version {
        let mut changes_in = None;
        let phase = || {
            let update = cached_update(&mut self.updates, &self.state, service, &self.clock);
            changes_in = update.changes_in;
            update.phase
        };
        let version = spec_version::next_version(&self.state, service, last.map(Arc::as_ref), phase);
        changes_in.into_iter().for_each(|left| self.wake_in(left));
        match last {
            Some(last) if version != last.spec_version && self.may_change_version(service, last).is_err() => {
                last.spec_version
            }
            _ => version,
        }
    }

    /// A replica that could restart as it is does not take the latest version before that can start, as during a download
    /// or a migration.
    pub(crate) fn may_change_version(&mut self, service: &Service, last: &Arc<Task>) -> Result<(), Wait> {
        if !spec_version::can_keep_version(&self.state, service, last, &self.clock) {
            return Ok(());
        }
        self.check_dependencies(service, service.spec_version, false).map_err(Wait::Dependencies)?;
        let mut hosts = self.projected_hosts(service);
        let has_failed = last.attempt > 0 || history::exit(last) == Some(Exit::ByItself);
        match self.prepare(&mut hosts, service, last, service.spec_version, true) {
            // A version that has only failed is not run again to bridge the wait.
            Err(Wait::Preparation(_)) if has_failed && !history::has_lasted(service, last, &self.clock) => Ok(()),
            prepared => prepared,
        }
    }

    /// The service's slots whose next task has found no node in this pass, and may not have been created yet.
    pub(crate) fn unplaced_slots(&self, service: &Service) -> BTreeSet<&Slot> {
        let unplaced = self.unplaced.iter().filter_map(|unplaced| match unplaced {
            Unplaced::New(creation) => (creation.service.id == service.id).then_some(&creation.slot),
            Unplaced::Existing(task) => (task.service == service.id).then_some(&task.slot),
        });
        unplaced.collect()
    }

    pub(crate) fn budget(&self, service: &Service, disruption: Disruption<'_>) -> Budget {
        Budget::new(&self.state, service, disruption, &self.unplaced_slots(service), &self.clock)
    }

    /// Whether the service is steady: it needs no change, except perhaps rebalancing.
    pub(crate) fn is_steady(&self, service: &ServiceId) -> bool {
        self.memory.is_steady(&self.state, service)
    }

    /// The slots that may need a change, in order, if the service has only its desired slots and all of them, and no
    /// outdated task. `None` if every slot must be visited.
    pub(crate) fn unsteady_slots(&self, service: &Service, wanted: &DesiredSlots) -> Option<Vec<Slot>> {
        #[cfg(any(test, feature = "test-support"))]
        if self.memory.is_thorough {
            return None;
        }
        let tasks = self.state.tasks_now(&service.id);
        if !tasks.all_run(service.spec_version) || !wanted.are_filled(&tasks) {
            return None;
        }
        let at_risk = self.on_unschedulable_nodes.get_or_init(|| placement::on_unschedulable_nodes(&self.state));
        // Visiting the last slot requests another pass if an earlier slot has filled the plan.
        let slots = tasks.unsteady().chain(tasks.slots().next_back()).map(|(slot, _)| slot);
        let slots: BTreeSet<&Slot> = slots.chain(at_risk.get(&service.id).into_iter().flatten()).collect();
        Some(slots.into_iter().cloned().collect())
    }

    pub(crate) fn runs_as_wanted(&self, service: &Arc<Service>) -> bool {
        self.memory.runs_as_wanted(&self.state, service)
    }

    pub(crate) fn uneven(&self) -> Vec<Arc<Service>> {
        self.memory.uneven(&self.state)
    }

    pub(crate) fn push(&mut self, change: Change) {
        self.weight += weight(&change);
        self.state.apply_change_silently(self.clock.now, &change);
        self.changes.push(change);
    }

    /// Whether the plan has reached its size limit. If so, requests another pass at once for the remaining work.
    pub(crate) fn full(&mut self) -> bool {
        let full = self.weight >= MAX_CHANGES;
        if full {
            self.wake_in(Duration::ZERO);
        }
        full
    }

    pub(crate) fn wake_in(&mut self, time: Duration) {
        let moment = self.clock.now.plus(time);
        self.wake = Some(self.wake.map_or(moment, |wake| wake.min(moment)));
    }

    pub(crate) fn wake_after(&mut self, wait: &Wait) {
        wait.time_left().into_iter().for_each(|left| self.wake_in(left));
    }

    /// Creates a task and assigns it at once if a node can take it.
    pub(crate) fn create(&mut self, creation: Creation) {
        match self.find_node(&creation.service, &creation.slot, creation.version) {
            Some(node) => self.create_on(creation, node),
            None => self.unplaced.push(Unplaced::New(creation)),
        }
    }

    pub(crate) fn create_on(&mut self, creation: Creation, node: NodeId) {
        let (service, slot, version) = (Arc::clone(&creation.service), creation.slot.clone(), creation.version);
        let task = self.create_pending(creation, None, None);
        self.assign(task, &service, &slot, version, node);
    }

    pub(crate) fn create_pending(
        &mut self,
        creation: Creation,
        not_before: Option<Timestamp>,
        cause: Option<Cause>,
    ) -> TaskId {
        let task = self.ids.next(&self.state);
        let past = self.past_runs(&creation);
        self.push(Change::CreateTask {
            past,
            task: task.clone(),
            service: creation.service.id.clone(),
            slot: creation.slot,
            spec_version: creation.version,
            not_before,
            attempt: creation.attempt,
            replaces: creation.replaces,
            cause,
        });
        task
    }

    fn past_runs(&mut self, Creation { service, slot, version, replaces, .. }: &Creation) -> PastRuns {
        match replaces.as_ref().and_then(|last| self.state.tasks.get(last)) {
            Some(last) if last.spec_version == *version => history::past_runs(&self.state, service, last, &self.clock),
            Some(_) if self.state.controllers_support(SAFE_UPDATES) => {
                PastRuns { was_broken: self.update(service).broken_before.contains(slot), ..PastRuns::default() }
            }
            Some(_) | None => PastRuns::default(),
        }
    }

    /// Assigns a pending task to a node.
    pub(crate) fn place(&mut self, service: &Arc<Service>, task: &Arc<Task>) {
        match self.find_node(service, &task.slot, task.spec_version) {
            Some(node) => self.assign(task.id.clone(), service, &task.slot, task.spec_version, node),
            None => self.unplaced.push(Unplaced::Existing(Arc::clone(task))),
        }
    }

    fn assign(&mut self, task: TaskId, service: &Service, slot: &Slot, version: Version, node: NodeId) {
        let shares_with = match Partner::of(&self.state, service, slot, version) {
            Partner::Runs { task, .. } => Some(task.id.clone()),
            Partner::None | Partner::Missing(_) => None,
        };
        self.push(Change::AssignTask { task, node, shares_with });
    }

    /// Whether the task's node is reachable. True for an unassigned task.
    pub(crate) fn answers(&self, task: &Task) -> bool {
        matches!(reachability(&self.state, &self.clock, task), Reachability::Known)
    }

    /// The cause to report if the slot's next task must wait for its dependencies.
    pub(crate) fn waits_for_dependencies(&mut self, service: &Service, slot: &Slot, version: Version) -> Option<Cause> {
        let is_repair =
            !service.spec.depends_on.is_empty() && depends_on::is_repair(&self.state, service, slot, version);
        self.check_dependencies(service, version, is_repair).err().map(|unmet| Cause::Dependencies { unmet })
    }

    pub(crate) fn check_dependencies(
        &mut self,
        service: &Service,
        version: Version,
        is_repair: bool,
    ) -> Result<(), Vec<Unmet>> {
        if service.spec.depends_on.is_empty() {
            return Ok(());
        }
        let unmet = self
            .waiting
            .entry((service.id.clone(), version, is_repair))
            .or_insert_with(|| unmet_dependencies(&self.state, service, version, is_repair, &self.clock))
            .clone();
        if is_repair && let Some(left) = depends_on::repair_time_left(&self.state, service, &unmet, &self.clock) {
            self.wake_in(left);
        }
        if unmet.is_empty() { Ok(()) } else { Err(unmet) }
    }

    /// Asks for another pass if a service has waited for a dependency that later steps have changed, for example by finding
    /// that it fits on no node.
    pub(crate) fn recheck_dependencies(&mut self) {
        let has_changed =
            self.waiting.iter().filter(|(_, unmet)| !unmet.is_empty()).any(|((id, version, is_repair), unmet)| {
                self.state.services.get(id).is_some_and(|service| {
                    unmet_dependencies(&self.state, service, *version, *is_repair, &self.clock) != *unmet
                })
            });
        if has_changed {
            self.wake_in(Duration::ZERO);
        }
    }

    /// Picks the best node for a task of the service and reserves capacity on it; `None` if no node fits.
    pub(crate) fn find_node(&mut self, service: &Arc<Service>, slot: &Slot, version: Version) -> Option<NodeId> {
        self.find_node_instead(service, slot, version, None)
    }

    /// Picks a node for a task that may replace a `lost` one, whose addresses then count as free.
    pub(crate) fn find_node_instead(
        &mut self,
        service: &Arc<Service>,
        slot: &Slot,
        version: Version,
        lost: Option<&Task>,
    ) -> Option<NodeId> {
        if self.waits_for_dependencies(service, slot, version).is_some()
            || self.busy_volume(service, slot, version).is_some()
            || brake::awaited_node(&self.state, &self.clock, service, slot).is_some()
        {
            return None;
        }
        let kind = (service.id.clone(), version);
        let beside = match Partner::of(&self.state, service, slot, version) {
            Partner::None => None,
            Partner::Runs { node, .. } => Some(node),
            Partner::Missing(_) => return None,
        };
        // These tasks may fit where another replica of the same service did not.
        let pinned = matches!(slot, Slot::Node(_))
            || beside.is_some()
            || service.spec.placement.max_replicas_per_node > 0
            || volumes::differ_by_slot(&self.state, service);
        let is_refused = !pinned && self.refused.as_ref() == Some(&kind);
        let placed = || self.state.tasks_in(&service.id, slot).filter(|task| task.node.is_some());
        // A job's next run is new work.
        let is_same_run = |last: &Arc<Task>| !service.spec.is_job() || last.spec_version == version;
        let restarts =
            placed().next_back().is_some_and(is_same_run) && placed().all(|task| task.status.state.is_terminal());
        if is_refused && !restarts || self.lacks_address(service, slot, version, lost).is_some() {
            return None;
        }
        let beside = beside.or_else(|| colocation::node(&self.state, self.room.hosts(), service, slot));
        let avoided = self.avoided_after_stop(service, slot, version);
        let ask =
            Requirements::of(&self.state, service, slot, version)?.beside(beside.as_ref()).avoiding(avoided.as_deref());
        let node = if is_refused { None } else { self.room.take(&self.state, &ask) };
        if node.is_none() && !pinned {
            self.refused = Some(kind);
        }
        node.or_else(|| restarts.then(|| self.room.take_previous_node(&self.state, &ask)).flatten())
    }

    /// Starts a second task of the slot on this node while the current one keeps running; false if that is not
    /// possible.
    pub(crate) fn start_beside(&mut self, service: &Arc<Service>, slot: &Slot, node: &NodeId) -> bool {
        let version = service.spec_version;
        let replaces = self.state.current_task(&service.id, slot).map(|task| task.id.clone());
        let ask = Requirements::of(&self.state, service, slot, version).map(|ask| ask.beside(Some(node)));
        let blocker =
            self.lacks_address(service, slot, version, None).or_else(|| self.busy_volume(service, slot, version));
        let taken = ask.filter(|_| blocker.is_none());
        if taken.and_then(|ask| self.room.take(&self.state, &ask)).is_none() {
            return false;
        }
        let creation = Creation { service: Arc::clone(service), slot: slot.clone(), version, attempt: 0, replaces };
        self.create_on(creation, node.clone());
        true
    }

    /// Records the cause for every task that found no node. Runs after all placements of the pass.
    pub(crate) fn create_unplaced(&mut self) {
        let mut explained: Option<((ServiceId, Version), Cause)> = None;
        for unplaced in std::mem::take(&mut self.unplaced) {
            if self.full() {
                return;
            }
            let (service, slot, version) = match &unplaced {
                Unplaced::New(creation) => (creation.service.clone(), creation.slot.clone(), creation.version),
                Unplaced::Existing(task) => {
                    let Some(service) = self.state.services.get(&task.service).cloned() else { continue };
                    (service, task.slot.clone(), task.spec_version)
                }
            };
            // The update may have waited for this slot to get its task.
            if matches!(unplaced, Unplaced::New(_)) && version != service.spec_version {
                self.wake_in(Duration::ZERO);
            }
            let kind = (service.id.clone(), version);
            let cause = match &explained {
                // Global, namespace-sharing and pinned tasks each need a specific node, so their causes differ.
                Some((known, cause))
                    if *known == kind
                        && matches!(slot, Slot::Replica(_))
                        && !partner::shares(&service)
                        && service.spec.depends_on.is_empty()
                        && self.state.brake.is_none()
                        && !volumes::differ_by_slot(&self.state, &service) =>
                {
                    cause.clone()
                }
                _ => self.explain(&service, &slot, version),
            };
            explained = Some((kind, cause.clone()));
            match unplaced {
                Unplaced::New(creation) => {
                    self.create_pending(creation, None, Some(cause));
                }
                Unplaced::Existing(task) if task.status.cause.as_ref() != Some(&cause) => {
                    self.push(Change::Explain { task: task.id.clone(), cause });
                }
                Unplaced::Existing(_) => continue,
            }
            // The cause decides whether the other members of a database wait for this one.
            if !members::peers(&self.state, &service).is_empty() {
                self.wake_in(Duration::ZERO);
            }
        }
    }

    fn explain(&mut self, service: &Service, slot: &Slot, version: Version) -> Cause {
        if let Some(cause) = self.waits_for_dependencies(service, slot, version) {
            return cause;
        }
        let awaited = || brake::awaited_node(&self.state, &self.clock, service, slot);
        if let Some(cause) = self.busy_volume(service, slot, version).or_else(awaited) {
            return cause;
        }
        let beside = match Partner::of(&self.state, service, slot, version) {
            Partner::None => None,
            Partner::Runs { node, .. } => Some(node),
            Partner::Missing(cause) => return cause,
        };
        if let Some(cause) = self.lacks_address(service, slot, version, None) {
            return cause;
        }
        let beside = beside.or_else(|| colocation::node(&self.state, self.room.hosts(), service, slot));
        let ask = Requirements::of(&self.state, service, slot, version).map(|ask| ask.beside(beside.as_ref()));
        let rejections = ask.map(|ask| self.room.hosts().explain(&ask)).unwrap_or_default();
        Cause::NoNode { rejections }
    }

    fn busy_volume(&self, service: &Service, slot: &Slot, version: Version) -> Option<Cause> {
        let spec = service.specs.get(&version)?;
        let moving = self.state.busy_volume(service, spec, slot);
        if moving.is_some() || !service.is_applied() || !replacement::writes_shared_data(spec) {
            return moving;
        }
        self.former_writers.get_or_init(|| FormerWriters::find(&self.state)).awaited_by(
            &self.state,
            service,
            spec,
            slot,
        )
    }

    /// The cause if another task of the slot cannot get an address on each of its networks.
    fn lacks_address(&self, service: &Service, slot: &Slot, version: Version, lost: Option<&Task>) -> Option<Cause> {
        let spec = service.specs.get(&version)?;
        // The task id does not affect whether an address is free.
        let any = TaskId::new("any").expect("letters are a name");
        self.state.addresses_for(&service.id, slot, spec, &any, lost).err()
    }

    /// The plan, and the hosts if the pass needed them.
    pub(crate) fn finish(self) -> (Plan, Option<Hosts>) {
        let plan = Plan {
            base: self.base,
            at: self.clock.now,
            changes: self.changes,
            preparations: self.preparations.needed,
            next_wake: self.wake,
        };
        (plan, self.room.hosts.into_inner())
    }
}

fn cached_update(
    cache: &mut BTreeMap<ServiceId, Arc<Update>>,
    state: &ClusterState,
    service: &Service,
    clock: &Clock,
) -> Arc<Update> {
    let compute = || Arc::new(Update::new(state, service, &DesiredSlots::of(state, service, clock), clock));
    Arc::clone(cache.entry(service.id.clone()).or_insert_with(compute))
}

fn unmet_dependencies(
    state: &ClusterState,
    service: &Service,
    version: Version,
    is_repair: bool,
    clock: &Clock,
) -> Vec<Unmet> {
    let start = if is_repair { Start::Repair } else { Start::planned(state, service, version) };
    depends_on::unmet(state, service, start, clock)
}

/// A plan is one log entry, whose size is limited, so changes with long causes weigh more.
fn weight(change: &Change) -> usize {
    let cause = match change {
        Change::CreateTask { cause, .. } => cause.as_ref(),
        Change::Explain { cause, .. }
        | Change::OrphanTask { cause, .. }
        | Change::GiveUp { cause, .. }
        | Change::RollBack { cause, .. } => Some(cause),
        Change::AssignTask { .. }
        | Change::StopTask { .. }
        | Change::RemoveTask { .. }
        | Change::ForgetService { .. }
        | Change::EndBrake
        | Change::EnableStableAddresses
        | Change::EndMaintenance { .. }
        | Change::BeginRun { .. }
        | Change::LeaveOutRuns { .. }
        | Change::Retire { .. }
        | Change::Settle { .. }
        | Change::KeepEarlier { .. }
        | Change::ForgetPreparations { .. }
        | Change::HoldUpdate { .. }
        | Change::Balanced { .. } => None,
    };
    let length = match cause {
        // The message groups the nodes, but the change stores each of them.
        Some(Cause::NoNode { rejections }) => {
            rejections.iter().map(|it| format!("{} {}; ", it.node, it.reason).len()).sum::<usize>()
        }
        _ => cause.map_or(0, |cause| cause.to_string().len()),
    };
    1 + length / CAUSE_UNIT
}

/// Generates task ids of ten letters and digits from a seed.
struct Ids(Random);

impl Ids {
    fn next(&mut self, state: &ClusterState) -> TaskId {
        loop {
            let mut rest = self.0.next();
            let mut text = String::with_capacity(10);
            for _ in 0..10 {
                let digit = u32::try_from(rest % 36).unwrap_or(0);
                text.push(char::from_digit(digit, 36).unwrap_or('0'));
                rest /= 36;
            }
            let id = TaskId::new(text).expect("letters and digits are a name");
            if !state.tasks.contains_key(&id) {
                return id;
            }
        }
    }
}

/// SplitMix64 (Steele, Lea, Flood: Fast splittable pseudorandom number generators, 2014), from its seed.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }
}
