//! What is really on the hosts: containers of applications that misbehave, and the data of volumes.

use std::collections::{BTreeMap, BTreeSet};

use roster_model::{
    cause::{Cause, StopReason},
    id::{NodeId, ServiceId, Slot, TaskId, Version, VolumeName},
    spec::{ExposedPort, RestartPolicy},
    task::{Health, LocalRestarts, TaskState, TaskStatus},
    time::Timestamp,
};

use super::{
    agent::Agent,
    programs::{App, Environment, Process},
};

/// In seconds.
const DOWNLOAD: u64 = 20;

/// The volume of a writable project mount.
pub(super) const PROJECT: &str = "project";
pub(super) const BAD_NODE: &str = "b";

#[derive(Clone, Debug)]
pub(super) struct Container {
    pub(super) task: TaskId,
    pub(super) service: ServiceId,
    pub(super) slot: Slot,
    pub(super) version: Version,
    pub(super) image: String,
    pub(super) node: NodeId,
    pub(super) app: App,
    pub(super) process: Process,
    pub(super) agent: Agent,
    pub(super) is_job: bool,
    pub(super) volume: Option<VolumeName>,
    /// Seconds from the beginning of the history to its start.
    pub(super) started: u64,
    /// The container started while its replica had another container with the same version.
    pub(super) is_move: bool,
    pub(super) is_overloaded: bool,
    /// The age at which its agent first saw it answer, and so learned what it listens on.
    pub(super) answered_at: Option<u64>,
    /// The age at which its agent first reported that it listens on a declared port.
    pub(super) listened_at: Option<u64>,
    /// The container's replica had a newer task by then.
    pub(super) was_overtaken: bool,
    /// The container's agent counts it as up.
    pub(super) is_up: bool,
    /// The age at which its agent began to stop it as unhealthy.
    pub(super) unhealthy_at: Option<u64>,
    /// The cause that its agent has last reported, which the planner may have replaced.
    pub(super) reported_cause: Option<Cause>,
    /// The version of its service for which its assignment was made.
    pub(super) assigned_version: Version,
    /// Since when the container has kept running on a partitioned host. `exit` is what the other hosts observe.
    pub(super) isolated_since: Option<u64>,
    /// The container's replica has been removed. A later replica of the same name is no update of that one.
    pub(super) is_orphaned: bool,
    /// The update of the container's service has been held as failed since the container exited.
    pub(super) was_held: bool,
    /// A user has stopped its service since it started, perhaps while the replica had no container.
    pub(super) was_stopped: bool,
    pub(super) local_restarts: Option<Box<LocalRestarts>>,
    /// Why the container was told to stop, and at what age.
    pub(super) stop: Option<(StopReason, u64)>,
    pub(super) exit: Option<(TaskState, Cause)>,
}

impl Container {
    pub(super) fn has_volume(&self) -> bool {
        self.volume.is_some() || self.agent.assignment.spec.has_anonymous_volumes()
    }

    pub(super) fn mounts_project(&self) -> bool {
        self.volume.as_ref().is_some_and(|volume| volume.as_str() == PROJECT)
    }

    pub(super) fn is_isolated(&self) -> bool {
        self.isolated_since.is_some()
    }

    /// Whether the container answers requests, as far as its agent can tell.
    pub(super) fn answers(&self) -> bool {
        self.exit.is_none() && self.is_up
    }

    pub(super) fn gets_traffic(&self) -> bool {
        self.stop.is_none()
            && self.agent.checks.unhealthy.is_none()
            && self.agent.checks.is_serving(&self.agent.assignment.spec, false)
    }

    /// The seconds until it had opened its declared ports.
    pub(super) fn start_time(&self) -> Option<u64> {
        Some(self.agent.checks.listener.as_ref()?.listeners.as_ref()?.start_time?.as_secs())
    }

