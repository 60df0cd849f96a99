//! What is really on the hosts: containers of applications that misbehave, and the data of volumes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use roster_model::{
    cause::{Cause, StopReason},
    id::{NodeId, ServiceId, Slot, TaskId, Version, VolumeName},
    listeners::{AwaitedListeners, LISTEN_TIMEOUT, Listeners},
    spec::{ExposedPort, Protocol},
    task::{Handling, Health, Impairment, LocalRestarts, Readiness, TaskState, TaskStatus},
    time::Timestamp,
};

/// Docker's defaults, in seconds.
const PROBE_INTERVAL: u64 = 30;
const RETRIES: u32 = 3;
const STOP_GRACE_PERIOD: u64 = 10;

/// Longer than the restart window.
const LATE: u64 = 12;
/// How long a slow program takes to listen, and a job to complete.
const SHORT: u64 = 3;
const DOWNLOAD: u64 = 20;
/// Longer than a healthcheck takes to fail.
const MIGRATION: u64 = 150;
const READINESS_TIMEOUT: u64 = 120;

pub(super) const PORT: ExposedPort = ExposedPort { port: 80, protocol: Protocol::Tcp };
/// The volume of a writable project mount.
pub(super) const PROJECT: &str = "project";
pub(super) const BAD_NODE: &str = "b";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum App {
    Works,
    StopsSlowly,
    NeverStarts,
    ExitsAtOnce,
    ExitsLate,
    NeverHealthy,
    /// Only its first probe passes.
    HealthyOnce,
    NeverReady,
    UnhealthyOnBadNode,
    StartsSlowly,
    /// Its probes pass, because they use localhost.
    NeverListens,
    DownloadsSlowly,
    MissingImage,
    FitsNowhere,
    /// It is unhealthy, and opens no port, until it has migrated its database.
    Migrates,
}

impl App {
    pub(super) const ALL: [Self; 15] = [
        Self::Works,
        Self::StopsSlowly,
        Self::NeverStarts,
        Self::ExitsAtOnce,
        Self::ExitsLate,
        Self::NeverHealthy,
        Self::HealthyOnce,
        Self::NeverReady,
        Self::UnhealthyOnBadNode,
        Self::StartsSlowly,
        Self::NeverListens,
        Self::DownloadsSlowly,
        Self::MissingImage,
        Self::FitsNowhere,
        Self::Migrates,
    ];

    pub(super) fn from_image(image: &str) -> Self {
        Self::ALL.into_iter().find(|app| app.image() == image).unwrap()
    }

    pub(super) fn works(self) -> bool {
        matches!(self, Self::Works | Self::StopsSlowly | Self::StartsSlowly | Self::DownloadsSlowly | Self::Migrates)
    }

    pub(super) fn image(self) -> String {
        format!("app:{self:?}")
    }
}

#[derive(Clone, Debug)]
pub(super) struct Container {
    pub(super) task: TaskId,
    pub(super) service: ServiceId,
    pub(super) slot: Slot,
    pub(super) version: Version,
    pub(super) image: String,
    pub(super) node: NodeId,
    pub(super) app: App,
    pub(super) has_probes: bool,
    pub(super) is_job: bool,
    pub(super) volume: Option<VolumeName>,
    /// Seconds since it started.
    pub(super) age: u64,
    /// It started while its replica had another container with the same version.
    pub(super) is_move: bool,
    pub(super) is_overloaded: bool,
    /// Its agent has seen it answer at some time, and therefore knows what it listens on.
    pub(super) has_answered: bool,
    /// What its assignment tells its agent to wait for.
    pub(super) awaited: Option<AwaitedListeners>,
    pub(super) is_update: bool,
    pub(super) handling: Handling,
    /// It keeps running, but its host is partitioned from the others. `exit` is what they observe.
    pub(super) is_isolated: bool,
    /// Its replica has been removed. A later replica of the same name is no update of that one.
    pub(super) is_orphaned: bool,
    /// Its service's update has been held as failed since it exited.
    pub(super) was_held: bool,
    /// A user has stopped its service since it started, perhaps while the replica had no container.
    pub(super) was_stopped: bool,
    pub(super) local_restarts: Option<Box<LocalRestarts>>,
    /// Why it was told to stop, and at what age.
    pub(super) stop: Option<(StopReason, u64)>,
    pub(super) exit: Option<(TaskState, Cause)>,
}

impl Container {
    pub(super) fn mounts_project(&self) -> bool {
        self.volume.as_ref().is_some_and(|volume| volume.as_str() == PROJECT)
    }

    fn is_never_healthy(&self) -> bool {
        let is_on_bad_node = self.app == App::UnhealthyOnBadNode && self.node.as_str() == BAD_NODE;
        self.has_probes && (self.app == App::NeverHealthy || is_on_bad_node)
    }

    fn is_healthy(&self) -> bool {
        self.age >= self.start_time() && !self.is_never_healthy() && !self.lacks_required_port() && !self.is_impaired()
    }

    fn is_impaired(&self) -> bool {
        self.app == App::HealthyOnce && self.unhealthy_at().is_some_and(|age| self.age >= age)
    }

    /// The age from which its agent reports it as unhealthy without stopping it.
    fn unhealthy_at(&self) -> Option<u64> {
        match self.app {
            _ if !self.has_probes => None,
            App::HealthyOnce => Some(PROBE_INTERVAL * u64::from(1 + RETRIES)),
            App::Migrates if self.age < MIGRATION => Some(PROBE_INTERVAL * u64::from(RETRIES)),
            App::NeverReady if self.is_update => Some(PROBE_INTERVAL + READINESS_TIMEOUT),
            _ => None,
        }
    }

