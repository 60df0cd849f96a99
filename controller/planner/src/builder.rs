//! Builds a plan: holds the changes so far, and the state and free node capacity after them. Each step therefore sees
//! what the earlier ones have decided.

pub(crate) mod gate;
mod placement;
mod preparation;

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use roster_controller_core::state::{ClusterState, Service, command::Change};
use roster_model::{
    cause::{Cause, Unmet},
    id::{NodeId, ServiceId, Slot, TaskId, Version},
    task::{PastRuns, Task},
    time::Timestamp,
};

use self::{placement::Unplaced, preparation::Preparations};
use super::{
    MAX_CHANGES, Plan,
    cache::PlanCache,
    clock::Clock,
    locality::placement::{ServiceSlots, on_unschedulable_nodes},
    policy::budget::{Budget, Disruption},
    replica::{
        depends_on::{self, Start},
        desired_slots::DesiredSlots,
        former_writers::FormerWriters,
        lost::{Reachability, reachability},
        partner::Partner,
        spec_version,
        update::Update,
        verdict::judge,
    },
    scheduler::{Hosts, Requirements},
    wait::Wait,
};

/// This many characters of a cause count as one change toward `MAX_CHANGES`.
const CAUSE_UNIT: usize = 64;

pub(crate) struct PlanBuilder {
    /// The state after the changes so far.
    pub(crate) state: ClusterState,
    pub(crate) capacity: FreeCapacity,
    pub(crate) clock: Clock,
    cache: PlanCache,
    base: Version,
    changes: Vec<Change>,
    weight: usize,
    next_wake: Option<Timestamp>,
    task_ids: TaskIdGenerator,
    unplaced: Vec<Unplaced>,
    /// The service and spec version for which no node or no address was found. Both only get scarcer during a pass, so
    /// retrying is pointless. The exception is a task that is orphaned, which frees its addresses.
    last_shortage: Option<(ServiceId, Version, placement::Shortage)>,
    /// Cache of the unmet dependencies, by service, spec version and whether the start is a repair.
    unmet_dependencies: BTreeMap<(ServiceId, Version, bool), Vec<Unmet>>,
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
    cached_hosts: Arc<Hosts>,
    hosts: OnceCell<Hosts>,
}

impl FreeCapacity {
    pub(crate) fn hosts(&self) -> &Hosts {
        self.hosts.get_or_init(|| self.cached_hosts.updated(&self.state))
    }

    fn reserve(&mut self, state: &ClusterState, requirements: &Requirements<'_>) -> Option<NodeId> {
        self.hosts();
        self.hosts.get_mut()?.reserve(state, requirements)
    }

    fn reserve_previous_node(&mut self, state: &ClusterState, requirements: &Requirements<'_>) -> Option<NodeId> {
        self.hosts();
        self.hosts.get_mut()?.reserve_previous_node(state, requirements)
    }
}

/// A task to create for a slot.
#[derive(Clone)]
pub(crate) struct NewTask {
    pub(crate) service: Arc<Service>,
    pub(crate) slot: Slot,
    /// The task's spec version.
    pub(crate) version: Version,
    /// The slot's consecutive failures before this task.
    pub(crate) attempt: u32,
    pub(crate) replaces: Option<TaskId>,
}

impl PlanBuilder {
    pub(crate) fn new(state: &ClusterState, clock: &Clock, seed: u64, cache: PlanCache) -> Self {
        Self {
            state: state.clone(),
            capacity: FreeCapacity {
                state: state.clone(),
                cached_hosts: Arc::clone(&cache.hosts),
                hosts: OnceCell::new(),
            },
            clock: clock.clone(),
            cache,
            base: state.plan_base,
            changes: Vec::new(),
            weight: 0,
            next_wake: None,
            task_ids: TaskIdGenerator(Random(seed)),
            unplaced: Vec::new(),
            last_shortage: None,
            unmet_dependencies: BTreeMap::new(),
            on_unschedulable_nodes: OnceCell::new(),
            updates: BTreeMap::new(),
            preparations: Preparations::default(),
            former_writers: OnceCell::new(),
        }
    }

