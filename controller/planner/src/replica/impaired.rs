//! Decides which unhealthy replicas are restarted and when, and which keep their traffic. The inputs are the
//! [`Impairment`]s that agents report, the tasks of the service's other replicas, and the clock.
//!
//! An unhealthy replica leaves load balancing, and its agent tests whether it passes its probe without traffic. The
//! impairment is the result of that test:
//!
//! | the task | is restarted |
//! |---|---|
//! | is `Broken` | now |
//! | has `Errors` | now, or after two minutes if its last restart has not helped |
//! | is `Untested` or `Busy` | once it has kept turning unhealthy for two minutes, and no other was restarted in those |
//! | has `MissingPorts` | never |
//!
//! An `Untested` task is restarted for overload at the moment when it turns unhealthy again, and not in the middle of its
//! test, whose result may also decide about the replica that keeps the traffic.
//!
//! A replica with its own data also waits for its *turn*: until the replica that was restarted before it is up, or has
//! had the time of one start.
//!
//! If all replicas are `Untested`, the last one keeps the traffic. It is tested once another has passed, and is
//! restarted too if one fails first.
//!
//! For example, all three replicas of `web` hang. `web.1` and `web.2` leave load balancing, while `web.3` keeps the
//! traffic. `web.1` fails its probe without traffic too, so it is `Broken`, and is restarted together with `web.3`. Had
//! it passed, the service would only be overloaded, and would lose at most one replica every two minutes.

use std::{cmp::Reverse, sync::Arc, time::Duration};

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    listeners::LISTEN_TIMEOUT,
    task::{Desired, Handling, Impairment, Readiness, Task},
};

use crate::{
    clock::{Clock, has_ended_unhealthy},
    locality::members,
};

/// The least time between restarts that are unlikely to help.
const RESTART_INTERVAL: Duration = Duration::from_secs(120);
/// A restart has not helped if the new container was healthy for less than this.
const SHORT_RUN: Duration = Duration::from_secs(10);

/// What happens to one impaired task.
pub(crate) struct Decision {
    pub(crate) task: Arc<Task>,
    pub(crate) handling: Handling,
    /// `None` if the task is restarted now, or a restart would not help.
    pub(crate) delay: Option<Delay>,
}

/// Why a restart is delayed, and for how long at most.
#[derive(Clone, Copy)]
pub(crate) struct Delay {
    pub(crate) reason: DelayReason,
    pub(crate) left: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DelayReason {
    MayBeOverloaded,
    LastRestartFailed,
    Turn,
}

/// One decision for each impaired task that is not being restarted yet.
pub(crate) fn decide(state: &ClusterState, service: &Service, clock: &Clock) -> Vec<Decision> {
    let tasks = state.task_snapshot(&service.id);
    let impaired = tasks.unsteady().flat_map(|(_, tasks)| tasks).filter(|task| is_impaired(state, task));
    let (stopping, mut undecided): (Vec<_>, Vec<_>) =
        impaired.partition(|task| task.status.handling == Handling::Replace);
    if undecided.is_empty() {
        return Vec::new();
    }
    // The task that has been unhealthy longest is restarted first.
    undecided.sort_by_key(|task| Reverse(clock.since_transition(task)));
    let mut health = ServiceHealth::new(state, service, !stopping.is_empty(), clock);

    // A restart changes what the other tasks wait for, so their decisions are made afterwards.
    let mut decisions = Vec::new();
    let mut waiting = Vec::new();
    let mut has_failed_test = false;
    for (index, task) in undecided.iter().copied().enumerate() {
        let is_last = waiting.is_empty() && index + 1 == undecided.len();
        let shares_failure = has_failed_test && has_served_during_tests(task) && !health.is_any_up;
        if shares_failure || health.delay(task, is_last, 0).is_some_and(|delay| delay.left.is_zero()) {
            health.is_stopping = true;
            has_failed_test |= task.status.impairment == Some(Impairment::Broken);
            decisions.push(Decision { task: Arc::clone(task), handling: Handling::Replace, delay: None });
        } else {
            waiting.push(task);
        }
    }
    let mut turns_before = 0;
    for task in &waiting {
        let delay = health.delay(task, waiting.len() == 1, turns_before);
        if delay.is_some_and(|delay| delay.reason == DelayReason::Turn) {
            turns_before += 1;
        }
        let handling = if health.keeps_traffic(task, &waiting) { Handling::KeepTraffic } else { Handling::NoTraffic };
        decisions.push(Decision { task: Arc::clone(task), handling, delay });
    }
    decisions
}

/// Whether the task should be serving, and its reachable agent reports that it does not work.
fn is_impaired(state: &ClusterState, task: &Task) -> bool {
    task.status.impairment.is_some()
        && task.desired == Desired::Run
        && !task.paused
        && !task.status.state.is_terminal()
        && task.node.as_ref().is_some_and(|node| state.node_is_ready(node))
}

fn has_served_during_tests(task: &Task) -> bool {
    task.status.impairment == Some(Impairment::Untested) && task.status.handling == Handling::KeepTraffic
}

/// The replicas of a service, and their restarts for health.
struct ServiceHealth<'a> {
    state: &'a ClusterState,
    service: &'a Service,
    clock: &'a Clock,
    is_any_up: bool,
    /// An unhealthy task has been told to stop, and has not exited yet.
    is_stopping: bool,
    /// The time since an unhealthy task last exited.
    since_restart: Option<Duration>,
    /// The same, among the replicas that are not up again.
    since_unfinished_restart: Option<Duration>,
}

