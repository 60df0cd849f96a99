//! Combines a running container's probes, `post_start` and sockets into its status, and decides whether it gets traffic.

use std::time::Duration;

use roster_model::{
    assignment::Assignment,
    cause::Cause,
    spec::TaskSpec,
    task::{Handling, Health, Impairment, Readiness, TaskState, TaskStatus},
    time::Timestamp,
};

use super::{
    listener::{self, Listener, Observation},
    monitor::Change,
    readiness::ReadyState,
};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Checks {
    pub health: Health,
    /// Set once the container is to be stopped as unhealthy.
    pub unhealthy: Option<Unhealthy>,
    /// Set while a container that has been healthy is unhealthy.
    pub impaired: Option<(Impairment, Unhealthy)>,
    /// See [`Assignment::handling`].
    pub handling: Option<Handling>,
    /// The time after which it has failed its update by not becoming ready.
    pub readiness_timeout: Option<Duration>,
    /// The output of a probe that failed, until one passes.
    pub failed_probe: Option<String>,
    /// Its `post_start` hooks have succeeded.
    pub post_started: bool,
    pub ready: ReadyState,
    /// `None` until the container's probes have passed or, for an adopted one, its sockets were read.
    pub listener: Option<Observation>,
    /// When the container became healthy. Zero if that was before the agent started.
    pub healthy_since: Duration,
    /// How long the container was healthy before its probes began to fail.
    pub healthy_for: Option<Duration>,
}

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
    /// `is_plain`: it is a plain container, whose health is only reported.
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
        self.impaired = None;
        if change.is_final && !is_plain {
            let unhealthy = Unhealthy { failures: change.failures, output: change.output };
            match change.impairment {
                Some(impairment) => self.impaired = Some((impairment, unhealthy)),
                None => self.unhealthy = Some(unhealthy),
            }
        }
    }

    /// Lets an unhealthy container be stopped, unless the leader may want to keep it. Returns whether it waits for that.
    pub fn apply_handling(&mut self, handling: Option<Handling>, is_leader_lost: bool) -> bool {
        self.handling = handling;
        let Some((_, unhealthy)) = self.impaired.as_ref().filter(|_| self.unhealthy.is_none()) else { return false };
        if matches!(handling, None | Some(Handling::Replace)) || is_leader_lost {
            self.unhealthy = Some(unhealthy.clone());
        }
        self.unhealthy.is_none()
    }

    fn impairment(&self, spec: &TaskSpec) -> Option<Impairment> {
        // A stop that the agent has decided on leaves the leader nothing to decide.
        if self.handling? != Handling::Replace && self.unhealthy.is_some() {
            return None;
        }
        let has_some_ports = self.listener.as_ref().is_some_and(|observation| observation.has_some_ports);
        match self.impaired {
            Some(_) if self.awaits_listener() => Some(Impairment::Unresponsive),
            Some((impairment, _)) => Some(impairment),
            None => (has_some_ports && self.have_probes_passed(spec)).then_some(Impairment::MissingPorts),
        }
    }

    pub fn awaits_post_start(&self, spec: &TaskSpec) -> bool {
        !spec.post_start.is_empty() && !self.post_started
    }

    /// Whether the time runs in which an update must become ready: from when its healthcheck has passed and `post_start`
    /// has ended. A hook has no limit, because the file cannot state how long it takes.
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

    pub fn listener_state(&self) -> Option<Listener> {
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
        let health = match self.listener_state() {
            _ if self.readiness_timeout.is_some() => Health::Unhealthy,
            _ if !self.awaits_listener() || self.health == Health::Unhealthy => self.health,
            Some(Listener::Failed) if self.have_probes_passed(spec) => Health::Unhealthy,
            _ => Health::Starting,
        };
        let failed_probe = self.failed_probe.clone().map(|output| Cause::Unhealthy { failures: 0, output });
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
            health,
            started: Some(started),
            ..TaskStatus::new(TaskState::Running, started)
        }
    }

    /// How long a container that is unhealthy now has been healthy, if at all.
    pub fn healthy_before_failure(&self) -> Option<Duration> {
        self.healthy_for.filter(|_| self.unhealthy.is_some() || self.impaired.is_some())
    }

    pub fn unhealthy_cause(&self) -> Option<Cause> {
        match (&self.unhealthy, &self.impaired) {
            (Some(unhealthy), _) | (None, Some((_, unhealthy))) => Some(unhealthy.cause()),
            // This cause tells the leader that the container is within its start allowance.
            (None, None) if self.health == Health::Unhealthy => {
                Some(Cause::Unhealthy { failures: 0, output: self.failed_probe.clone().unwrap_or_default() })
            }
            (None, None) => None,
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
