//! The reconciler: the loop that makes this host match the assignment set.
//!
//! An event (a new set, a finished step, a container exit, a health change or a timer) marks the affected tasks dirty.
//! For each of them, [`plan`] returns the next step, which runs concurrently with the loop. Each task runs one step at
//! a time, and each kind of step has a concurrency limit across all tasks.
//!
//! Guarantees:
//! * Level-triggered. An event only indicates which task to check. Containers are listed when the agent starts and
//!   again every [`FULL_PASS`], so a lost event costs time, never correctness.
//! * A failed step is retried with backoff ([`local::RETRY`]); nothing fails silently.
//! * Reports go before work that can wait: a task's final status is sent before its container is removed.
//!
//! Deliberately absent: stopping containers when the agent stops. They belong to their shims, and the next agent adopts
//! them.

mod announcements;
pub mod backoff;
mod execute;
mod holds;
mod leader;
pub mod local;
mod notice;
mod observe;
pub mod pending_restarts;
mod permits;
pub mod plan;
mod ports;
pub mod restart;
pub mod step;
mod timings;
mod watchers;
pub mod withdrawal;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use roster_agent_containers::{Ended, Observed, Phase, Runtime, RuntimeError};
use roster_agent_health::listener::{Observation, Wait};
use roster_model::{
    assignment::{Assignment, AssignmentSet},
    cause::Cause,
    id::{TaskId, Version},
    remote::Remote,
    task::{Health, LocalRestarts, Readiness, TaskStatus},
    time::Timestamp,
};
use roster_shim::clock::BootTime;
use roster_util::error::Chain;
use roster_util::task::start_blocking;
use tokio::{
    sync::{mpsc, watch},
    task::{AbortHandle, JoinSet},
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, debug, error, info, info_span, warn};

use self::{
    execute::execute,
    local::{LocalTask, RETRY, StepOutput},
    pending_restarts::PendingRestarts,
    permits::Permits,
    plan::{DesiredTask, Partner, PlanContext},
    ports::Ports,
    step::Step,
    timings::TaskTimings,
};
use crate::{
    clock::{self, Moment},
    health::{HealthChange, KeptTraffic, readiness::ReadinessChange},
    ledger::{Journal, LedgerError, SetFile},
    metrics::Metrics,
    notice_file::NoticeFile,
    status::StatusQueue,
};

/// Interval between full listings of the containers, the safety net for lost events.
pub const FULL_PASS: Duration = Duration::from_secs(30);
/// Capacity of the channel for health changes.
const CHANNEL_CAPACITY: usize = 256;

/// This host's desired state, and where it came from.
#[derive(Clone, Debug, Default)]
pub struct DesiredState {
    pub set: Option<Arc<AssignmentSet>>,
    /// True if this agent process received the set from the controller; false if it read it from the ledger.
    pub authoritative: bool,
}

/// The latest set from the controller for which all unwanted containers have stopped.
#[derive(Clone, Debug, Default)]
pub struct Settled(pub Option<Arc<AssignmentSet>>);

/// The reconciler's dependencies.
#[derive(Debug)]
pub struct Dependencies<R> {
    pub runtime: Arc<R>,
    pub statuses: Arc<StatusQueue>,
    pub metrics: Arc<Metrics>,
    pub journal: Journal,
    pub set_file: SetFile,
    pub desired: watch::Receiver<DesiredState>,
    /// What runs on other hosts.
    pub remote: watch::Receiver<Arc<Remote>>,
    /// The version of `remote` that this host's routing reflects.
    pub applied: watch::Sender<Version>,
    pub announcements: watch::Receiver<roster_agent_network::Announcements>,
    /// The expiry of the lease for singletons, as granted by the leader.
    pub lease: watch::Receiver<Option<BootTime>>,
    /// Since when the agent has had no session with a leader.
    pub leader_lost: watch::Receiver<Option<BootTime>>,
    pub settled: watch::Sender<Settled>,
    pub run_dir: PathBuf,
}

