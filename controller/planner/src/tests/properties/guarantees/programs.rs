//! The programs in containers: what they are made of, and what they do from second to second under any orchestrator.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use roster_agent_health::{Queue, Traffic};
use roster_model::{
    id::{ServiceId, Slot},
    spec::{ExposedPort, HealthTest, Protocol, TaskSpec},
};

pub(super) const PORT: ExposedPort = tcp(80);
/// A second port that the file may declare.
pub(super) const METRICS_PORT: ExposedPort = tcp(9100);
pub(super) const DATABASE_PORT: ExposedPort = tcp(5432);
const SIDE_PORT: ExposedPort = tcp(9010);
const WRONG_PORT: ExposedPort = tcp(3000);
/// When a program opens the port that it has besides its main one.
pub(super) const SIDE_PORT_AGE: u64 = 2;

/// The texts of the probes' commands, besides an ordinary one.
pub(super) const MISTYPED_PROBE: &str = "mistyped";
pub(super) const PROBE_WITH_TIMEOUT: &str = "curl -m";

/// Docker's defaults, in seconds.
const PROBE_INTERVAL: u64 = 30;
pub(super) const STOP_GRACE_PERIOD: u64 = 10;
/// Longer than the restart window.
const LATE: u64 = 12;
/// How long a slow program takes to listen, and a job to complete.
const SHORT: u64 = 3;
/// Longer than a healthcheck takes to fail.
const MIGRATION: u64 = 150;

const fn tcp(port: u16) -> ExposedPort {
    ExposedPort { port, protocol: Protocol::Tcp }
}

/// The image of a program, which decides whether it can work at all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum App {
    #[default]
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
    /// It binds localhost, where its probes reach it.
    NeverListens,
    WrongPort,
    DownloadsSlowly,
    MissingImage,
    FitsNowhere,
    /// It is unhealthy, and opens no port, until it has migrated its database.
    Migrates,
}

impl App {
    pub(super) const ALL: [Self; 16] = [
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
        Self::WrongPort,
        Self::DownloadsSlowly,
        Self::MissingImage,
        Self::FitsNowhere,
        Self::Migrates,
    ];

    /// The image may end in a release number, as in `app:Works-2`.
    pub(super) fn from_image(image: &str) -> Self {
        let name = image.split('-').next().unwrap();
        Self::ALL.into_iter().find(|app| app.image() == name).unwrap()
    }

    pub(super) fn works(self) -> bool {
        matches!(self, Self::Works | Self::StopsSlowly | Self::StartsSlowly | Self::DownloadsSlowly | Self::Migrates)
    }

    pub(super) fn image(self) -> String {
        format!("app:{self:?}")
    }
}

/// The order in which a program opens its ports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Ports {
    /// It opens its only port when it works.
    #[default]
    WhenReady,
    /// It opens its only port at once, and answers errors until it works.
    AtOnce,
    /// These also have a port that opens at a fixed age: an undeclared one, one on localhost, or a declared one.
    WithManagement,
    WithHelper,
    WithMetrics,
}

/// What a program does while its dependency is absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Absence {
    Exits,
    /// It does not finish its start, or else answers errors.
    Waits,
}

/// All times are seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Program {
    pub(super) app: App,
    pub(super) start: u64,
    /// Its start takes this much longer, until one has been completed.
    pub(super) migration: u64,
    pub(super) ports: Ports,
    pub(super) dependency: Option<Absence>,
    /// It exits until this long after its predecessor has.
    pub(super) lease: u64,
}

/// A fault that only a restart repairs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Hangs,
    Errors,
    /// It answers later than a probe's timeout, and its requests remain for so many seconds after its traffic ends.
    Slow(u64),
    /// Three probes in a row fail, and then so many pass.
    Intermittent(u32),
    /// It answers errors only while it gets requests, like a program that has leaked most of its connection pool.
    FailsUnderLoad,
    /// All replicas answer errors, and none finishes its start.
    HoldsLock,
}

/// What an overloaded replica does with requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overload {
    /// With the seconds that it needs for its queue.
    Queues(u64),
    Refuses,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Response {
    Correct,
    Error,
    /// It is correct, but later than a probe's timeout.
    Late,
    None,
}

/// What the programs of one orchestrator share. Its times are seconds since the history began.
#[derive(Debug, Default)]
pub(super) struct Environment {
    pub(super) now: u64,
    /// The programs that were drawn from parts, by image.
    pub(super) programs: BTreeMap<String, Program>,
    /// A dependency outside the stack is absent until then.
    pub(super) outage_end: u64,
    /// The stack has a service that others need, and none of its replicas works.
    pub(super) is_peer_absent: bool,
    pub(super) is_locked: bool,
    /// With its end.
    pub(super) overload: Option<(Overload, u64)>,
    /// Clients send their requests over open connections, which stay when a replica leaves load balancing.
    pub(super) keeps_connections: bool,
    /// The next program that finishes its start answers errors.
    pub(super) spoils_next_start: bool,
    /// When that has last happened.
    pub(super) last_spoiled_start: u64,
    migrated_images: BTreeSet<String>,
    lease_ends: BTreeMap<Slot, u64>,
}

