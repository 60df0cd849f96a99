//! Draws a service from parts, and what happens to it.

use std::{ops::Range, time::Duration};

use proptest::{
    collection::vec,
    prelude::*,
    sample::{select, subsequence},
    strategy::Union,
};
use roster_model::spec::{
    Autoscale, Condition, Dependency, FailureAction, HealthTest, Healthcheck, MILLI, Measure, MetricRef, Mount,
    ServiceSpec,
};

use super::super::programs::{
    Absence, App, DATABASE_PORT, Fault, METRICS_PORT, MISTYPED_PROBE, Overload, PORT, PROBE_WITH_TIMEOUT, Ports,
    Program,
};
use crate::world::{connection, service_id};

/// Each step is followed by its seconds.
#[derive(Clone, Debug)]
pub(super) struct History {
    pub(super) setup: Setup,
    pub(super) steps: Vec<(Step, u64)>,
}

/// The service `web`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) replicas: u32,
    pub(super) probe: Probe,
    /// Probes have an interval of 5 s and a timeout of 2 s, instead of the defaults.
    pub(super) has_short_probes: bool,
    pub(super) storage: Storage,
    /// The file sets `monitor` to two minutes.
    pub(super) has_long_monitor: bool,
    /// The file sets the restart policy's `window` to two minutes.
    pub(super) has_long_window: bool,
    /// Clients send their requests over open connections.
    pub(super) keeps_connections: bool,
    pub(super) rolls_back: bool,
    /// It scales between 0 and `replicas`.
    pub(super) has_autoscaler: bool,
    pub(super) program: Program,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Storage {
    None,
    /// Each replica has an anonymous volume, and never writes to it.
    Unwritten,
    /// Each replica has a named volume.
    Volume,
    /// The same, and the service exposes a database's port.
    Database,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    None,
    Healthcheck,
    /// A healthcheck whose command gives up before its `timeout`.
    HealthcheckWithTimeout,
    Readiness,
}

/// The service `api`, which a release adds or updates, and which `web` needs if it has a dependency.
#[derive(Clone, Copy, Debug)]
pub(super) struct Peer {
    pub(super) program: Program,
    pub(super) is_in_depends_on: bool,
    pub(super) declares_port: bool,
    pub(super) has_healthcheck: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// Applies another image.
    Release(Program, Option<Peer>),
    /// Applies a file that differs only in its probe.
    MistypeProbe,
    ApplyAgain,
    /// The last so many replicas get the fault.
    Fail(Fault, usize),
    Crash(usize),
    /// A dependency outside the stack is absent for so many seconds.
    Outage(u64),
    SpoilNextStart,
    Overload(Overload, u64),
    /// The load needs so many replicas.
    Demand(u32),
}

pub(super) fn history() -> impl Strategy<Value = History> {
    prop_oneof![4 => any_history(), 2 => health_history(), 1 => repeated_errors()]
}

fn any_history() -> impl Strategy<Value = History> {
    let probes =
        &[Probe::None, Probe::Healthcheck, Probe::Healthcheck, Probe::HealthcheckWithTimeout, Probe::Readiness];
    (setup(probes), subsequence(Vec::from_iter(0..KINDS), 1..=3)).prop_flat_map(|(setup, kinds)| {
        vec(step_among(setup, &kinds), 1..5).prop_map(move |steps| History { setup, steps })
    })
}

/// A service with a healthcheck gets at least one fault that only a restart repairs.
fn health_history() -> impl Strategy<Value = History> {
    let probes = &[Probe::Healthcheck, Probe::Healthcheck, Probe::HealthcheckWithTimeout];
    (setup(probes), subsequence(Vec::from_iter(FAULT_KINDS), 1..=2)).prop_flat_map(|(setup, kinds)| {
        let others = || vec(step_among(setup, &kinds), 0..2);
        (others(), step_among(setup, &[HEALTH_FAULT]), others())
            .prop_map(move |(before, fault, after)| History { setup, steps: [before, vec![fault], after].concat() })
    })
}

/// All replicas answer errors, and do so again soon after their restart.
fn repeated_errors() -> impl Strategy<Value = History> {
    let errors = Step::Fail(Fault::Errors, 6);
    (setup(&[Probe::Healthcheck]), 18..130_u64)
        .prop_map(move |(setup, pause)| History { setup, steps: vec![(errors, pause), (errors, 0)] })
}

