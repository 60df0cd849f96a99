//! Summarizes each replica and task in a record, from the slot's tasks and the clock. Budgets, updates, dependencies,
//! scaling and the status read these records, and judge no task themselves.

use std::{sync::Arc, time::Duration};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    cause::Cause,
    id::Slot,
    service_state::Problem,
    task::{Desired, Health, PastRuns, Task, TaskCondition, TaskState},
};

use super::{
    condition::ReplicaCondition,
    history::{self, Exit, Failures},
};
use crate::clock::Clock;

/// A slot that has had a task.
///
/// Its three tasks are the same, except during a start-first handover, in which a new task starts beside the old one.
/// While the new task starts, `serving` is the old task, and `current` and `newest` are the new one. If the new task
/// crashes, it remains `newest`, and `current` is the old task again.
#[derive(Clone, Debug)]
pub(crate) struct Replica {
    /// The task that represents the replica: the one that serves, or else the current one.
    pub(crate) serving: TaskRecord,
    /// The newest task that has not terminated, or else the newest.
    pub(crate) current: TaskRecord,
    pub(crate) newest: TaskRecord,
    /// The last failed task of the latest version, unless the replica has recovered since.
    pub(crate) failure: Option<Arc<Task>>,
    /// How many of the slot's tasks have not terminated.
    pub(crate) live_tasks: usize,
}

#[derive(Clone, Debug)]
pub(crate) struct TaskRecord {
    pub(crate) task: Arc<Task>,
    pub(crate) condition: ReplicaCondition,
    /// The replica's consecutive failures before this task.
    pub(super) failures: Failures,
    /// The time since the task came up or, if it has not, since it entered its state.
    pub(crate) age: Duration,
    pub(crate) success: Success,
    /// The task is the last of several failures in a row, or follows them and has not recovered.
    pub(super) is_broken: bool,
}

/// The best that a task's spec version has done in its slot, now or earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Success {
    None,
    /// A task came up at the first attempt. No more is known if the next apply follows within the monitor period.
    CameUp,
    /// A task passes its probe, or has completed.
    Confirmed,
    /// A task has been up for the monitor period.
    Lasted,
}

impl Success {
    fn new(service: &Service, task: &Task, condition: ReplicaCondition, clock: &Clock) -> Self {
        let status = &task.status;
        let uptime = history::confirmed_uptime(task, clock);
        // The state clears a task's `predecessor` when the task comes up.
        let has_taken_over = task.predecessor.is_none();
        let was_stopped_while_up = has_taken_over
            && status.state == TaskState::Shutdown
            && status.started.is_some()
            && !matches!(status.health, Health::Starting | Health::Unhealthy);
        let has_passed_monitor = has_taken_over && uptime >= Some(service.update_policy().monitor);
        if task.past.was_stable || status.was_ready || has_passed_monitor {
            Self::Lasted
        } else if matches!(condition, ReplicaCondition::Stable | ReplicaCondition::Completed) {
            Self::Confirmed
        } else if task.attempt == 0 && (status.has_come_up() || was_stopped_while_up) {
            Self::CameUp
        } else {
            Self::None
        }
    }
}

impl Replica {
    pub(super) fn new(state: &ClusterState, service: &Service, slot: &Slot, clock: &Clock) -> Option<Self> {
        let tasks = state.slot(&service.id, slot);
        let newest = TaskRecord::new(state, service, tasks.last()?, clock);
        let current = match tasks.iter().rfind(|task| !task.status.state.is_terminal()) {
            Some(task) if task.id != newest.task.id => TaskRecord::new(state, service, task, clock),
            _ => newest.clone(),
        };
        let serving = match tasks.iter().find(|task| task.desired == Desired::Run && state.is_up(task)) {
            Some(task) if task.id != current.task.id => TaskRecord::new(state, service, task, clock),
            _ => current.clone(),
        };
        let failure = match newest.condition {
            ReplicaCondition::Stable => None,
            _ => history::last_failure(state, service, tasks, clock).cloned(),
        };
        let live_tasks = tasks.iter().filter(|task| !task.status.state.is_terminal()).count();
        Some(Self { serving, current, newest, failure, live_tasks })
    }

    /// The replicas in these slots.
    pub(super) fn all(state: &ClusterState, service: &Service, slots: &[Slot], clock: &Clock) -> Vec<Self> {
        slots.iter().filter_map(|slot| Self::new(state, service, slot, clock)).collect()
    }

    pub(crate) fn slot(&self) -> &Slot {
        &self.newest.task.slot
    }

    pub(crate) fn condition(&self) -> ReplicaCondition {
        self.serving.condition
    }