impl Environment {
    pub(super) fn program(&self, spec: &TaskSpec, is_job: bool) -> Program {
        if let Some(program) = self.programs.get(&spec.image) {
            return *program;
        }
        let app = App::from_image(&spec.image);
        let start = match app {
            App::StartsSlowly => SHORT,
            App::Migrates if !is_job => MIGRATION,
            _ if spec.healthcheck.is_some() => PROBE_INTERVAL,
            _ => 0,
        };
        Program { app, start, ..Program::default() }
    }

    /// Whether nothing changes as time passes.
    pub(super) fn is_calm(&self) -> bool {
        self.outage_end <= self.now && self.current_overload().is_none()
    }

    fn current_overload(&self) -> Option<Overload> {
        self.overload.filter(|(_, end)| self.now < *end).map(|(overload, _)| overload)
    }

    /// Derives what depends on the running processes.
    pub(super) fn observe<'a>(&mut self, processes: impl Iterator<Item = &'a Process>, peer: Option<&ServiceId>) {
        self.is_locked = false;
        self.is_peer_absent = peer.is_some();
        for process in processes {
            self.is_locked |= process.fault == Some(Fault::HoldsLock);
            self.is_peer_absent &= !(Some(&process.service) == peer && process.is_ready && process.program.app.works());
            if process.has_lease {
                self.lease_ends.insert(process.slot.clone(), self.now + process.program.lease);
            }
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Process {
    pub(super) program: Program,
    pub(super) service: ServiceId,
    pub(super) slot: Slot,
    pub(super) image: String,
    pub(super) is_job: bool,
    /// It is the service that the environment's faults affect.
    pub(super) is_affected: bool,
    /// Seconds since it started.
    pub(super) age: u64,
    /// It has finished its start.
    pub(super) is_ready: bool,
    /// The age at which it last had not finished its start.
    unready_until: u64,
    pub(super) fault: Option<Fault>,
    pub(super) exit_code: Option<i32>,
    progress: u64,
    has_lease: bool,
    gets_requests: bool,
    /// The seconds for which it has work left without new requests.
    backlog: u64,
    /// The probes since it got an intermittent fault.
    probes: Cell<u32>,
}

impl Process {
    pub(super) fn new(program: Program, service: ServiceId, slot: Slot, image: String, is_job: bool) -> Self {
        Self {
            program,
            is_affected: service.name.as_str() == "web",
            service,
            slot,
            image,
            is_job,
            age: 0,
            is_ready: false,
            unready_until: 0,
            fault: None,
            exit_code: None,
            progress: 0,
            has_lease: false,
            gets_requests: false,
            backlog: 0,
            probes: Cell::new(0),
        }
    }

    pub(super) fn restarted(&self) -> Self {
        Self::new(self.program, self.service.clone(), self.slot.clone(), self.image.clone(), self.is_job)
    }

    /// Lets time pass: at most a second, unless it is steady.
    pub(super) fn advance(&mut self, seconds: u64, gets_traffic: bool, environment: &mut Environment) {
        self.age += seconds;
        if !self.is_ready {
            self.unready_until = self.age;
        }
        if self.program.lease > 0 && !self.has_lease {
            self.has_lease = environment.lease_ends.get(&self.slot).is_none_or(|end| *end <= environment.now);
        }
        self.gets_requests = self.is_affected && (gets_traffic || environment.keeps_connections && self.gets_requests);
        self.backlog = match (self.fault, environment.current_overload()) {
            _ if !self.gets_requests => self.backlog.saturating_sub(seconds),
            (Some(Fault::Slow(backlog)), _) | (_, Some(Overload::Queues(backlog))) => backlog,
            (Some(Fault::FailsUnderLoad), _) | (_, Some(Overload::Refuses)) => 1,
            _ => self.backlog.saturating_sub(seconds),
        };
        self.exit_code = self.due_exit_code(environment);
        if self.exit_code.is_none() && !self.is_ready && !self.is_blocked(environment) {
            self.continue_start(seconds, environment);
        }
    }

    pub(super) fn set_fault(&mut self, fault: Option<Fault>) {
        self.fault = fault;
        self.probes.set(0);
    }

    fn continue_start(&mut self, seconds: u64, environment: &mut Environment) {
        self.progress += seconds;
        let migration = if environment.migrated_images.contains(&self.image) { 0 } else { self.program.migration };
        self.is_ready = self.progress >= self.program.start + migration;
        if self.is_ready {
            environment.migrated_images.insert(self.image.clone());
            if self.is_affected && std::mem::take(&mut environment.spoils_next_start) {
                self.fault = Some(Fault::Errors);
                environment.last_spoiled_start = environment.now;
            }
        }
    }

    fn due_exit_code(&self, environment: &Environment) -> Option<i32> {
        let lacks_lease = self.program.lease > 0 && !self.has_lease;
        let lacks_dependency =
            self.program.dependency == Some(Absence::Exits) && self.is_blocked_by_absence(environment);
        match self.program.app {
            _ if lacks_lease || lacks_dependency => Some(1),
            App::ExitsAtOnce => (self.age >= 1).then_some(1),
            App::ExitsLate => (self.age >= self.program.start + LATE).then_some(1),
            _ => (self.is_job && self.age >= SHORT).then_some(0),
        }
    }

    fn is_blocked_by_absence(&self, environment: &Environment) -> bool {
        self.program.dependency.is_some() && (environment.now < environment.outage_end || environment.is_peer_absent)
    }

    fn is_blocked(&self, environment: &Environment) -> bool {
        self.is_affected && environment.is_locked || self.is_blocked_by_absence(environment)
    }

    /// Whether it does the same at any later time, if its environment is calm.
    pub(super) fn is_steady(&self) -> bool {
        self.is_ready && self.program.app.works() && self.age > SIDE_PORT_AGE && !self.is_job && self.backlog == 0
    }

    pub(super) fn stop_time(&self) -> u64 {
        let ignores_signal = self.program.app == App::StopsSlowly || self.fault == Some(Fault::Hangs);
        if ignores_signal { STOP_GRACE_PERIOD } else { 0 }
    }

    pub(super) fn is_overloaded(&self) -> bool {
        self.backlog > 0
    }

    /// For how long its main port has been closed.
    pub(super) fn time_without_port(&self) -> u64 {
        if self.program.ports == Ports::AtOnce { 0 } else { self.unready_until }
    }

    /// Its ports, each with whether other containers can reach it.
    pub(super) fn ports(&self) -> impl Iterator<Item = (ExposedPort, bool)> {
        let main = match self.program.app {
            _ if self.is_job || !self.is_ready && self.program.ports != Ports::AtOnce => None,
            App::NeverListens => Some((PORT, false)),
            App::WrongPort => Some((WRONG_PORT, true)),
            _ => Some((PORT, true)),
        };
        let side = match self.program.ports {
            _ if self.age < SIDE_PORT_AGE => None,
            Ports::WhenReady | Ports::AtOnce => None,
            Ports::WithManagement => Some((SIDE_PORT, true)),
            Ports::WithHelper => Some((SIDE_PORT, false)),
            Ports::WithMetrics => Some((METRICS_PORT, true)),
        };
        main.into_iter().chain(side)
    }

    /// Whether a client's request would succeed, if it is patient and retries during an overload.
    pub(super) fn works(&self, environment: &Environment) -> bool {
        self.own_response(environment) == Response::Correct
            && self.fault.is_none()
            && self.program.app != App::NeverListens
    }

    /// The response on localhost, apart from overload.
    fn own_response(&self, environment: &Environment) -> Response {
        match (self.fault, self.program.app) {
            (Some(Fault::Hangs), _) => Response::None,
            (Some(Fault::Errors | Fault::HoldsLock), _) | (_, App::NeverHealthy | App::WrongPort) => Response::Error,
            _ if !self.is_ready || self.is_blocked(environment) => Response::Error,
            (_, App::HealthyOnce) if self.age > self.program.start + 1 => Response::Error,
            (Some(Fault::Slow(_)), _) => Response::Late,
            (Some(Fault::Intermittent(passes)), _) if self.probes.get() % (3 + passes) < 3 => Response::Error,
            (Some(Fault::FailsUnderLoad), _) if self.backlog > 0 => Response::Error,
            _ => Response::Correct,
        }
    }

    /// What its connections show.
    pub(super) fn traffic(&self, environment: &Environment) -> Traffic {
        if self.fault == Some(Fault::Hangs) {
            return Traffic { queue: Queue::Stuck, ..Traffic::default() };
        }
        let is_in_use = environment.keeps_connections && self.gets_requests;
        let queue = if self.backlog > 0 || is_in_use { Queue::Moving } else { Queue::Empty };
        Traffic { queue, reuse_time: is_in_use.then_some(Duration::from_secs(1)), ..Traffic::default() }
    }

    /// Whether a probe passes, and after how many seconds it ends. The file sets `timeout`; the probe may take `limit`.
    pub(super) fn probe(&self, test: &HealthTest, timeout: u64, limit: u64, environment: &Environment) -> (bool, u64) {
        let has_command = |command: &str| matches!(test, HealthTest::Shell(text) if text == command);
        let own_response = self.own_response(environment);
        self.probes.set(self.probes.get() + 1);
        let response = match (own_response, environment.overload) {
            (Response::Correct, Some((Overload::Queues(_), _))) if self.backlog > 0 => {
                let patience = if has_command(PROBE_WITH_TIMEOUT) { timeout / 2 } else { timeout };
                if !self.gets_requests && self.backlog <= patience.min(limit) {
                    return (!has_command(MISTYPED_PROBE), self.backlog);
                }
                Response::Late
            }
            (Response::Correct, Some((Overload::Refuses, _))) if self.backlog > 0 => Response::Error,
            (response, _) => response,
        };
        match response {
            _ if has_command(MISTYPED_PROBE) => (false, 0),
            Response::Correct => (true, 0),
            Response::Error => (false, 0),
            Response::Late | Response::None if has_command(PROBE_WITH_TIMEOUT) => (false, limit.min(timeout / 2)),
            Response::Late | Response::None => (false, limit),
        }
    }
}