#[derive(Debug)]
pub struct Reconciler<R> {
    deps: Dependencies<R>,
    desired: DesiredState,
    /// The lease expiry that was last passed to the runtime.
    lease_expiry: Option<BootTime>,
    /// The last result of [`plan::has_superseded_container`].
    has_superseded: bool,
    notice: NoticeFile,
    pending_restarts: PendingRestarts,
    tasks: BTreeMap<TaskId, LocalTask>,
    /// The work in progress for each of `tasks`.
    task_work: BTreeMap<TaskId, TaskWork>,
    /// The tasks that must be planned again.
    dirty: BTreeSet<TaskId>,
    /// For each task in the set, the tasks that share its namespaces.
    sharers: BTreeMap<TaskId, Vec<TaskId>>,
    /// A logical clock, incremented on every change to a task. A listing is stale for tasks that changed after it
    /// began.
    logical_clock: u64,
    ports: Ports,
    /// See [`Ports::lack_routes`].
    awaiting_routes: BTreeSet<TaskId>,
    /// Whether a write to the ledger is in progress.
    is_writing_set: bool,
    /// The set that was last written to the ledger.
    written_set: Option<Arc<AssignmentSet>>,
    /// The steps, watchers and listings in progress.
    work: JoinSet<Event>,
    health_changes: (mpsc::Sender<HealthChange>, mpsc::Receiver<HealthChange>),
    readiness_changes: (mpsc::Sender<ReadinessChange>, mpsc::Receiver<ReadinessChange>),
    permits: Permits,
}

/// The background work for one task, and what was last reported about it.
#[derive(Debug, Default)]
struct TaskWork {
    reported: Option<TaskStatus>,
    timings: TaskTimings,
    step: Option<AbortHandle>,
    /// Distinguishes the result of the current step from that of a cancelled one.
    step_number: u64,
    exit_watch: Option<AbortHandle>,
    attach_watch: Option<AbortHandle>,
    probes: Option<AbortHandle>,
    kept_traffic: Arc<KeptTraffic>,
    readiness_probes: Option<AbortHandle>,
    readiness_timer: Option<AbortHandle>,
    listener_wait: Option<Wait>,
    listener_watch: Option<AbortHandle>,
    /// When the task must be planned again if no event occurs before.
    wake: Option<BootTime>,
    /// The reconciler's `logical_clock` at the task's last change.
    changed_at: u64,
}

impl TaskWork {
    fn stop_probes(&mut self) {
        self.probes.take().inspect(AbortHandle::abort);
        self.readiness_probes.take().inspect(AbortHandle::abort);
        self.readiness_timer.take().inspect(AbortHandle::abort);
        self.listener_watch.take().inspect(AbortHandle::abort);
    }
}

/// The result of background work.
#[derive(Debug)]
enum Event {
    Finished { step: Step, number: u64, duration: Duration, result: Result<StepOutput, RuntimeError> },
    Published { step: Step, duration: Duration, result: Result<(), RuntimeError> },
    Ended { task: TaskId, ended: Ended },
    Attached { task: TaskId },
    Listener { task: TaskId, observation: Observation },
    ReadinessTimeout { task: TaskId, waited: Duration },
    Listed { started_at: u64, result: Result<Vec<Observed>, RuntimeError> },
    Written { set: Arc<AssignmentSet>, result: Result<(), LedgerError> },
}

impl<R: Runtime> Reconciler<R> {
    pub fn new(mut deps: Dependencies<R>) -> Self {
        let desired = deps.desired.borrow_and_update().clone();
        Self {
            written_set: desired.set.clone(),
            desired,
            lease_expiry: None,
            has_superseded: false,
            notice: NoticeFile::new(deps.run_dir.join(roster_proto::AGENT_NOTICE_FILE)),
            pending_restarts: PendingRestarts::load(deps.run_dir.join(pending_restarts::FILE_NAME)),
            deps,
            tasks: BTreeMap::new(),
            task_work: BTreeMap::new(),
            dirty: BTreeSet::new(),
            sharers: BTreeMap::new(),
            logical_clock: 0,
            ports: Ports::default(),
            awaiting_routes: BTreeSet::new(),
            is_writing_set: false,
            work: JoinSet::new(),
            health_changes: mpsc::channel(CHANNEL_CAPACITY),
            readiness_changes: mpsc::channel(CHANNEL_CAPACITY),
            permits: Permits::default(),
        }
    }

