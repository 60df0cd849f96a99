//! Combines a running container's probes, `post_start` and sockets into its status, and decides whether it gets traffic
//! and whether it is stopped.
//!
//! A container whose healthcheck has failed for good takes one of two paths. If it has never been healthy, it becomes
//! [`Checks::unhealthy`] at once, and the agent stops it. Otherwise it becomes [`Checks::impaired`], and runs until the
//! leader orders its replacement or is lost: the leader may prefer an unhealthy replica to none. The planner's
//! `steps/unhealthy.rs` lists all steps of such a restart.

use std::time::Duration;

use roster_model::{
    assignment::Assignment,
    cause::Cause,
    spec::TaskSpec,
    task::{Handling, Health, Impairment, Readiness, TaskState, TaskStatus},
    time::Timestamp,
    units::HumanDuration,
};

use super::{
    listener::{self, ListenerState, Observation},
    monitor::Change,
    readiness::ReadyState,
};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Checks {
    /// The result of the healthcheck. `Health::Unhealthy` alone does not stop the container: `unhealthy` does.
    pub health: Health,
    /// Set once the container is to be stopped as unhealthy.
    pub unhealthy: Option<Unhealthy>,
    /// Set while a container that has been healthy is unhealthy.
    pub impaired: Option<(Impairment, Unhealthy)>,
    /// See [`Assignment::handling`].
    pub handling: Option<Handling>,
    /// Set once the container has failed its update by not becoming ready. The value is how long it was waited for.
    pub readiness_timeout: Option<Duration>,
    /// The output of a probe that failed, until one passes.
    pub failed_probe: Option<String>,
    /// See [`Change::start_deadline`].
    pub start_deadline: Option<Duration>,
    /// The container's `post_start` hooks have succeeded.
    pub post_started: bool,
    pub ready: ReadyState,
    /// `None` until the container's probes have passed or, for an adopted one, its sockets were read.
    pub listener: Option<Observation>,
    /// When the container became healthy. Zero if that was before the agent started.
    pub healthy_since: Duration,
    /// How long the container was healthy before its probes began to fail.
    pub healthy_for: Option<Duration>,
}

/// The consecutive failures of a healthcheck, with the output of the last one.
#[derive(Clone, Debug, PartialEq)]
pub struct Unhealthy {
    pub failures: u32,
    pub output: String,
}

impl Unhealthy {
    pub fn cause(&self) -> Cause {
        Cause::Unhealthy { failures: self.failures, output: self.output.clone() }
    }
}

impl Checks {
    /// Records a change that the [`Monitor`](crate::Monitor) has reported. A plain container is never stopped for its
    /// health.
    pub fn record(&mut self, change: Change, is_plain: bool) {
        if self.health != change.health {
            if change.health == Health::Healthy {
                self.healthy_since = change.age;
            } else if self.health == Health::Healthy {
                self.healthy_for = Some(change.since.saturating_sub(self.healthy_since));
            }
        }
        self.health = change.health;
        self.failed_probe = (!change.passed).then(|| change.output.clone());
        self.start_deadline = if is_plain { None } else { change.start_deadline };
        self.impaired = None;
        if change.is_final && !is_plain {
            let unhealthy = Unhealthy { failures: change.failures, output: change.output };
            match change.impairment {
                Some(impairment) => self.impaired = Some((impairment, unhealthy)),
                None => self.unhealthy = Some(unhealthy),
            }
        }
    }

    /// Marks an impaired container to be stopped, unless the leader's `handling` keeps it. Returns whether the
    /// container is impaired and keeps running.
    pub fn apply_handling(&mut self, handling: Option<Handling>, is_leader_lost: bool) -> bool {
        self.handling = handling;
        let Some((_, failure)) = &self.impaired else { return false };
        // A leader that sends no handling leaves the decision to the agent.
        let must_stop = matches!(handling, None | Some(Handling::Replace)) || is_leader_lost;
        if must_stop && self.unhealthy.is_none() {
            self.unhealthy = Some(failure.clone());
        }
        self.unhealthy.is_none()
    }

    /// The impairment to report, so that the leader decides whether the container keeps its traffic or is replaced.
    fn impairment(&self, spec: &TaskSpec) -> Option<Impairment> {
        // A leader that sends no handling does not decide about this task, and so gets no impairment.
        let handling = self.handling?;
        // A stop that the agent has decided on leaves the leader nothing to decide.
        let is_stopped_by_agent = handling != Handling::Replace && self.unhealthy.is_some();
        if is_stopped_by_agent {
            return None;
        }
        let has_some_ports = self.listener.as_ref().is_some_and(|observation| observation.has_some_ports);
        match self.impaired {
            Some(_) if self.awaits_listener() => Some(Impairment::Broken),
            Some((impairment, _)) => Some(impairment),
            None => (has_some_ports && self.have_probes_passed(spec)).then_some(Impairment::MissingPorts),
        }
    }

    pub fn awaits_post_start(&self, spec: &TaskSpec) -> bool {
        !spec.post_start.is_empty() && !self.post_started
    }

    /// Whether an update's readiness timeout is running. It begins when the healthcheck has passed and `post_start` has
    /// ended. A hook has no timeout, because the Compose file cannot state how long it takes.
    pub fn awaits_readiness(&self, assignment: &Assignment) -> bool {
        assignment.update_retries.is_some()
            && !self.awaits_post_start(&assignment.spec)
            && self.readiness(&assignment.spec) == Readiness::NotReady
            && matches!(self.health, Health::None | Health::Healthy)
    }