    /// Forgets the cached results that the changes so far may have outdated.
    pub(crate) fn clear_cached_results(&mut self) {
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
        // The phase is expensive, and its changes need a wake-up only if the version depends on it.
        let phase = || {
            let update = cached_update(&mut self.updates, &self.state, service, &self.clock);
            changes_in = update.changes_in;
            update.phase
        };
        let version = spec_version::next_version(&self.state, service, last, &self.clock, phase);
        if let Some(left) = changes_in {
            self.wake_in(left);
        }
        match last {
            Some(last) if version != last.spec_version && self.may_change_version(service, last).is_err() => {
                last.spec_version
            }
            _ => version,
        }
    }

    /// Whether the slot may switch to the latest version now. A replica that could restart with its old version does so
    /// until the latest can start, as during a download or a migration.
    pub(crate) fn may_change_version(&mut self, service: &Service, last: &Arc<Task>) -> Result<(), Wait> {
        if !spec_version::can_keep_version(&self.state, service, last, &self.clock) {
            return Ok(());
        }
        self.check_dependencies(service, service.spec_version, false).map_err(Wait::Dependencies)?;
        let mut hosts = self.projected_hosts(service);
        let prepared = self.prepare(&mut hosts, service, last, service.spec_version, true);
        let is_preparing = matches!(prepared, Err(Wait::Preparation(_)));
        if is_preparing && !spec_version::runs_during_preparation(&self.state, service, last, &self.clock) {
            return Ok(());
        }
        prepared
    }

    pub(crate) fn budget(&self, service: &Service, disruption: Disruption<'_>) -> Budget {
        Budget::new(&self.state, service, disruption, &self.unplaced_slots(service), &self.clock)
    }

    /// Whether the service is steady: it needs no change, except perhaps rebalancing.
    pub(crate) fn is_steady(&self, service: &ServiceId) -> bool {
        self.cache.is_steady(&self.state, service)
    }

    /// The slots that may need a change, in order, if the service has only its desired slots and all of them, and no
    /// outdated task. `None` if every slot must be visited.
    pub(crate) fn unsteady_slots(&self, service: &Service, desired: &DesiredSlots) -> Option<Vec<Slot>> {
        #[cfg(any(test, feature = "test-support"))]
        if self.cache.visits_everything {
            return None;
        }
        let tasks = self.state.task_snapshot(&service.id);
        if !tasks.all_run(service.spec_version) || !desired.are_filled(&tasks) {
            return None;
        }
        let at_risk = self.on_unschedulable_nodes.get_or_init(|| on_unschedulable_nodes(&self.state));
        // Visiting the last slot requests another pass if an earlier slot has filled the plan.
        let slots = tasks.unsteady().chain(tasks.slots().next_back()).map(|(slot, _)| slot);
        let slots: BTreeSet<&Slot> = slots.chain(at_risk.get(&service.id).into_iter().flatten()).collect();
        Some(slots.into_iter().cloned().collect())
    }

    pub(crate) fn is_in_desired_state(&self, service: &Arc<Service>) -> bool {
        self.cache.is_in_desired_state(&self.state, service)
    }

    pub(crate) fn uneven_services(&self) -> Vec<Arc<Service>> {
        self.cache.uneven_services(&self.state)
    }

    /// Adds the change to the plan, and applies it to `self.state`.
    pub(crate) fn push(&mut self, change: Change) {
        if matches!(change, Change::OrphanTask { .. }) {
            self.last_shortage = None;
        }
        self.weight += weight(&change);
        self.state.apply_change_silently(self.clock.now, &change);
        self.changes.push(change);
    }

    /// Whether the plan has reached its size limit. If so, requests another pass at once for the remaining work.
    pub(crate) fn is_full(&mut self) -> bool {
        let is_full = self.weight >= MAX_CHANGES;
        if is_full {
            self.wake_in(Duration::ZERO);
        }
        is_full
    }

    /// Requests another pass after this time at the latest.
    pub(crate) fn wake_in(&mut self, time: Duration) {
        let moment = self.clock.now.plus(time);
        self.next_wake = Some(self.next_wake.map_or(moment, |next_wake| next_wake.min(moment)));
    }

    pub(crate) fn wake_after(&mut self, wait: &Wait) {
        if let Some(left) = wait.time_left() {
            self.wake_in(left);
        }
    }

    pub(crate) fn create_on(&mut self, new_task: NewTask, node: NodeId) {
        let (service, slot, version) = (Arc::clone(&new_task.service), new_task.slot.clone(), new_task.version);
        let task = self.create_pending(new_task, None, None);
        self.assign(task, &service, &slot, version, node);
    }