    /// Reconciles until shutdown. Steps in progress are then cancelled; they can safely be repeated.
    pub async fn run(mut self, shutdown: CancellationToken) {
        tokio::select! {
            () = self.adopt_containers() => {}
            () = shutdown.cancelled() => return,
        }
        self.adopt_lease();
        self.mark_all_dirty();
        let mut full_pass = tokio::time::interval_at(Instant::now() + FULL_PASS, FULL_PASS);
        full_pass.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let statuses = self.deps.statuses.clone();
        loop {
            let gathering = statuses.gather();
            self.plan_dirty_tasks();
            drop(gathering);
            self.report_settled();
            self.notice.write(self.current_notice().unwrap_or_default());
            let wake = self.next_wake();
            tokio::select! {
                () = shutdown.cancelled() => return,
                changed = self.deps.desired.changed() => match changed {
                    Ok(()) => self.adopt_set(),
                    // The session, which sends the sets, ends only when the agent exits.
                    Err(_) => return,
                },
                Ok(()) = self.deps.remote.changed() => self.adopt_remote(),
                Some(result) = self.work.join_next() => self.handle_event(result),
                Some(change) = self.health_changes.1.recv() => self.handle_health(change),
                Some(change) = self.readiness_changes.1.recv() => self.handle_readiness(change),
                Ok(()) = self.deps.lease.changed() => self.adopt_lease(),
                Ok(()) = self.deps.leader_lost.changed() => {
                    self.ports.inputs = None;
                    self.mark_all_dirty();
                }
                Ok(()) = self.deps.announcements.changed() => self.ports.inputs = None,
                confirmed = self.deps.statuses.confirmed() => self.handle_confirmed(confirmed),
                () = clock::sleep_until(wake) => self.mark_due_tasks_dirty(),
                _ = full_pass.tick() => {
                    self.start_listing();
                    self.write_set();
                    // Host processes may have bound or released ports.
                    self.ports.invalidate();
                }
            }
        }
    }

    /// The initial listing: adopts the existing containers as they are.
    async fn adopt_containers(&mut self) {
        let mut failures = 0;
        let containers = loop {
            match self.deps.runtime.list().await {
                Ok(containers) => break containers,
                Err(error) => {
                    failures += 1;
                    if failures == 1 {
                        error!("cannot list the containers of this host: {}; trying again", Chain(&error));
                    }
                    tokio::time::sleep(RETRY.delay(failures, rand::random())).await;
                }
            }
        };
        let mut running = 0;
        for Observed { task, phase, frozen, oom_kills } in containers {
            self.ensure_task(&task);
            let local = self.tasks.entry(task.clone()).or_default();
            local.observed.frozen = frozen;
            local.observed.oom_kills = oom_kills;
            match phase {
                Phase::Running(started) => {
                    running += 1;
                    let at = started.at;
                    local.adopt(started);
                    self.journal_started(&task, at);
                }
                other => local.observe(Some(other)),
            }
        }
        if running > 0 {
            info!(running, "adopted the running containers");
        }
    }

    /// Creates a task's entries if they are missing, initialized from the journal.
    fn ensure_task(&mut self, task: &TaskId) {
        if self.tasks.contains_key(task) {
            return;
        }
        let mut local = LocalTask::default();
        if let Some(record) = self.deps.journal.record(task) {
            local.observed.started = record.started;
            local.observed.outcome = record.outcome.clone();
            local.observed.restarts = record.restarts.clone();
            local.observed.is_restarting = record.restarts.is_some() && self.pending_restarts.tasks.contains(task);
            local.observed.checks.post_started = record.post_started;
            local.observed.checks.ready.ready = record.ready == Some(true);
        }
        self.tasks.insert(task.clone(), local);
        self.task_work.insert(task.clone(), TaskWork::default());
    }

