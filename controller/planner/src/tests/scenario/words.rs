//! Parses the arguments of a scenario step: states, options, sizes and durations.

use std::{collections::BTreeMap, path::Path, time::Duration};

use roster_model::{
    cause::Cause,
    id::ServiceName,
    listeners::Listeners,
    node::{Capacity, NodeDescription},
    spec::{
        Autoscale, Condition, DOWN_AFTER, Dependency, ExposedPort, FailureAction, HealthTest, Healthcheck, MILLI,
        Measure, Mode, Mount, NetworkMode, Overlap, PidMode, Port, Protocol, RestartCondition, Schedule, ServiceSpec,
        UpdateOrder, UpdatePolicy,
    },
    task::{Health, Impairment, Readiness, TaskState, TaskStatus},
};

use crate::world::{World, connection};

const GIB: u64 = 1 << 30;

pub(super) fn status(world: &World, options: &[&str]) -> TaskStatus {
    let [state, health @ ..] = options else { panic!("state SLOT STATE [HEALTH]") };
    let state = match *state {
        "Assigned" => TaskState::Assigned,
        "Preparing" => TaskState::Preparing,
        "Starting" => TaskState::Starting,
        "Running" => TaskState::Running,
        "Shutdown" => TaskState::Shutdown,
        "Failed" => TaskState::Failed,
        other => panic!("no such state: {other}"),
    };
    let mut status = TaskStatus::new(state, world.now);
    status.health = match health {
        ["starting"] => Health::Starting,
        ["healthy"] => Health::Healthy,
        ["unhealthy"] => Health::Unhealthy,
        _ => Health::None,
    };
    match health {
        ["listens"] => {
            let ports = [ExposedPort { port: 80, protocol: Protocol::Tcp }].into();
            status.listeners =
                Some(Listeners { ports, any: true, start_time: Some(Duration::ZERO), ..Listeners::default() }.into());
        }
        ["listens-as-database"] => {
            let (bound_ports, start_time) = ([5432].into(), Some(Duration::ZERO));
            status.listeners = Some(Listeners { bound_ports, any: true, start_time, ..Listeners::default() }.into());
        }
        ["listens-nowhere"] => {
            status.listeners = Some(Listeners { start_time: Some(Duration::ZERO), ..Listeners::default() }.into())
        }
        ["missing-ports"] => (status.health, status.impairment) = (Health::Starting, Some(Impairment::MissingPorts)),
        [kind @ ("untested" | "busy" | "errors" | "broken")] => {
            status.health = Health::Unhealthy;
            status.cause = Some(Cause::Unhealthy { failures: 3, output: String::new() });
            status.healthy_for = Some(Duration::from_secs(6));
            status.impairment = Some(match *kind {
                "untested" => Impairment::Untested,
                "busy" => Impairment::Busy,
                "errors" => Impairment::Errors,
                _ => Impairment::Broken,
            });
        }
        ["not-ready"] => status.readiness = Readiness::NotReady,
        ["fails-probe"] => {
            status.health = Health::Unhealthy;
            status.cause = Some(Cause::Unhealthy { failures: 0, output: "recovering".to_owned() });
        }
        _ => {}
    }
    status
}