/// A step of one of these kinds, and the seconds after it.
fn step_among(setup: Setup, kinds: &[usize]) -> impl Strategy<Value = (Step, u64)> + use<> {
    let all = steps(setup);
    (Union::new(kinds.iter().map(|kind| all[*kind].clone())), select(&PAUSES[..]))
}

fn rarely() -> impl Strategy<Value = bool> {
    prop::bool::weighted(0.2)
}

prop_compose! {
    fn setup(probes: &'static [Probe])(
        replicas in select(&[1, 1, 2, 3, 3, 6][..]),
        probe in select(probes),
        has_short_probes in prop::bool::weighted(0.6),
        storage in prop_oneof![
            3 => Just(Storage::None),
            2 => select(&[Storage::Unwritten, Storage::Volume, Storage::Database][..]),
        ],
        has_long_monitor in rarely(),
        has_long_window in rarely(),
        keeps_connections in prop::bool::weighted(0.3),
        rolls_back in rarely(),
        has_autoscaler in rarely(),
        program in working_program(),
        lease in select(&[0, 0, 0, 10][..]),
    ) -> Setup {
        Setup {
            replicas,
            probe,
            has_short_probes,
            storage,
            has_long_monitor,
            has_long_window,
            keeps_connections,
            rolls_back,
            has_autoscaler: has_autoscaler && storage == Storage::None,
            program: Program { migration: 0, lease, ..program },
        }
    }
}

fn working_program() -> impl Strategy<Value = Program> {
    let ports = [Ports::WhenReady, Ports::AtOnce, Ports::WithManagement, Ports::WithHelper, Ports::WithMetrics];
    let parts = (
        select(&[App::Works, App::Works, App::StopsSlowly][..]),
        select(&[0, 1, 5, 20][..]),
        select(&[0, 0, 45, 150][..]),
        prop_oneof![Just(Ports::WhenReady), select(ports.to_vec())],
        select(&[None, Some(Absence::Exits), Some(Absence::Waits)][..]),
    );
    parts.prop_map(|(app, start, migration, ports, dependency)| Program {
        app,
        start,
        migration,
        ports,
        dependency,
        lease: 0,
    })
}

fn peer() -> impl Strategy<Value = Peer> {
    let parts = (select(&[0, 20, 45][..]), select(&[Ports::WhenReady, Ports::AtOnce][..]), any::<[bool; 3]>());
    parts.prop_map(|(start, ports, [is_in_depends_on, declares_port, has_healthcheck])| Peer {
        program: Program { start, ports, ..Program::default() },
        is_in_depends_on,
        declares_port,
        has_healthcheck,
    })
}

const KINDS: usize = 10;
/// The kinds of steps that change no file.
const FAULT_KINDS: Range<usize> = 4..9;
const HEALTH_FAULT: usize = 4;
const PAUSES: [u64; 6] = [0, 3, 20, 50, 90, 400];
const TWO_MINUTES: Duration = Duration::from_secs(120);

fn steps(setup: Setup) -> [BoxedStrategy<Step>; KINDS] {
    let first = setup.program;
    // Most releases keep their ports.
    let program = (working_program(), prop::bool::weighted(0.7)).prop_map(move |(program, keeps_ports)| Program {
        ports: if keeps_ports { first.ports } else { program.ports },
        lease: first.lease,
        ..program
    });
    let program = program.boxed();
    let mistakes = [App::NeverStarts, App::ExitsAtOnce, App::NeverHealthy, App::NeverListens, App::WrongPort];
    let mistake = select(mistakes.to_vec()).prop_map(move |app| Program { app, ..first });
    let count = || select(&[1, 2, 6][..]);
    let fault = prop_oneof![
        4 => select(&[Fault::Hangs, Fault::Errors, Fault::Errors, Fault::HoldsLock, Fault::FailsUnderLoad][..]),
        1 => select(&[4, 40][..]).prop_map(Fault::Slow),
        1 => select(&[1, 2][..]).prop_map(Fault::Intermittent),
    ];
    let overload = select(&[Overload::Queues(3), Overload::Queues(20), Overload::Refuses][..]);
    [
        program.clone().prop_map(|program| Step::Release(program, None)).boxed(),
        (program, peer()).prop_map(|(program, peer)| Step::Release(program, Some(peer))).boxed(),
        (mistake, prop::option::of(peer())).prop_map(|(program, peer)| Step::Release(program, peer)).boxed(),
        select(&[Step::MistypeProbe, Step::ApplyAgain][..]).boxed(),
        (fault, count()).prop_map(|(fault, count)| Step::Fail(fault, count)).boxed(),
        count().prop_map(Step::Crash).boxed(),
        select(&[3, 20, 40, 100][..]).prop_map(Step::Outage).boxed(),
        Just(Step::SpoilNextStart).boxed(),
        (overload, select(&[30, 150, 400][..]))
            .prop_map(|(overload, seconds)| Step::Overload(overload, seconds))
            .boxed(),
        select(vec![0, 0, setup.replicas]).prop_map(Step::Demand).boxed(),
    ]
}