    fn mark_all_dirty(&mut self) {
        if let Some(set) = self.desired.set.clone() {
            self.sharers.clear();
            for (task, assignment) in &set.tasks {
                self.ensure_task(task);
                if let Some(partner) = &assignment.shares_with {
                    self.sharers.entry(partner.clone()).or_default().push(task.clone());
                }
            }
        }
        self.dirty.extend(self.tasks.keys().cloned());
    }

    fn adopt_set(&mut self) {
        self.desired = self.deps.desired.borrow_and_update().clone();
        if let Some(set) = &self.desired.set {
            self.deps.metrics.generation(set.generation.0);
            debug!(generation = set.generation.0, tasks = set.tasks.len(), "a new assignment set");
        }
        self.adopt_lease();
        self.mark_all_dirty();
        self.write_set();
    }

    /// Writes the set to the ledger in the background. Sets that arrive in quick succession are coalesced into one
    /// write.
    fn write_set(&mut self) {
        let Some(set) = &self.desired.set else { return };
        if self.is_writing_set || self.written_set.as_ref().is_some_and(|written_set| Arc::ptr_eq(written_set, set)) {
            return;
        }
        self.is_writing_set = true;
        let (file, set) = (self.deps.set_file.clone(), set.clone());
        self.work.spawn(start_blocking(move || {
            let result = file.write(&set);
            Event::Written { set, result }
        }));
    }

    fn start_listing(&mut self) {
        let (runtime, started_at) = (self.deps.runtime.clone(), self.logical_clock);
        self.work.spawn(async move { Event::Listed { started_at, result: runtime.list().await } });
    }

    fn next_wake(&self) -> Option<BootTime> {
        self.task_work.values().filter_map(|work| work.wake).chain(self.ports.next_wake()).min()
    }

    fn mark_due_tasks_dirty(&mut self) {
        let now = BootTime::now();
        for (task, work) in &self.task_work {
            if work.wake.is_some_and(|wake| wake <= now) {
                self.dirty.insert(task.clone());
            }
        }
        if self.ports.retry_at.is_some_and(|retry_at| retry_at <= now) {
            self.ports.retry_at = None;
        }
    }

    /// Plans for every dirty task, and for the ports, until no task is dirty.
    fn plan_dirty_tasks(&mut self) {
        let has_superseded =
            self.desired.set.as_ref().is_some_and(|set| plan::has_superseded_container(set, &self.tasks));
        if std::mem::replace(&mut self.has_superseded, has_superseded) != has_superseded {
            self.mark_all_dirty();
        }
        loop {
            while let Some(task) = self.dirty.pop_first() {
                self.ports.inputs = None;
                self.plan_task(&task);
                // Tasks that share its namespaces may have been waiting for this change.
                self.dirty.extend(self.sharers.get(&task).into_iter().flatten().cloned());
            }
            self.publish();
            if self.dirty.is_empty() {
                return;
            }
        }
    }