impl<'a> ServiceHealth<'a> {
    fn new(state: &'a ClusterState, service: &'a Service, is_stopping: bool, clock: &'a Clock) -> Self {
        let is_up = |task: &Arc<Task>| task.desired == Desired::Run && state.is_up(task);
        let mut restarts = Vec::new();
        let mut unfinished_restarts = Vec::new();
        for slot in state.slots_of(&service.id) {
            let tasks = state.slot(&service.id, slot);
            let elapsed = tasks.iter().filter_map(|task| clock.since_health_restart(task)).min();
            restarts.extend(elapsed);
            if !tasks.iter().any(|task| is_up(task) || is_impaired(state, task)) {
                unfinished_restarts.extend(elapsed);
            }
        }
        Self {
            state,
            service,
            clock,
            is_any_up: state.tasks_of(&service.id).any(is_up),
            is_stopping,
            since_restart: restarts.into_iter().min(),
            since_unfinished_restart: unfinished_restarts.into_iter().min(),
        }
    }

    /// Whether a task that is not restarted now gets new connections, because no other replica can take them.
    fn keeps_traffic(&self, task: &Arc<Task>, waiting: &[&Arc<Task>]) -> bool {
        if self.is_any_up || task.status.readiness == Readiness::NotReady {
            return false;
        }
        if task.status.impairment != Some(Impairment::Untested) {
            return true;
        }
        // During another replica's restart, a task's test must not be postponed, unless it has passed one before.
        let is_restarting = self.is_stopping || self.since_unfinished_restart.is_some();
        if is_restarting && self.clock.since_first_unhealthy(task) <= self.clock.since_transition(task) {
            return false;
        }
        // While all others are being tested, the last one serves. A task on its own is tested while connections wait. So
        // is one with its own data, which needs its own result for its turn.
        let [others @ .., last] = waiting else { return false };
        last.id == task.id
            && !others.is_empty()
            && !members::has_own_data(self.state, self.service, &task.slot)
            && others.iter().all(|other| other.status.impairment == Some(Impairment::Untested))
    }

    /// `None` if a restart would not help. `is_last`: no other unhealthy task keeps running. `turns_before`: the number
    /// of tasks that get their turn before this one.
    fn delay(&self, task: &Task, is_last: bool, turns_before: u32) -> Option<Delay> {
        let impairment = task.status.impairment?;
        let unhealthy_for = self.clock.since_transition(task);
        let (reason, left) = match impairment {
            Impairment::MissingPorts => return None,
            Impairment::Untested | Impairment::Busy => (DelayReason::MayBeOverloaded, self.overload_time_left(task)),
            Impairment::Errors if self.has_last_restart_failed(task) => {
                (DelayReason::LastRestartFailed, RESTART_INTERVAL.saturating_sub(unhealthy_for))
            }
            Impairment::Errors | Impairment::Broken => (DelayReason::Turn, Duration::ZERO),
        };
        // A server with `Errors` may only be rejecting its excess load, so the last one stays until another is back.
        let is_last_in_use = impairment == Impairment::Errors && is_last && !self.is_any_up;
        if left.is_zero() && (is_last_in_use || members::has_own_data(self.state, self.service, &task.slot)) {
            return Some(Delay { reason: DelayReason::Turn, left: self.turn_time_left(task, turns_before) });
        }
        Some(Delay { reason, left })
    }

    fn overload_time_left(&self, task: &Task) -> Duration {
        let since_restart = if self.is_stopping { Some(Duration::ZERO) } else { self.since_restart };
        let overloaded_for = self.clock.since_first_unhealthy(task).min(since_restart.unwrap_or(Duration::MAX));
        let unhealthy_for = self.clock.since_transition(task);
        // A test that began before the restart was due gets the time to finish.
        let was_due = overloaded_for.saturating_sub(unhealthy_for) >= RESTART_INTERVAL;
        let awaits_test = task.status.impairment == Some(Impairment::Untested) && !was_due;
        RESTART_INTERVAL.saturating_sub(if awaits_test { overloaded_for.min(unhealthy_for) } else { overloaded_for })
    }

    fn has_last_restart_failed(&self, task: &Task) -> bool {
        let previous = task.replaces.as_ref().and_then(|previous| self.state.tasks.get(previous));
        previous.is_some_and(|previous| has_ended_unhealthy(previous))
            && task.status.healthy_for.is_some_and(|time| time < SHORT_RUN)
    }

    fn turn_time_left(&self, task: &Task, turns_before: u32) -> Duration {
        let start = self.expected_start(task).unwrap_or(LISTEN_TIMEOUT);
        // A turn must not be over at once, even if neither the stop nor the start takes any time.
        let turn = start.saturating_add(self.service.task_spec().stop_grace_period).max(Duration::from_secs(1));
        let current_turn = match self.since_unfinished_restart {
            _ if self.is_stopping => turn,
            Some(elapsed) => start.saturating_sub(elapsed),
            None => Duration::ZERO,
        };
        current_turn.saturating_add(turn.saturating_mul(turns_before))
    }

    /// How long a start takes. With its own data, the replica's last start shows that. Without, the shortest one of its
    /// version does, because a longer one has waited for something else, such as a dependency.
    fn expected_start(&self, task: &Task) -> Option<Duration> {
        let start_time = |task: &Task| task.status.listeners.as_ref()?.start_time;
        if members::has_own_data(self.state, self.service, &task.slot) {
            return start_time(task);
        }
        let same_version =
            self.state.tasks_of(&self.service.id).filter(|other| other.spec_version == task.spec_version);
        same_version.filter_map(|other| start_time(other)).min()
    }
}