impl Setup {
    pub(super) fn has_healthcheck(&self) -> bool {
        matches!(self.probe, Probe::Healthcheck | Probe::HealthcheckWithTimeout)
    }

    /// Whether the replicas have separate written data.
    pub(super) fn has_volume(&self) -> bool {
        matches!(self.storage, Storage::Volume | Storage::Database)
    }

    /// The interval and the timeout of its healthcheck, in seconds.
    pub(super) fn probe_times(&self) -> (u64, u64) {
        if self.has_short_probes { (5, 2) } else { (30, 30) }
    }

    pub(super) fn spec(&self, image: String, program: &Program) -> ServiceSpec {
        let mut spec = server(image, self.replicas);
        spec.expose.extend((program.ports == Ports::WithMetrics).then_some(METRICS_PORT));
        let command = if self.probe == Probe::HealthcheckWithTimeout { PROBE_WITH_TIMEOUT } else { "probe" };
        let mut probe = probe(command);
        if self.has_short_probes {
            let (interval, timeout) = self.probe_times();
            probe.interval = Some(Duration::from_secs(interval));
            probe.timeout = Some(Duration::from_secs(timeout));
            probe.start_period = Some(Duration::from_secs(program.start));
        }
        match self.probe {
            Probe::None => {}
            Probe::Healthcheck | Probe::HealthcheckWithTimeout => spec.task.healthcheck = Some(probe),
            Probe::Readiness => spec.task.readiness = Some(probe),
        }
        if self.storage != Storage::None {
            let name = self.has_volume().then(|| "web-{{.Task.Slot}}".parse().unwrap());
            spec.task.mounts = vec![Mount::volume(name, "/data".into())];
        }
        if self.storage == Storage::Database {
            spec.expose.insert(DATABASE_PORT);
        }
        if self.has_long_monitor {
            spec.update.monitor = TWO_MINUTES;
        }
        spec.restart.window = self.has_long_window.then_some(TWO_MINUTES);
        if self.rolls_back {
            spec.update.failure_action = FailureAction::Rollback;
        }
        spec.autoscale = self.has_autoscaler.then(|| Autoscale {
            min: 0,
            max: self.replicas,
            measure: Measure::Metric,
            target: MILLI,
            down_after: Duration::from_secs(10),
            metric: Some(MetricRef { service: service_id("web").name, name: "jobs".to_owned() }),
        });
        spec
    }
}

impl Peer {
    pub(super) fn spec(&self, image: String) -> ServiceSpec {
        let mut spec = server(image, 1);
        spec.task.healthcheck = self.has_healthcheck.then(|| probe("probe"));
        if !self.declares_port {
            spec.expose.clear();
        }
        spec
    }

    pub(super) fn add_dependency(&self, web: &mut ServiceSpec) {
        if self.is_in_depends_on {
            let dependency = Dependency { condition: Condition::Started, restart: false, required: true };
            web.depends_on.insert(service_id("api").name, dependency);
        }
    }
}

pub(super) fn mistype_probe(spec: &mut ServiceSpec) {
    for probe in spec.task.healthcheck.iter_mut().chain(&mut spec.task.readiness) {
        probe.test = HealthTest::Shell(MISTYPED_PROBE.to_owned());
    }
}

fn server(image: String, replicas: u32) -> ServiceSpec {
    let mut spec = ServiceSpec::of_image(image, replicas);
    spec.task.networks = vec![connection("large")];
    spec.expose.insert(PORT);
    spec
}

fn probe(command: &str) -> Healthcheck {
    Healthcheck { test: HealthTest::Shell(command.to_owned()), ..Healthcheck::default() }
}