    /// Plans and starts one task's next step, and reports its status.
    fn plan_task(&mut self, task: &TaskId) {
        let set = self.desired.set.clone().unwrap_or_default();
        let desired = DesiredTask::from_set(&set, task);
        let partner = Partner::for_assignment(desired.assignment, &self.tasks);
        let Some(local) = self.tasks.get_mut(task) else { return };
        let observed = &mut local.observed;
        let mut lacks_routes = false;
        if let Some(assignment) = desired.assignment {
            let remote = self.deps.remote.borrow();
            observed.remember_spec(&assignment.spec, Moment::now());
            observed.database_grace = assignment.database_grace_period;
            let has_sharers = self.sharers.contains_key(task);
            observed.withdrawal.update(assignment, remote.keeps_serving(task), has_sharers, Moment::now());
            // The journal lacks the start if the disk was reverted or the last writes were lost.
            observed.started = observed.started.or_else(|| set.started.get(task).copied());
            lacks_routes = observed.started.is_none() && self.ports.lack_routes(assignment, &set, &remote);
        }
        if lacks_routes {
            self.awaiting_routes.insert(task.clone());
        }
        let context = PlanContext {
            lacks_routes,
            authoritative: self.desired.authoritative,
            leased: self.lease_expiry.is_some_and(|expiry| expiry > BootTime::now()),
            leader_lost: *self.deps.leader_lost.borrow(),
            has_superseded: self.has_superseded,
            partner,
        };
        let handling = desired.assignment.and_then(|assignment| assignment.handling);
        let leader_deadline = observed.apply_handling(handling, context.leader_lost, BootTime::now());
        let next = plan::next(task, desired, context, local, Moment::now());
        if let Some(work) = self.task_work.get_mut(task) {
            work.wake = next.wake.into_iter().chain(leader_deadline).min();
        }
        if let Some(step) = next.step {
            self.dispatch(task, step);
        }
        if let Some(assignment) = desired.assignment {
            self.start_watchers(assignment);
            self.report(assignment);
        } else {
            self.watch_exit(task);
        }
    }

    /// Applies a step that only changes the agent's state at once, and starts any other in the background.
    fn dispatch(&mut self, task: &TaskId, step: Step) {
        let (Some(local), Some(work)) = (self.tasks.get_mut(task), self.task_work.get_mut(task)) else { return };
        self.logical_clock += 1;
        work.changed_at = self.logical_clock;
        match step {
            Step::Settle { status, .. } => self.record_outcome(task, status),
            Step::Restart { restarts, .. } => self.restart(task, restarts),
            Step::Abandon { .. } => {
                work.step.take().inspect(AbortHandle::abort);
                work.step_number += 1;
                local.abandon_step();
                self.dirty.insert(task.clone());
            }
            Step::Forget { .. } => self.forget(task),
            step => {
                local.begin_step(&step, Moment::now());
                work.step_number += 1;
                let span = info_span!("step", %task, verb = %step.kind());
                let running = run_step(self.deps.runtime.clone(), self.permits.clone(), step, work.step_number);
                work.step = Some(self.work.spawn(running.instrument(span)));
                // Plan again, to set the timer that reports a slow step.
                self.dirty.insert(task.clone());
            }
        }
    }

    fn record_outcome(&mut self, task: &TaskId, mut status: TaskStatus) {
        // A shim knows other containers only by their task IDs.
        if let Some(Cause::OomKilled { largest_container: Some(container), .. }) = &mut status.cause
            && let Some(set) = &self.desired.set
        {
            *container = container_name(set, container);
        }
        if let Err(error) = self.deps.journal.ended(task, &status) {
            error!("{}; {task} may be started once more when the agent restarts", Chain(&error));
        }
        if let Some(cause) = &status.cause {
            info!(%task, state = %status.state, "ended: {cause}");
        }
        if let Some(local) = self.tasks.get_mut(task) {
            local.record_outcome(status, BootTime::now());
        }
        self.dirty.insert(task.clone());
    }

    /// Withdraws the task's outcome, so that the next plan starts a new container for it.
    fn restart(&mut self, task: &TaskId, restarts: LocalRestarts) {
        let (Some(local), Some(work)) = (self.tasks.get_mut(task), self.task_work.get_mut(task)) else { return };
        info!(%task, failures = restarts.failures, "restarting the container, because there is no leader");
        if let Some(assignment) = self.desired.set.as_ref().and_then(|set| set.tasks.get(task))
            && let Some(leader_lost) = *self.deps.leader_lost.borrow()
            && restart::may_share_addresses(assignment, &local.observed, leader_lost)
        {
            warn!(
                %task,
                "the leader may have received the container's exit; if it has replaced the replica on another node, \
                 both containers may have the same address until this host reaches a leader"
            );
        }
        if let Err(error) = self.deps.journal.restarted(task, &restarts) {
            error!("{}; {task} is stopped if the agent restarts", Chain(&error));
        }
        local.restart(restarts);
        self.pending_restarts.set(task, true);
        work.timings = TaskTimings::default();
        work.listener_wait = None;
        self.deps.statuses.forget(task);
        self.dirty.insert(task.clone());
    }