    /// Whether the replica runs a server's new version, which has neither come up nor used up its start allowance.
    pub(crate) fn may_be_migrating(&self, state: &ClusterState, service: &Service) -> bool {
        let task = &self.newest.task;
        self.failure.is_none()
            && task.status.state == TaskState::Running
            && !task.paused
            && self.newest.condition != ReplicaCondition::Lost
            && service.can_task_fail_update(task)
            && !service.spec.is_job()
            && !state.runs_to_completion(&service.id)
    }

    /// Whether the replica's newest task is starting for the first time while an older one runs.
    pub(crate) fn is_handing_over(&self) -> bool {
        let status = &self.newest.task.status;
        self.live_tasks > 1
            && self.newest.failures == Failures::None
            && !status.state.is_terminal()
            && !status.has_come_up()
    }
}

impl TaskRecord {
    pub(super) fn new(state: &ClusterState, service: &Service, task: &Arc<Task>, clock: &Clock) -> Self {
        let (failures, age) = (Failures::before(task), clock.since_transition(task));
        let recovery_time = history::recovery_time(state, service, task, clock);
        let condition = ReplicaCondition::new(state, service, task, age, recovery_time);
        let keeps_failing = recovery_time.is_some()
            || failures == Failures::Several
            || matches!(task.status.cause, Some(Cause::GaveUp { .. }));
        let required_uptime = recovery_time.max(Some(service.spec.restart.window()));
        let is_broken = keeps_failing && history::uptime(task, clock) < required_uptime;
        let success = Success::new(service, task, condition, clock);
        Self { task: Arc::clone(task), condition, failures, age, success, is_broken }
    }

    /// Whether the task has exited without being stopped, or follows a task that has.
    pub(super) fn has_failed(&self) -> bool {
        self.failures != Failures::None || history::exit(&self.task) == Some(Exit::ByItself)
    }

    /// The summary for the task that follows this one with the same spec version.
    pub(super) fn past_runs(&self, clock: &Clock) -> PastRuns {
        let task = &self.task;
        let is_restart = matches!(history::exit(task), Some(Exit::Interrupted | Exit::ByItself));
        let was_stable =
            self.success == Success::Lasted || task.status.is_confirmed() && self.failures == Failures::None;
        PastRuns {
            restarts: task.total_restarts().saturating_add(is_restart.into()),
            last_restart: if is_restart { Some(clock.now) } else { task.past.last_restart },
            was_stable,
            was_broken: task.past.was_broken && !was_stable,
            can_fall_back: false,
            interrupted_starts: match &task.status.cause {
                _ if task.status.health == Health::Healthy || task.status.healthy_for.is_some() => 0,
                Some(Cause::Unhealthy { .. }) if is_restart => task.past.interrupted_starts.saturating_add(1),
                _ => task.past.interrupted_starts,
            },
        }
    }

    /// What the status reports about this replica. `None` if it works, or is starting or stopping normally.
    pub(crate) fn problem(&self, state: &ClusterState) -> Option<Problem> {
        let (task, condition) = (&self.task, self.condition);
        let predecessor = || state.tasks.get(task.replaces.as_ref()?);
        match (condition, &task.status.cause) {
            _ if task.desired != Desired::Run => None,
            (_, Some(Cause::NoNode { .. } | Cause::NetworkFull { .. } | Cause::AddressTaken { .. }))
                if task.node.is_none() =>
            {
                Some(Problem::Unschedulable)
            }
            (ReplicaCondition::Lost | ReplicaCondition::Abandoned, _) | (_, Some(Cause::VolumeMissing { .. })) => {
                Some(Problem::Degraded)
            }
            _ if condition.is_crash_looping() => Some(Problem::CrashLooping),
            (ReplicaCondition::Failing { .. }, _) => Some(Problem::Degraded),
            (ReplicaCondition::Starting | ReplicaCondition::Unplaced, _) => {
                let was_lost = predecessor().is_some_and(|last| last.status.state == TaskState::Orphaned);
                (was_lost || self.failures != Failures::None).then_some(Problem::Degraded)
            }
            _ => (task.paused && task.container.is_none()).then_some(Problem::Degraded),
        }
    }

    /// How much longer a task that is up must run to complete the monitor period.
    pub(crate) fn monitor_left(&self, service: &Service) -> Duration {
        service.update_policy().monitor.saturating_sub(self.age)
    }
}

/// The condition that the API reports. `None` if the task's service no longer exists.
pub fn task_condition(state: &ClusterState, task: &Arc<Task>, clock: &Clock) -> Option<TaskCondition> {
    let service = state.services.get(&task.service)?;
    Some(TaskRecord::new(state, service, task, clock).condition.into())
}