pub(super) fn change_spec(spec: &mut ServiceSpec, options: &[&str]) {
    for option in options {
        let (key, value) = option.split_once('=').expect("KEY=VALUE");
        let number = || value.parse::<u32>().expect("a number");
        match key {
            "image" => spec.task.image = value.to_owned(),
            "replicas" => spec.mode = Mode::Replicated { replicas: number() },
            "mode" => spec.mode = Mode::Global,
            "restart" => {
                spec.restart.is_omitted = value == "omitted";
                spec.restart.condition = match value {
                    "none" => RestartCondition::Never,
                    "on-failure" => RestartCondition::OnFailure,
                    _ => RestartCondition::Always,
                }
            }
            "delay" => spec.restart.delay = Some(duration(value)),
            "window" => spec.restart.window = Some(duration(value)),
            "max-attempts" => spec.restart.max_attempts = Some(number()),
            "parallelism" => spec.update.parallelism = number(),
            "update-delay" => spec.update.delay = duration(value),
            "monitor" => spec.update.monitor = duration(value),
            "rollback-monitor" => {
                spec.rollback = Some(UpdatePolicy { monitor: duration(value), ..spec.update.clone() })
            }
            "failure" => {
                spec.update.failure_action = match value {
                    "rollback" => FailureAction::Rollback,
                    "continue" => FailureAction::Continue,
                    _ => FailureAction::Pause,
                }
            }
            "canary" => spec.canary = number(),
            "tolerates" => spec.update.max_failure_ratio = number() * 10_000,
            "order" if value == "start-first" => spec.update.order = UpdateOrder::StartFirst,
            "order" => spec.update.order = UpdateOrder::StopFirst,
            "after" => spec.depends_on.extend([dependency(value)]),
            "healthcheck" => {
                let test = HealthTest::Shell(value.to_owned());
                spec.task.healthcheck = Some(Healthcheck { test, ..Healthcheck::default() });
            }
            // The value is its `start_period`, or `default`.
            "readiness" => {
                let start_period = (value != "default").then(|| duration(value));
                let test = HealthTest::Shell("true".to_owned());
                spec.task.readiness = Some(Healthcheck { test, start_period, ..Healthcheck::default() });
            }
            "shares" => spec.task.rights.pid = PidMode::Service(value.parse().expect("a name")),
            "devices" => spec.task.rights.cdi = value.split(',').map(str::to_owned).collect(),
            "runtime" => spec.task.runtime = Some(value.to_owned()),
            "constraint" if value == "none" => spec.placement.constraints.clear(),
            "constraint" => spec.placement.constraints = vec![value.parse().expect("a constraint")],
            "spread" => {
                let attributes = value.split(',').map(|text| text.parse().expect("an attribute"));
                spec.placement.spread = attributes.collect();
            }
            "most-on-node" => spec.placement.max_replicas_per_node = number(),
            // In the value, `_` stands for a space.
            "schedule" if value == "none" => spec.schedule = None,
            "schedule" => {
                spec.restart.condition = RestartCondition::OnFailure;
                spec.schedule = Some(Schedule::of(value.replace('_', " ")));
            }
            "zone" => spec.schedule.as_mut().expect("a schedule").time_zone = value.to_owned(),
            "overlap" => spec.schedule.as_mut().expect("a schedule").overlap = Overlap::Replace,
            "deadline" => spec.schedule.as_mut().expect("a schedule").starting_deadline = Some(duration(value)),
            "singleton" => {
                (spec.task.singleton, spec.task.outlasts_lease) = (value != "false", value == "available");
                spec.extensions.retain(|key, _| key != "x-singleton");
                spec.extensions.extend((value == "false").then(|| ("x-singleton".to_owned(), value.to_owned())));
            }
            "autoscale" => {
                let (min, max) = value.split_once('-').expect("MIN-MAX");
                let (min, max) = (min.parse().expect("a number"), max.parse().expect("a number"));
                let (measure, target, down_after) = (Measure::Cpu, 50 * MILLI, DOWN_AFTER);
                spec.autoscale = Some(Autoscale { min, max, measure, target, down_after, metric: None });
            }
            "volumes" => spec.task.mounts = value.split(',').map(volume).collect(),
            // The value is its `x-pin`, or `default`.
            "anonymous" => {
                spec.task.mounts = vec![Mount::volume(None, "/data".into())];
                spec.volume_pins = value.parse().into_iter().map(|pin| ("/data".into(), pin)).collect();
            }
            "binds" => spec.task.mounts = value.split(',').map(bind).collect(),
            "more-volumes" => spec.task.mounts.extend(value.split(',').map(volume)),
            "pin" => spec.pins = spec.task.sources().map(|source| (source.to_owned(), value == "true")).collect(),
            "volume-pin" => {
                spec.volume_pins = spec.task.mounts.iter().map(|it| (it.target().to_owned(), value == "true")).collect()
            }
            "project" => {
                spec.project_sources = spec.task.sources().map(|source| (source.to_owned(), String::new())).collect()
            }
            "loopback" => {
                let host_ip = Some(std::net::Ipv4Addr::LOCALHOST.into());
                spec.task.ports = vec![Port { host_ip, ..port(&format!("{value}:80")) }];
            }
            "cpus" => spec.task.resources.reservations.nano_cpus = Some(cpus(value)),
            "memory" => spec.task.resources.reservations.memory = Some(size(value)),
            "network" => match value {
                "host" => spec.task.network = NetworkMode::Host,
                "none" => spec.task.network = NetworkMode::None,
                name => spec.task.networks = vec![connection(name)],
            },
            "port" if value == "none" => spec.task.ports.clear(),
            "command" => spec.task.command = Some(vec![value.to_owned()]),
            "port" => spec.task.ports = vec![port(value)],
            _ => {
                let name = key.strip_prefix("env.").unwrap_or_else(|| panic!("no such option: {key}"));
                spec.task.environment.insert(name.to_owned(), value.to_owned());
            }
        }
    }
}