    fn lacks_required_port(&self) -> bool {
        self.app == App::NeverListens && self.awaited.as_ref().is_some_and(|awaited| awaited.is_required)
    }

    /// The age at which it listens and has passed its first probe, or at which its agent stops waiting for that.
    pub(super) fn start_time(&self) -> u64 {
        let probe_time = if self.has_probes { PROBE_INTERVAL } else { 0 };
        match (self.app, &self.awaited) {
            (App::StartsSlowly, _) => SHORT,
            (App::Migrates, _) if !self.is_job => MIGRATION,
            (App::NeverListens, Some(awaited)) if !awaited.ports.is_empty() => probe_time + awaited.timeout.as_secs(),
            (App::NeverListens, None) if !self.has_probes => LISTEN_TIMEOUT.as_secs(),
            _ => probe_time,
        }
    }

    /// Whether it answers requests, as far as its probes can tell.
    pub(super) fn answers(&self) -> bool {
        let is_ready = !self.has_probes || self.app != App::NeverReady && !self.is_overloaded;
        self.exit.is_none() && self.is_healthy() && is_ready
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

    /// At what age it will exit, and how.
    fn end(&self) -> Option<(u64, TaskState, Cause)> {
        if let Some((reason, age)) = &self.stop {
            let delay = if self.app == App::StopsSlowly { STOP_GRACE_PERIOD } else { 0 };
            return Some((age + delay, TaskState::Shutdown, Cause::Stopped { reason: reason.clone() }));
        }
        let exited = |age| Some((age, TaskState::Failed, Cause::Exited { code: 1 }));
        let unhealthy = |passed| {
            let cause = Cause::Unhealthy { failures: RETRIES, output: String::new() };
            Some((PROBE_INTERVAL * u64::from(passed + RETRIES), TaskState::Failed, cause))
        };
        match self.app {
            App::NeverStarts | App::MissingImage => {
                Some((0, TaskState::Rejected, Cause::StartFailed { step: "exec".to_owned(), error: String::new() }))
            }
            App::ExitsAtOnce => exited(1),
            App::ExitsLate => exited(LATE + if self.has_probes { PROBE_INTERVAL } else { 0 }),
            _ if self.is_job => Some((SHORT, TaskState::Complete, Cause::Exited { code: 0 })),
            App::HealthyOnce if self.handling == Handling::Replace => unhealthy(1),
            _ if self.is_never_healthy() => unhealthy(0),
            _ => None,
        }
    }

    pub(super) fn advance(&mut self, seconds: u64) {
        if self.exit.is_none() {
            self.age += seconds;
            self.exit = self.end().filter(|(age, ..)| *age <= self.age).map(|(_, state, cause)| (state, cause));
        }
    }

    pub(super) fn seconds_to_next_change(&self) -> Option<u64> {
        let ages = self.end().map(|(age, ..)| age).into_iter().chain([self.start_time()]).chain(self.unhealthy_at());
        ages.filter(|age| self.exit.is_none() && *age > self.age).map(|age| age - self.age).min()
    }

    /// What its agent reports.
    pub(super) fn status(&self, now: Timestamp) -> TaskStatus {
        if let Some((state, cause)) = &self.exit {
            return TaskStatus { cause: Some(cause.clone()), ..TaskStatus::new(*state, now) };
        }
        let mut status = TaskStatus::new(TaskState::Running, Timestamp(now.0 - self.age * 1_000_000));
        status.local_restarts.clone_from(&self.local_restarts);
        if self.has_probes {
            status.health = if self.is_healthy() { Health::Healthy } else { Health::Starting };
            status.readiness = if self.answers() { Readiness::Ready } else { Readiness::NotReady };
        } else if !self.is_healthy() {
            status.health = Health::Starting;
        }
        if self.lacks_required_port() && self.age >= self.start_time() {
            status.health = Health::Unhealthy;
            status.cause = Some(Cause::NotReady { reason: "it does not listen".to_owned() });
        }
        if self.unhealthy_at().is_some_and(|age| self.age >= age) {
            status.health = Health::Unhealthy;
            status.cause = Some(match self.app {
                App::NeverReady => Cause::NotReady { reason: "it is not ready".to_owned() },
                App::Migrates => Cause::Unhealthy { failures: 0, output: String::new() },
                _ => Cause::Unhealthy { failures: RETRIES, output: String::new() },
            });
        }
        if self.is_impaired() {
            (status.impairment, status.readiness) = (Some(Impairment::Errors), Readiness::Ready);
        }
        if self.answers() && !self.is_job {
            let any = self.app != App::NeverListens;
            let (ports, start_time) =
                (any.then_some(PORT).into_iter().collect(), Duration::from_secs(self.start_time()));
            status.listeners =
                Some(Listeners { ports, any, start_time: Some(start_time), ..Listeners::default() }.into());
        }
        status
    }
}

#[derive(Debug, Default)]
pub(super) struct Hosts {
    /// Oldest first. Those that have exited stay as long as their replica exists.
    pub(super) containers: Vec<Container>,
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
        for container in self.containers.iter().filter(|it| it.service == *service) {
            replicas.entry(&container.slot).or_default().push(container);
        }
        replicas
    }

    pub(super) fn running(&mut self) -> impl Iterator<Item = &mut Container> {
        self.containers.iter_mut().filter(|container| container.exit.is_none())
    }
}
