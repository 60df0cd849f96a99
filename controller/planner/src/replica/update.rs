//! Decides the phase of a service's update, which says whether its latest version works. The inputs are the replicas'
//! conditions and the update policy, and the phase is not stored. A pause or a canary does not change the phase: it
//! only limits how many replicas are updated.
//!
//! | from | when | to |
//! |---|---|---|
//! | any | the spec changes, or the service is restarted or rolled back | `Advancing` |
//! | `Advancing` | a batch of replicas is replaced | `Trying` |
//! | `Trying` | they have [proved the version](Update::check_proven), and others remain | `Advancing` |
//! | `Trying` | they have, and none remains | `Monitoring` |
//! | `Monitoring` | each has been up for `monitor` | `Complete` |
//! | any | more replicas crash with the version than `max_failure_ratio` allows | `Failed` |
//! | `Failed` | they have recovered | `Advancing` or `Complete` |
//!
//! A *slot* is a replica's position, such as `web.2`, and has one task for each attempt to run it. The *monitor period*
//! is the `monitor` of the update policy. A task has *lasted* once it has been up for that period.
//!
//! For example, three replicas with a probe are updated one at a time, with `monitor: 5s`. The update is `Trying` until
//! the first new task has been up for 5 s, and then `Advancing`. The version has now lasted, so for each other replica
//! the update is `Trying` only until its task is up. After the third, it is `Monitoring` for 5 s, and then `Complete`.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    cause::{Cause, StopReason},
    collect::CollectBTree,
    id::{ServiceId, ServiceName, Slot, VolumeName},
    task::{Desired, Task, TaskState},
};

use super::{
    condition::ReplicaCondition,
    desired_slots::DesiredSlots,
    partner,
    record::{Replica, Success, TaskRecord},
    stability,
};
use crate::{clock::Clock, wait::Wait};

/// Ordered from worst to best. An update has the worst phase of any of its replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum UpdatePhase {
    /// More replicas fail with the latest version than the update policy tolerates.
    Failed,
    /// A replica is being replaced, or its new task has not yet proved the version.
    Trying,
    /// No new task has to prove the version, and some replicas remain to be replaced or started.
    Advancing,
    /// The new tasks have proved the version, but one is still within its monitor period.
    Monitoring,
    /// Every replica has lasted or has completed with the latest version, except those that are skipped.
    Complete,
}

/// What happens to an update, and why. [`super::verdict`] decides it.
#[derive(Clone, Debug)]
pub(crate) enum Verdict {
    Continue,
    /// The update goes no further, and the restart policy keeps trying the new version.
    Failing,
    /// Like `Failing`. No replica is up, but none goes back to the earlier version, because the new version may have
    /// migrated the data to a format that the earlier one does not understand.
    MayHaveMigrated,
    /// Like `Failing`. The update is not rolled back, because the earlier version would share a volume with this
    /// writer.
    SecondWriter {
        volume: VolumeName,
        writer: ServiceId,
    },
    /// The earlier spec is restored, because of this failed task.
    RollBack(Arc<Task>),
    /// The update goes on hold: its failing replicas go back to the earlier version, and the others keep theirs.
    /// `awaited_peers` are the stack's other services whose unfinished updates may have caused the failure.
    Hold {
        failure: Option<Cause>,
        awaited_peers: BTreeSet<ServiceName>,
    },
    /// The update is on hold until a user retries it.
    Held,
    /// The update is on hold until other services have been updated.
    AwaitPeers,
    /// These services have been updated since the update failed, so it gets another attempt.
    Retry(BTreeSet<ServiceName>),
}

impl Verdict {
    pub(crate) fn is_failure(&self) -> bool {
        !matches!(self, Self::Continue)
    }

    /// Whether the failed update is due for a retry, or waits for other services' updates to get one.
    pub(crate) fn awaits_retry(&self) -> bool {
        match self {
            Self::Hold { awaited_peers, .. } => !awaited_peers.is_empty(),
            verdict => matches!(verdict, Self::AwaitPeers | Self::Retry(_)),
        }
    }
}