    pub fn readiness(&self, spec: &TaskSpec) -> Readiness {
        match spec.readiness {
            _ if self.awaits_post_start(spec) => Readiness::NotReady,
            Some(_) if self.ready.ready => Readiness::Ready,
            Some(_) => Readiness::NotReady,
            None => Readiness::None,
        }
    }

    pub fn listener_state(&self) -> Option<ListenerState> {
        self.listener.as_ref().map(|observation| observation.state)
    }

    fn awaits_listener(&self) -> bool {
        self.listener_state().is_some_and(|state| !state.is_up())
    }

    pub fn has_probe(&self, spec: &TaskSpec) -> bool {
        self.health != Health::None || spec.readiness.is_some()
    }

    pub fn have_probes_passed(&self, spec: &TaskSpec) -> bool {
        matches!(self.health, Health::None | Health::Healthy) && self.readiness(spec) != Readiness::NotReady
    }

    /// Whether the container gets new connections. `is_adopted`: an earlier agent has started it.
    pub fn is_serving(&self, spec: &TaskSpec, is_adopted: bool) -> bool {
        match self.health {
            _ if spec.plain.is_some() => true,
            _ if self.readiness(spec) == Readiness::NotReady => false,
            _ if self.handling == Some(Handling::KeepTraffic) && self.impairment(spec).is_some() => true,
            _ if self.awaits_listener() => false,
            Health::None | Health::Healthy => true,
            // An adopted container was serving before the agent restarted; only a failed check takes it out of
            // rotation.
            Health::Starting => is_adopted,
            Health::Unhealthy => false,
        }
    }

    /// The container's status, as far as these checks determine it.
    pub fn status(&self, assignment: &Assignment, started: Timestamp) -> TaskStatus {
        let spec = &assignment.spec;
        let listeners = self.listener.as_ref().and_then(|observation| observation.listeners.clone());

        let failed_probe = self.failed_probe.clone().map(provisional_failure);
        let no_listener = self.listener.as_ref().and_then(|observation| observation.cause.clone());
        let impairment = self.impairment(spec);
        TaskStatus {
            impairment,
            healthy_for: impairment.and(self.healthy_for),
            cause: self.unhealthy_cause().or(self.not_ready_cause(spec)).or(failed_probe).or(no_listener),
            readiness: self.readiness(spec),
            flapping: self.ready.flapping,
            is_listening: listener::may_be_job(assignment) && listeners.as_ref().is_some_and(|listeners| listeners.any),
            listeners: listeners.map(Box::new),
            health: self.reported_health(spec),
            started: Some(started),
            ..TaskStatus::new(TaskState::Running, started)
        }
    }

    /// The healthcheck's result, unless a missing port or a readiness timeout makes the container's health worse.
    fn reported_health(&self, spec: &TaskSpec) -> Health {
        if self.readiness_timeout.is_some() || self.health == Health::Unhealthy {
            return Health::Unhealthy;
        }
        if !self.awaits_listener() {
            return self.health;
        }
        let has_failed_to_listen =
            self.listener_state() == Some(ListenerState::Failed) && self.have_probes_passed(spec);
        if has_failed_to_listen { Health::Unhealthy } else { Health::Starting }
    }

    /// How long a container that is unhealthy now has been healthy, if at all.
    pub fn healthy_before_failure(&self) -> Option<Duration> {
        self.healthy_for.filter(|_| self.unhealthy.is_some() || self.impaired.is_some())
    }

    pub fn unhealthy_cause(&self) -> Option<Cause> {
        match (&self.unhealthy, &self.impaired) {
            (Some(unhealthy), _) | (None, Some((_, unhealthy))) => Some(unhealthy.cause()),
            // This cause tells the leader that the container is within its start allowance.
            (None, None) if self.health == Health::Unhealthy => Some(provisional_failure(self.describe_failed_start())),
            (None, None) => None,
        }
    }

    /// The output of the last probe, and how long the start may still take.
    fn describe_failed_start(&self) -> String {
        let output = self.failed_probe.as_deref().unwrap_or_default().trim();
        match self.start_deadline.map(HumanDuration) {
            Some(deadline) => format!("{output} (it is restarted unless it is healthy {deadline} after its start)"),
            None => output.to_owned(),
        }
    }

    /// Why the container is not ready, if known.
    fn not_ready_cause(&self, spec: &TaskSpec) -> Option<Cause> {
        let reason = match self.awaits_post_start(spec) {
            true => "its post_start has not finished".to_owned(),
            false => format!("its readiness probe failed: {}", self.ready.output.as_ref()?.trim()),
        };
        let reason = match self.readiness_timeout {
            Some(timeout) => format!("it is not ready after {}s: {reason}", timeout.as_secs()),
            None => reason,
        };
        Some(Cause::NotReady { reason })
    }
}

/// The cause of a container whose last probe has failed, but which is not replaced for that yet. Zero `failures` tell
/// it from the cause of an [`Unhealthy`] container.
fn provisional_failure(output: String) -> Cause {
    Cause::Unhealthy { failures: 0, output }
}