    pub(super) fn has_listened_on(&self, ports: &BTreeSet<ExposedPort>) -> bool {
        let listeners = self.agent.checks.listener.as_ref().and_then(|observation| observation.listeners.as_ref());
        listeners.is_some_and(|listeners| !listeners.ports.is_disjoint(ports))
    }

    /// Whether the container has run for the restart window, and passed its healthcheck for that long if it has one.
    pub(super) fn has_run_well(&self) -> bool {
        let window = RestartPolicy::default().window();
        if self.agent.checks.health == Health::None && self.agent.assignment.spec.readiness.is_some() {
            return self.process.age >= window.as_secs();
        }
        self.has_lasted(window.as_secs())
            && self.agent.checks.healthy_before_failure().is_none_or(|time| time >= window)
    }

    /// Whether the container has been up for so many seconds, or was until it exited.
    pub(super) fn has_lasted(&self, seconds: u64) -> bool {
        self.answered_at.is_some_and(|age| self.process.age >= age + seconds)
    }

    pub(super) fn serves(&self) -> bool {
        self.answers() && self.stop.is_none()
    }

    /// Whether the application ended it, as opposed to a user, Roster or a power failure.
    pub(super) fn has_crashed(&self) -> bool {
        matches!(
            self.exit,
            Some((_, Cause::Exited { code: 1.. } | Cause::Unhealthy { .. } | Cause::StartFailed { .. }))
        )
    }

    pub(super) fn was_killed(&self) -> bool {
        matches!(self.exit, Some((TaskState::Shutdown, _))) && self.process.stop_time() > 0
    }

    /// How the container ends, if that is due.
    fn due_exit(&self) -> Option<(TaskState, Cause)> {
        let has_stopped = |since: u64| self.process.age >= since + self.process.stop_time();
        if let Some((reason, age)) = &self.stop {
            return has_stopped(*age).then(|| (TaskState::Shutdown, Cause::Stopped { reason: reason.clone() }));
        }
        if let (Some(unhealthy), Some(age)) = (&self.agent.checks.unhealthy, self.unhealthy_at) {
            return has_stopped(age).then(|| (TaskState::Failed, unhealthy.cause()));
        }
        if matches!(self.app, App::NeverStarts | App::MissingImage) {
            return Some((TaskState::Rejected, Cause::StartFailed { step: "exec".to_owned(), error: String::new() }));
        }
        let code = self.process.exit_code?;
        Some((if code == 0 { TaskState::Complete } else { TaskState::Failed }, Cause::Exited { code }))
    }

    /// Lets time pass: at most a second, unless it is steady. Returns whether its agent may have something to report.
    pub(super) fn advance(&mut self, seconds: u64, environment: &mut Environment) -> bool {
        if self.exit.is_some() {
            return false;
        }
        self.process.advance(seconds, self.gets_traffic(), environment);
        let before = self.agent.checks.clone();
        if self.stop.is_none() && self.due_exit().is_none() {
            self.agent.observe(&self.process, self.app != App::NeverReady && !self.is_overloaded, environment);
        }
        if self.agent.checks.unhealthy.is_some() {
            self.unhealthy_at.get_or_insert(self.process.age);
        }
        self.exit = self.due_exit();
        self.exit.is_some() || self.agent.checks != before
    }

    pub(super) fn is_steady(&self) -> bool {
        self.is_up
            && self.stop.is_none()
            && !self.is_overloaded
            && self.process.fault.is_none()
            && self.process.is_steady()
            && self.agent.is_idle()
    }

    /// The container's agent starts it again, without a leader.
    pub(super) fn restart(&mut self, restarts: LocalRestarts) {
        self.process = self.process.restarted();
        self.agent = Agent::new(self.agent.assignment.clone(), Some(&restarts));
        self.answered_at = self.answered_at.map(|_| self.process.program.start);
        self.is_up = false;
        self.unhealthy_at = None;
        self.local_restarts = Some(restarts.into());
    }