/// The state of a service's update, with the records that it was derived from.
#[derive(Debug)]
pub(crate) struct Update {
    pub(crate) verdict: Verdict,
    pub(crate) phase: UpdatePhase,
    /// How soon the phase may improve without any event.
    pub(crate) changes_in: Option<Duration>,
    /// The last crash of each replica that fails because of the latest version.
    pub(super) failures: BTreeMap<Slot, Arc<Task>>,
    /// The replicas that were failing before this update, with a version that works in other replicas.
    pub(crate) broken_before: BTreeSet<Slot>,
    /// The failing replicas that the update does not wait for: those broken before, and those that its policy
    /// tolerates.
    pub(crate) skipped: BTreeSet<Slot>,
    /// A replica has been up with the latest version for the monitor period.
    pub(crate) has_lasted: bool,
    /// The same task spec has already run for the monitor period, as before a restart of the service.
    /// See [`stability::has_been_stable`]. Determined only while a replica is within its monitor period.
    pub(super) has_been_stable: bool,
    /// The desired replicas that have had a task, in order.
    pub(crate) replicas: Vec<Replica>,
}

impl Update {
    /// Derives the phase and the failures. The verdict stays `Continue` until [`super::verdict::judge`] replaces it.
    pub(super) fn new(state: &ClusterState, service: &Service, desired: &DesiredSlots, clock: &Clock) -> Self {
        let replicas = Replica::all(state, service, &desired.slots(), clock);
        let mut updated = state.tasks_of(&service.id).filter(|task| task.spec_version == service.spec_version);
        let lacks_replicas = replicas.len() < desired.count() as usize;
        // A task is new while it is up and within its monitor period.
        let is_new = |record: &TaskRecord| record.condition.is_up() && !record.monitor_left(service).is_zero();
        let has_new_replica = replicas.iter().any(|replica| is_new(&replica.serving) || is_new(&replica.newest));
        let mut update = Self {
            has_been_stable: has_new_replica && stability::has_been_stable(state, service, clock),
            phase: if lacks_replicas { UpdatePhase::Advancing } else { UpdatePhase::Complete },
            verdict: Verdict::Continue,
            changes_in: None,
            failures: BTreeMap::new(),
            broken_before: broken_before(state, service, &replicas, clock),
            skipped: BTreeSet::new(),
            has_lasted: updated.any(|task| TaskRecord::new(state, service, task, clock).success == Success::Lasted),
            replicas: Vec::new(),
        };
        for replica in &replicas {
            update.add_replica(state, service, replica, clock);
        }
        let failure_count = update.failures.len().try_into().unwrap_or(u32::MAX);
        if service.update_policy().tolerates(failure_count, desired.count()) {
            update.skipped.extend(update.failures.keys().cloned());
        } else {
            update.phase = UpdatePhase::Failed;
        }
        Self { replicas, ..update }
    }

    /// Counts the replica as skipped or as a failure, or else lowers the update's phase to the replica's.
    fn add_replica(&mut self, state: &ClusterState, service: &Service, replica: &Replica, clock: &Clock) {
        let (phase, improves_in) = self.phase_of_task(state, service, &replica.current, clock);
        self.changes_in = [self.changes_in, improves_in].into_iter().flatten().min();
        let slot = replica.slot();
        match &replica.failure {
            Some(_) if self.broken_before.contains(slot) => _ = self.skipped.insert(slot.clone()),
            Some(crash) => _ = self.failures.insert(slot.clone(), Arc::clone(crash)),
            None => self.phase = self.phase.min(phase),
        }
    }

    /// The phase that the update has in one slot, and how soon that improves if the task keeps running.
    fn phase_of_task(
        &self,
        state: &ClusterState,
        service: &Service,
        record: &TaskRecord,
        clock: &Clock,
    ) -> (UpdatePhase, Option<Duration>) {
        let task = &record.task;
        if task.spec_version != service.spec_version {
            // The task has another version. If it was told to stop for the update, its replacement has begun.
            let is_replaced = task.desired == Desired::Stop(StopReason::Updated);
            return (if is_replaced { UpdatePhase::Trying } else { UpdatePhase::Advancing }, None);
        }
        if is_inconclusive(state, service, task, clock) {
            let has_completed = task.status.state.is_terminal();
            return (if has_completed { UpdatePhase::Complete } else { UpdatePhase::Advancing }, None);
        }
        match (self.check_proven(service, record), record.monitor_left(service)) {
            (Err(wait), _) => (UpdatePhase::Trying, wait.time_left()),
            (Ok(()), Duration::ZERO) => (UpdatePhase::Complete, None),
            (Ok(()), left) => (UpdatePhase::Monitoring, Some(left)),
        }
    }

    /// Whether the task counts as working before its monitor period has ended, because its spec has been stable.
    pub(crate) fn trusts(&self, record: &TaskRecord) -> bool {
        self.has_been_stable && stability::shows_that_it_works(record)
    }

    /// In how many replicas the latest version works, or once did.
    pub(crate) fn working_replicas(&self, service: &Service) -> usize {
        let newest = self.replicas.iter().map(|replica| &replica.newest);
        newest
            .filter(|record| record.task.spec_version == service.spec_version && record.success >= Success::Confirmed)
            .count()
    }