/// `NAME[:TARGET]`. The default target is `/NAME`.
fn volume(text: &str) -> Mount {
    let (name, target) = text.split_once(':').unwrap_or((text, text));
    let target = Path::new("/").join(target);
    let name = Some(name.parse().expect("a name"));
    Mount::volume(name, target)
}

/// `SOURCE[:ro]`
fn bind(text: &str) -> Mount {
    let source = text.trim_end_matches(":ro");
    let (read_only, propagation) = (source != text, Default::default());
    Mount::Bind { source: source.into(), target: source.into(), read_only, create_source: true, propagation }
}

/// `NAME:CONDITION[:restart][:optional]`
fn dependency(text: &str) -> (ServiceName, Dependency) {
    let words: Vec<&str> = text.split(':').collect();
    let [name, condition, options @ ..] = words.as_slice() else { panic!("NAME:CONDITION") };
    let condition = match *condition {
        "started" => Condition::Started,
        "healthy" => Condition::Healthy,
        "completed" => Condition::Completed,
        other => panic!("no such condition: {other}"),
    };
    let (restart, required) = (options.contains(&"restart"), !options.contains(&"optional"));
    (name.parse().expect("a name"), Dependency { condition, restart, required })
}

fn port(text: &str) -> Port {
    let (published, target) = text.split_once(':').map_or((None, text), |(p, t)| (Some(p), t));
    let number = |text: &str| text.parse().expect("a port");
    Port {
        target: number(target),
        published: published.map(number),
        host_ip: None,
        protocol: Protocol::Tcp,
        host_mode: false,
    }
}

pub(super) fn description(options: &[&str]) -> NodeDescription {
    let mut capacity = Capacity { nano_cpus: 4_000_000_000, memory: 8 * GIB };
    let (mut runtimes, mut devices) = (Vec::new(), Vec::new());
    let (mut labels, mut architecture, mut agent_version) = (BTreeMap::new(), String::new(), String::new());
    for option in options {
        match option.split_once('=').expect("KEY=VALUE") {
            ("agent", value) => agent_version = value.to_owned(),
            ("arch", value) => architecture = value.to_owned(),
            ("cpus", value) => capacity.nano_cpus = cpus(value),
            ("memory", value) => capacity.memory = size(value),
            ("devices", value) => devices = value.split(',').map(str::to_owned).collect(),
            ("labels", value) => {
                let pairs = value.split(',').map(|pair| pair.split_once(':').expect("KEY:VALUE"));
                labels = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
            }
            ("runtimes", value) => runtimes = value.split(',').map(str::to_owned).collect(),
            (key, _) => panic!("no such option: {key}"),
        }
    }
    NodeDescription { capacity, runtimes, devices, labels, architecture, agent_version, ..NodeDescription::default() }
}

fn cpus(text: &str) -> u64 {
    (text.parse::<f64>().expect("a number") * 1e9) as u64
}

fn size(text: &str) -> u64 {
    match (text.strip_suffix("GiB"), text.strip_suffix("MiB")) {
        (Some(number), _) => number.parse::<u64>().expect("a number") * GIB,
        (_, Some(number)) => number.parse::<u64>().expect("a number") * (GIB >> 10),
        _ => text.parse().expect("a size"),
    }
}

/// Parses a signed duration such as `+3600s` into microseconds.
pub(super) fn signed(text: &str) -> i64 {
    let micros = |text| i64::try_from(duration(text).as_micros()).expect("not that long");
    text.strip_prefix('-').map_or_else(|| micros(text.trim_start_matches('+')), |text| -micros(text))
}

pub(super) fn duration(text: &str) -> Duration {
    match (text.strip_suffix("ms"), text.strip_suffix('s')) {
        (Some(number), _) => Duration::from_millis(number.parse().expect("a number")),
        (_, Some(number)) => Duration::from_secs(number.parse().expect("a number")),
        _ => panic!("no such duration: {text}"),
    }
}