    /// What its agent reports.
    pub(super) fn status(&self, now: Timestamp) -> TaskStatus {
        let checks = &self.agent.checks;
        let started = Timestamp(now.0 - self.process.age * 1_000_000);
        let status = match &self.exit {
            None => checks.status(&self.agent.assignment, started),
            Some((state, cause)) => TaskStatus {
                cause: Some(cause.clone()),
                health: checks.health,
                started: (*state != TaskState::Rejected).then_some(started),
                finished: Some(now),
                healthy_for: checks.healthy_before_failure(),
                killed_after: self.was_killed().then_some(self.agent.assignment.spec.stop_grace_period),
                ..TaskStatus::new(*state, now)
            },
        };
        TaskStatus { local_restarts: self.local_restarts.clone(), ..status }
    }
}

#[derive(Debug, Default)]
pub(super) struct Hosts {
    /// Oldest first. Those that have exited stay as long as their replica exists.
    pub(super) containers: Vec<Container>,
    pub(super) environment: Environment,
    /// The service that others need.
    pub(super) peer: Option<ServiceId>,
    pub(super) off: BTreeSet<NodeId>,
    /// The node with each volume's current data. [`PROJECT`] has none until a container writes to it.
    pub(super) data: BTreeMap<VolumeName, NodeId>,
    /// The services whose new containers exit at once, whatever their version.
    pub(super) broken: BTreeSet<ServiceId>,
    /// The services whose latest version has had a fault for which it is not to blame.
    pub(super) disturbed: BTreeSet<ServiceId>,
    /// The seconds until each node has the image that downloads slowly.
    pub(super) downloads: BTreeMap<NodeId, u64>,
}

impl Hosts {
    /// Starts the download if necessary, and returns whether it is complete.
    pub(super) fn download(&mut self, node: &NodeId, app: App) -> bool {
        app != App::DownloadsSlowly || *self.downloads.entry(node.clone()).or_insert(DOWNLOAD) == 0
    }

    /// The containers of each replica, oldest first.
    pub(super) fn replicas(&self, service: &ServiceId) -> BTreeMap<&Slot, Vec<&Container>> {
        let mut replicas: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for container in self.containers.iter().filter(|container| container.service == *service) {
            replicas.entry(&container.slot).or_default().push(container);
        }
        replicas
    }

    /// Returns whether an agent may have something to report.
    pub(super) fn advance(&mut self, seconds: u64) -> bool {
        self.observe_processes();
        self.environment.now += seconds;
        let mut has_changed = false;
        for left in self.downloads.values_mut().filter(|left| **left > 0) {
            *left = left.saturating_sub(seconds);
            has_changed |= *left == 0;
        }
        for container in &mut self.containers {
            has_changed |= container.advance(seconds, &mut self.environment);
        }
        has_changed
    }

    pub(super) fn observe_processes(&mut self) {
        let running = self.containers.iter().filter(|container| container.exit.is_none());
        self.environment.observe(running.map(|container| &container.process), self.peer.as_ref());
    }

    /// Whether nothing changes as time passes.
    pub(super) fn is_steady(&self) -> bool {
        self.environment.is_calm()
            && !self.environment.is_peer_absent
            && self.downloads.values().all(|left| *left == 0)
            && self.containers.iter().all(|container| container.exit.is_some() || container.is_steady())
    }

    /// Whether one of the service's containers gets traffic, and all that do work.
    pub(super) fn serves_clients(&self, service: &ServiceId) -> bool {
        let running = self.containers.iter().filter(|run| run.exit.is_none() && run.service == *service);
        // The plain orchestrator does not see a container that exits within a second either.
        let mut routed = running.filter(|run| run.gets_traffic() && run.app != App::ExitsAtOnce).peekable();
        routed.peek().is_some() && routed.all(|container| container.process.works(&self.environment))
    }

    pub(super) fn running(&mut self) -> impl Iterator<Item = &mut Container> {
        self.containers.iter_mut().filter(|container| container.exit.is_none())
    }
}