    pub(crate) fn create_pending(
        &mut self,
        new_task: NewTask,
        not_before: Option<Timestamp>,
        cause: Option<Cause>,
    ) -> TaskId {
        let task = self.task_ids.next(&self.state);
        let past = self.past_runs(&new_task);
        self.push(Change::CreateTask {
            past,
            task: task.clone(),
            service: new_task.service.id.clone(),
            slot: new_task.slot,
            spec_version: new_task.version,
            not_before,
            attempt: new_task.attempt,
            replaces: new_task.replaces,
            cause,
        });
        task
    }

    fn past_runs(&mut self, NewTask { service, slot, version, replaces, .. }: &NewTask) -> PastRuns {
        let Some(last) = replaces.as_ref().and_then(|last| self.state.tasks.get(last)) else {
            return PastRuns {
                can_fall_back: crate::replica::fallback::is_safe_in_new_slot(service),
                ..PastRuns::default()
            };
        };
        let mut past = spec_version::past_runs(&self.state, service, last, *version, &self.clock);
        if last.spec_version != *version {
            past.was_broken = self.update(service).broken_before.contains(slot);
        }
        past
    }

    fn assign(&mut self, task: TaskId, service: &Service, slot: &Slot, version: Version, node: NodeId) {
        let shares_with = match Partner::find(&self.state, service, slot, version) {
            Partner::Runs { task, .. } => Some(task.id.clone()),
            Partner::None | Partner::Missing(_) => None,
        };
        self.push(Change::AssignTask { task, node, shares_with });
    }

    /// Whether the task's node is reachable. True for an unassigned task.
    pub(crate) fn is_reachable(&self, task: &Task) -> bool {
        matches!(reachability(&self.state, &self.clock, task), Reachability::Reachable)
    }

    /// Whether the dependencies allow the slot's next task to start.
    pub(crate) fn check_start_order(&mut self, service: &Service, slot: &Slot, version: Version) -> Result<(), Cause> {
        let is_repair =
            !service.spec.depends_on.is_empty() && depends_on::is_repair(&self.state, service, slot, version);
        self.check_dependencies(service, version, is_repair).map_err(|unmet| Cause::Dependencies { unmet })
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
            .unmet_dependencies
            .entry((service.id.clone(), version, is_repair))
            .or_insert_with(|| {
                let start = if is_repair { Start::Repair } else { Start::planned(&self.state, service, version) };
                depends_on::unmet(&self.state, service, start, &self.clock)
            })
            .clone();
        if is_repair && let Some(left) = depends_on::repair_time_left(&self.state, service, &unmet, &self.clock) {
            self.wake_in(left);
        }
        if unmet.is_empty() { Ok(()) } else { Err(unmet) }
    }

    /// The plan, and the hosts if the pass needed them.
    pub(crate) fn finish(self) -> (Plan, Option<Hosts>) {
        let plan = Plan {
            base: self.base,
            at: self.clock.now,
            changes: self.changes,
            preparations: self.preparations.needed,
            next_wake: self.next_wake,
        };
        (plan, self.capacity.hosts.into_inner())
    }
}

fn cached_update(
    cache: &mut BTreeMap<ServiceId, Arc<Update>>,
    state: &ClusterState,
    service: &Service,
    clock: &Clock,
) -> Arc<Update> {
    let compute = || Arc::new(judge(state, service, &DesiredSlots::new(state, service, clock), clock));
    Arc::clone(cache.entry(service.id.clone()).or_insert_with(compute))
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
        | Change::MarkWorking { .. }
        | Change::KeepEarlier { .. }
        | Change::ForgetPreparations { .. }
        | Change::HoldUpdate { .. }
        | Change::RetryUpdate { .. }
        | Change::HandleTask { .. }
        | Change::ReleaseVolume { .. }
        | Change::Balanced { .. } => None,
    };
    let length = match cause {
        // The message groups the nodes, but the change stores each of them.
        Some(Cause::NoNode { rejections }) => {
            rejections.iter().map(|rejection| format!("{} {}; ", rejection.node, rejection.reason).len()).sum::<usize>()
        }
        _ => cause.map_or(0, |cause| cause.to_string().len()),
    };
    1 + length / CAUSE_UNIT
}

/// Generates task ids of ten letters and digits from a seed.
struct TaskIdGenerator(Random);

impl TaskIdGenerator {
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