    /// Whether this task of the latest version has run for long enough that the update may continue. The error says
    /// what the update waits for.
    pub(crate) fn check_proven(&self, service: &Service, record: &TaskRecord) -> Result<(), Wait> {
        let task = &record.task;
        let left = match record.condition {
            // The task follows a failure of its replica, so it must stay up until the replica counts as recovered.
            ReplicaCondition::Recovering { left, .. } => left,
            // The task has no probe, so only its uptime shows that it works. While a failure would roll the update back
            // automatically, every such task must last for the monitor period, not only the first.
            ReplicaCondition::Monitored { left } if service.rollout.is_on_trial() => left,
            condition if !condition.is_up() => return Err(Wait::Up(Arc::clone(task))),
            // Once one replica has been up for the monitor period, the later ones need only be up.
            _ if self.has_lasted || self.trusts(record) => Duration::ZERO,
            // The first replica must last for the monitor period even if its probe has passed, so that a program that
            // crashes after a moment affects only one batch.
            _ => record.monitor_left(service),
        };
        if left.is_zero() { Ok(()) } else { Err(Wait::Monitor { task: Arc::clone(task), left }) }
    }
}

/// Why a slot has a second task, which will take over from the older one.
#[derive(Clone, Copy)]
pub(crate) enum Handover<'a> {
    /// The new task has another spec version.
    Update,
    /// This older task has the same version, and must leave its node.
    Eviction(&'a Arc<Task>),
    /// The older task has the same version, and could also stay.
    Rebalancing,
}

/// Whether a slot's second task, `newest`, may take over, so that the older task can be stopped. The error has the
/// remaining time if `newest` only has to keep running, and `None` if it is not up.
pub(crate) fn check_handover(
    state: &ClusterState,
    service: &Service,
    update: &Update,
    newest: &Arc<Task>,
    handover: Handover<'_>,
    clock: &Clock,
) -> Result<(), Option<Duration>> {
    let record = TaskRecord::new(state, service, newest, clock);
    let is_stable = |task| TaskRecord::new(state, service, task, clock).condition == ReplicaCondition::Stable;
    match (handover, record.condition) {
        (Handover::Update, _) => update.check_proven(service, &record).map_err(|wait| wait.time_left()),
        (_, ReplicaCondition::Stable) => Ok(()),
        // The older task must leave its node and is not stable either, so nothing is gained by waiting for the monitor
        // period of the new one. A stable task is replaced only by a stable one.
        (Handover::Eviction(older), ReplicaCondition::Monitored { .. }) if !is_stable(older) => Ok(()),
        (_, condition) => Err(condition.stable_in()),
    }
}

/// Whether the task is not running for a reason that is no fault of its spec: it has completed, it is a slot's first
/// task and has no node, or it has no partner to share namespaces with.
pub(crate) fn is_inconclusive(state: &ClusterState, service: &Service, task: &Task, clock: &Clock) -> bool {
    if task.status.state.is_terminal() {
        return task.status.state == TaskState::Complete && !state.restarts(service, task);
    }
    let is_unplaced_first_task = task.node.is_none() && task.replaces.is_none();
    is_unplaced_first_task || partner::will_never_exist(state, task, clock)
}

/// The slots that keep failing with an earlier version that works in other slots, so that the update is not to blame.
///
/// A replica whose version works nowhere is not among them, because an earlier update has broken it. If the next update
/// skipped that replica and were faulty too, it would break one more.
///
/// For example, `web.3` crashes repeatedly with version 1, while `web.1` and `web.2` are stable with it. If `web.3`
/// also crashes with version 2, the update skips it and does not fail.
fn broken_before(state: &ClusterState, service: &Service, replicas: &[Replica], clock: &Clock) -> BTreeSet<Slot> {
    let records = state.tasks_of(&service.id).map(|task| TaskRecord::new(state, service, task, clock));
    let stable = records.filter(|record| record.condition == ReplicaCondition::Stable);
    let working_versions = LazyCell::new(|| stable.map(|record| record.task.spec_version).collect_set());
    let mut slots = BTreeSet::new();
    for Replica { newest, .. } in replicas {
        let version = newest.task.spec_version;
        let is_broken_now = version != service.spec_version && newest.is_broken && working_versions.contains(&version);
        // The slot was already broken when its update began, and no task has lasted in it since.
        let has_not_recovered = newest.task.past.was_broken && newest.success < Success::Lasted;
        if is_broken_now || has_not_recovered {
            slots.insert(newest.task.slot.clone());
        }
    }
    slots
}