    fn forget(&mut self, task: &TaskId) {
        self.tasks.remove(task);
        self.pending_restarts.set(task, false);
        if let Some(mut work) = self.task_work.remove(task) {
            work.stop_probes();
            work.exit_watch.inspect(AbortHandle::abort);
            work.attach_watch.inspect(AbortHandle::abort);
            self.deps.metrics.task_reported(task, None);
        }
        self.deps.statuses.forget(task);
    }

    fn journal_started(&mut self, task: &TaskId, at: Timestamp) {
        self.pending_restarts.set(task, false);
        if let Err(error) = self.deps.journal.started(task, at) {
            error!("{}; {task} may be started once more if the host restarts", Chain(&error));
        }
    }

    fn report(&mut self, assignment: &Assignment) {
        let (Some(local), Some(work)) = (self.tasks.get(&assignment.task), self.task_work.get_mut(&assignment.task))
        else {
            return;
        };
        let Some(mut status) = local::status(assignment, local, BootTime::now()) else { return };
        // Report a task as up only once the ports are published: a client that waits for that connects to them next.
        if status.is_up() && !local.observed.is_adopted && self.ports.are_awaited(assignment, status.address) {
            keep_reporting_as_starting(&mut status, work.reported.as_ref());
        }
        if work.reported.as_ref() == Some(&status) {
            return;
        }
        self.deps.metrics.task_reported(&assignment.task, Some(&status));
        work.reported = Some(status.clone());
        let times = work.timings.times(&status, BootTime::now());
        self.deps.statuses.report(&assignment.task, status, times);
    }
}

/// Runs a step as soon as its kind's concurrency limit allows.
async fn run_step<R: Runtime>(runtime: Arc<R>, permits: Permits, step: Step, number: u64) -> Event {
    let _permits = permits.acquire(step.kind()).await;
    debug!("starting");
    let started_at = Instant::now();
    let result = execute(&*runtime, &step).await;
    let duration = started_at.elapsed();
    let failure = result.as_ref().err().map(|error| tracing::field::display(&error.cause));
    debug!(took = ?duration, failure, "finished");
    Event::Finished { step, number, duration, result }
}

/// Undoes the changes of health and readiness since the `previous` report that would show the task as up.
fn keep_reporting_as_starting(status: &mut TaskStatus, previous: Option<&TaskStatus>) {
    let previous_health = previous.map(|previous| previous.health);
    let has_become_healthy = status.health == Health::Healthy && previous_health != Some(Health::Healthy);
    if has_become_healthy || previous_health == Some(Health::Starting) {
        status.health = Health::Starting;
    }
    if previous.is_some_and(|previous| previous.readiness == Readiness::NotReady) {
        status.readiness = Readiness::NotReady;
    }
}

/// The name by which users know a task's container, or its ID if the set does not have the task.
pub(crate) fn container_name(set: &AssignmentSet, id: &str) -> String {
    match set.tasks.values().find(|assignment| assignment.task.as_str() == id) {
        Some(assignment) if assignment.spec.plain.is_some() => assignment.service.name.to_string(),
        Some(assignment) => format!("{}/{}", assignment.service.stack, assignment.name()),
        None => id.to_owned(),
    }
}

impl<R> Drop for Reconciler<R> {
    fn drop(&mut self) {
        // The rest of the work is dropped with its JoinSet.
        self.task_work.values_mut().for_each(TaskWork::stop_probes);
    }
}
