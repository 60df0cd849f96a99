//! Semantic validation of a well-formed spec. Pure.
//!
//! `rctl` reports most of these problems earlier, with line and column. But a gRPC client need not be `rctl`, and
//! whatever passes here is written to every peer's log and executed as root. All problems are reported at once.

use std::{collections::BTreeSet, fmt, path::Path, time::Duration};

use roster_controller_core::state::{MAX_REPLICAS, MAX_SERVICES};
use roster_model::{
    id::{ServiceName, StackName},
    signal::is_signal,
    spec::{
        LogLimits, Mode, Mount, NetworkMode, NetworkSpec, Port, Resources, RestartCondition, RestartPolicy,
        ServiceSpec, StackSpec, TaskSpec, UpdateOrder, order, sent_files, sharing,
    },
};

mod container;
mod files;
mod health;
mod http;
mod networks;
mod volumes;

/// Problems listed; more are counted.
const LISTED: usize = 20;
/// The kernel refuses a single argument or variable of 128 KiB and more: execve(2), MAX_ARG_STRLEN.
const MAX_STRING: usize = 128 * 1024 - 1;
/// Maximum number of arguments, variables, labels, ports or mounts of one service.
const MAX_ITEMS: usize = 4096;
const MAX_IMAGE: usize = 1024;
/// PATH_MAX, path_resolution(7).
const MAX_PATH: usize = 4096;
const MAX_DURATION: Duration = Duration::from_secs(366 * 24 * 3600);
/// In billionths of a core.
const MAX_NANO_CPUS: u64 = 4096 * 1_000_000_000;

#[derive(Debug, PartialEq, Eq)]
pub struct InvalidSpec {
    stack: StackName,
    problems: Vec<String>,
}

impl std::error::Error for InvalidSpec {}

impl fmt::Display for InvalidSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "stack {} cannot be applied:", self.stack)?;
        for problem in self.problems.iter().take(LISTED) {
            write!(f, "\n  {problem}")?;
        }
        match self.problems.len().saturating_sub(LISTED) {
            0 => Ok(()),
            more => write!(f, "\n  and {more} more"),
        }
    }
}

impl InvalidSpec {
    /// The error for a plain container, which was validated as the only service of a stack.
    pub(crate) fn of_container(self, service: &ServiceName) -> tonic::Status {
        let prefix = format!("services.{service}.");
        let problems: Vec<&str> = self.problems.iter().map(|problem| problem.trim_start_matches(&prefix)).collect();
        tonic::Status::invalid_argument(format!("the container's settings are invalid: {}", problems.join("; ")))
    }
}

/// Returns the spec if it is valid.
pub(crate) fn validated(stack: StackSpec) -> Result<StackSpec, InvalidSpec> {
    let mut problems = Problems::default();
    if stack.services.len() > MAX_SERVICES {
        problems.0.push(format!("{} services; {MAX_SERVICES} are allowed", stack.services.len()));
    }
    for (name, service) in &stack.services {
        problems.of_service(name, service);
    }
    for (name, network) in &stack.networks {
        problems.network(&format!("networks.{name}"), network);
    }
    problems.volumes(&stack);
    problems.files(&stack);
    problems.http(&stack);
    for (name, unfit) in sharing::problems(&stack.services, |_| false) {
        problems.0.push(format!("services.{name}: {unfit}"));
    }
    for order::DependencyError { service, dependency, unfit } in order::problems(&stack.services, |_| false) {
        problems.0.push(format!("services.{service}.depends_on.{dependency}: {unfit}"));
    }
    match problems.0.is_empty() {
        true => Ok(stack),
        false => Err(InvalidSpec { stack: stack.name, problems: problems.0 }),
    }
}

pub(crate) use self::volumes::validated as validated_volume;

/// Checks a requested replica count.
pub(crate) fn replicas_allowed(replicas: u32) -> Result<(), String> {
    if replicas <= MAX_REPLICAS {
        return Ok(());
    }
    Err(format!("{replicas} replicas; {MAX_REPLICAS} are allowed for one service"))
}

/// Checks a network that is created outside a stack.
pub(crate) fn network_allowed(network: &NetworkSpec) -> Result<(), String> {
    let mut problems = Problems::default();
    problems.network("spec", network);
    match problems.0.is_empty() {
        true => Ok(()),
        false => Err(problems.0.join("; ")),
    }
}

/// Checks an image name or id, for a pull or a removal.
pub(crate) fn image_reference_allowed(image: &str) -> Result<(), String> {
    if image.is_empty() {
        return Err("is missing: name an image".to_owned());
    }
    if image.len() > MAX_IMAGE || image.chars().any(|c| c.is_whitespace() || c.is_control()) {
        return Err(format!("{:?} is not an image name", brief(image)));
    }
    Ok(())
}

#[derive(Default)]
struct Problems(Vec<String>);

impl Problems {
    fn of_service(&mut self, name: &ServiceName, service: &ServiceSpec) {
        let at = |field: &str| format!("services.{name}.{field}");
        if let Mode::Replicated { replicas } = service.mode {
            self.check(&at("deploy.replicas"), replicas_allowed(replicas));
        }
        self.restart(&at("deploy.restart_policy"), &service.restart);
        self.duration(&at("deploy.update_config.delay"), service.update.delay);
        self.duration(&at("deploy.update_config.monitor"), service.update.monitor);
        if let Some(policy) = &service.rollback {
            self.duration(&at("deploy.rollback_config.delay"), policy.delay);
            self.duration(&at("deploy.rollback_config.monitor"), policy.monitor);
        }
        self.pairs(&at("deploy.labels"), &service.labels);
        self.count(&at("expose"), service.expose.len());
        self.project_files(name, service);
        let LogLimits { max_size, max_files, .. } = service.log_limits;
        let are_allowed = LogLimits::SIZES.contains(&max_size) && LogLimits::FILES.contains(&max_files);
        self.require(are_allowed, &at("logging.options"), || "allows 1 to 100 files of 1 KiB to 1 TiB".to_owned());
        self.pairs(&at("x-*"), &service.extensions);
        self.count(&at("depends_on"), service.depends_on.len());
        self.task(name, &service.task);
        self.connections(name.as_str(), service);
        self.names(name.as_str(), &service.task);
        if let Some(schedule) = &service.schedule {
            self.check(&at("x-schedule"), schedule.times().map(drop).map_err(|unfit| unfit.to_string()));
            schedule
                .starting_deadline
                .iter()
                .for_each(|most| self.duration(&at("x-schedule.starting_deadline"), *most));
            let ends = service.restart.condition != RestartCondition::Always;
            self.require(ends, &at("x-schedule"), || "is for jobs: use a different restart condition".to_owned());
        }
        let fits = service.task.singleton || !service.task.outlasts_lease;
        self.require(fits, &at("x-singleton"), || "only a singleton can outlast its lease".to_owned());
        self.metrics(&at("x-metrics"), service);
        if let Some(autoscale) = &service.autoscale {
            self.check(&at("x-autoscale.max"), replicas_allowed(autoscale.max));
            for (key, unfit) in autoscale.problems(name.as_str(), service, !service.task.networks.is_empty()) {
                self.require(false, &at(key), || unfit.to_string());
            }
        }
        if service.task.singleton {
            self.singleton(&at("x-singleton"), service);
        }
    }

    /// Checks that two tasks of a singleton can never run at once.
    fn singleton(&mut self, at: &str, service: &ServiceSpec) {
        let one = matches!(service.mode, Mode::Replicated { replicas: 0 | 1 });
        self.require(one, at, || "cannot be used with more than one replica or in global mode".to_owned());
        let stops_first = service.update.order == UpdateOrder::StopFirst;
        self.require(stops_first, at, || "cannot be updated start-first: two would run at once".to_owned());
    }

    fn restart(&mut self, at: &str, policy: &RestartPolicy) {
        for (field, value) in [("delay", policy.delay), ("window", policy.window)] {
            if let Some(value) = value {
                self.duration(&format!("{at}.{field}"), value);
            }
        }
    }

    fn task(&mut self, name: &ServiceName, task: &TaskSpec) {
        let at = |field: &str| format!("services.{name}.{field}");
        self.check(&at("image"), image_reference_allowed(&task.image));
        self.arguments(&at("entrypoint"), task.entrypoint.as_deref().unwrap_or_default());
        self.arguments(&at("command"), task.command.as_deref().unwrap_or_default());
        self.environment(&at("environment"), task);
        self.pairs(&at("labels"), &task.labels);
        if let Some(dir) = &task.working_dir {
            self.check(&at("working_dir"), absolute(Path::new(dir)));
        }
        if let Some(user) = &task.user {
            let fits = !user.is_empty()
                && user.len() <= 512
                && !user.contains(|c: char| c.is_control() || matches!(c, '/' | ','));
            self.require(fits, &at("user"), || format!("{:?} is not USER[:GROUP]", brief(user)));
        }
        if let Some(hostname) = &task.hostname {
            self.require(is_hostname(&roster_model::spec::placeholders::masked(hostname)), &at("hostname"), || {
                format!("{:?} is not a host name: use up to 63 letters, digits, '-' or '.'", brief(hostname))
            });
        }
        if let Some(signal) = &task.stop_signal {
            self.require(is_signal(signal), &at("stop_signal"), || {
                format!("{:?} is not a signal: write a name such as SIGTERM or a number from 1 to 64", brief(signal))
            });
        }
        self.duration(&at("stop_grace_period"), task.stop_grace_period);
        self.ports(&at("ports"), &task.network, &task.ports);
        self.mounts(name, &task.mounts);
        self.file_mounts(&at("secrets and configs"), &task.files);
        self.probes_and_hooks(name.as_str(), task);
        self.resources(&at("deploy.resources"), &task.resources);
        self.controls(name.as_str(), &task.resources);
        self.rights(name.as_str(), &task.rights);
        self.kernel(name.as_str(), task);
    }

    fn environment(&mut self, at: &str, task: &TaskSpec) {
        self.pairs(at, &task.environment);
        self.count(at, task.environment_unset.len());
        for name in task.environment.keys().chain(&task.environment_unset) {
            self.require(!name.is_empty() && !name.contains('='), at, || {
                format!("{:?} is not a variable's name: it must not be empty or hold '='", brief(name))
            });
        }
    }

    fn ports(&mut self, at: &str, network: &NetworkMode, ports: &[Port]) {
        self.count(at, ports.len());
        self.require(ports.is_empty() || *network == NetworkMode::Bridge, at, || {
            "only a service with the bridge network can publish ports: leave out ports or network_mode".to_owned()
        });
        let mut seen = BTreeSet::new();
        for port in ports {
            self.require(port.target != 0 && port.published != Some(0), at, || {
                "port 0 cannot be used: use 1 to 65535".to_owned()
            });
            if let Some(published) = port.published {
                self.require(seen.insert((published, port.protocol, port.host_ip)), at, || {
                    format!("port {published} is published twice")
                });
            }
        }
    }

    fn mounts(&mut self, name: &ServiceName, mounts: &[Mount]) {
        let at = format!("services.{name}.volumes");
        self.count(&at, mounts.len());
        let mut seen = BTreeSet::new();
        for mount in mounts {
            let target = match mount {
                Mount::Bind { source, target, .. } => {
                    self.check(&at, absolute(source));
                    target
                }
                Mount::Tmpfs { target, mode, .. } => {
                    self.require(mode.is_none_or(|mode| mode <= 0o7777), &at, || {
                        format!("mode {:o} is not a permission: use up to 7777", mode.unwrap_or_default())
                    });
                    target
                }
                Mount::Sent { image, target, .. } => {
                    self.check(&at, sent_files::check_id(image).map_err(str::to_owned));
                    target
                }
                Mount::Volume { name, target, subpath, labels, .. } => {
                    self.pairs(&at, labels);
                    self.require(name.is_none() || labels.is_empty(), &at, || {
                        "the labels of a named volume belong in its definition".to_owned()
                    });
                    self.check(&at, subpath.as_deref().map_or(Ok(()), volumes::inner));
                    target
                }
            };
            self.check(&at, absolute(target));
            // Compare by components: `/a/` and `/a` are the same mount point.
            let place: Vec<_> = target.components().collect();
            self.require(place.len() > 1, &at, || "nothing can be mounted over / itself".to_owned());
            self.require(seen.insert(place), &at, || format!("{target:?} is mounted twice"));
        }
    }

    fn project_files(&mut self, name: &ServiceName, service: &ServiceSpec) {
        let at = format!("services.{name}.volumes");
        for (target, files) in &service.task.volume_files {
            self.check(&at, sent_files::check_id(&files.image).map_err(str::to_owned));
            let is_its_mount = |mount: &Mount| {
                matches!(mount, Mount::Volume { name: Some(_), subpath: Some(_), .. }) && mount.target() == target
            };
            self.require(service.task.mounts.iter().any(is_its_mount), &at, || {
                format!("{target:?} has project files, but is not the mount of a named volume's subpath")
            });
        }
        self.count(&at, service.project_sources.len());
        for (source, digest) in &service.project_sources {
            self.check(&at, absolute(source));
            self.require(digest.len() <= 64, &at, || format!("the digest of {source:?} is longer than 64 characters"));
        }
    }

    fn resources(&mut self, at: &str, resources: &Resources) {
        let (limits, reservations) = (&resources.limits, &resources.reservations);
        let amounts = [
            ("limits.cpus", limits.nano_cpus, MAX_NANO_CPUS),
            ("limits.memory", limits.memory, i64::MAX as u64),
            // The kernel's bound on pids: PID_MAX_LIMIT, proc(5).
            ("limits.pids", limits.pids, 4 * 1024 * 1024),
            ("reservations.cpus", reservations.nano_cpus, MAX_NANO_CPUS),
            ("reservations.memory", reservations.memory, i64::MAX as u64),
        ];
        for (field, amount, most) in amounts {
            self.require(amount.is_none_or(|amount| (1..=most).contains(&amount)), &format!("{at}.{field}"), || {
                "must be more than 0 and no more than a machine can have".to_owned()
            });
        }
        let pairs = [
            ("reservations.cpus", reservations.nano_cpus, limits.nano_cpus),
            ("reservations.memory", reservations.memory, limits.memory),
        ];
        for (field, reserved, limit) in pairs {
            self.require(
                reserved.zip(limit).is_none_or(|(reserved, limit)| reserved <= limit),
                &format!("{at}.{field}"),
                || "is more than its limit".to_owned(),
            );
        }
    }

    fn arguments(&mut self, at: &str, arguments: &[String]) {
        self.count(at, arguments.len());
        for argument in arguments {
            self.check(at, c_string(argument));
        }
    }

    fn pairs(&mut self, at: &str, pairs: &std::collections::BTreeMap<String, String>) {
        self.count(at, pairs.len());
        for (name, value) in pairs {
            self.check(at, c_string(name));
            self.check(at, c_string(value));
        }
    }

    fn count(&mut self, at: &str, count: usize) {
        self.require(count <= MAX_ITEMS, at, || format!("{count} entries; {MAX_ITEMS} are allowed"));
    }

    fn duration(&mut self, at: &str, value: Duration) {
        self.require(value <= MAX_DURATION, at, || "is longer than a year".to_owned());
    }

    fn require(&mut self, fits: bool, at: &str, problem: impl FnOnce() -> String) {
        if !fits {
            self.0.push(format!("{at}: {}", problem()));
        }
    }

    fn check(&mut self, at: &str, checked: Result<(), String>) {
        if let Err(problem) = checked {
            self.0.push(format!("{at}: {problem}"));
        }
    }
}

fn c_string(text: &str) -> Result<(), String> {
    if text.contains('\0') {
        return Err(format!("{:?} holds a NUL, which no process can be given", brief(text)));
    }
    if text.len() > MAX_STRING {
        return Err(format!("{:?}... is longer than {MAX_STRING} bytes, the most the kernel passes on", brief(text)));
    }
    Ok(())
}

fn absolute(path: &Path) -> Result<(), String> {
    let shown = path.to_string_lossy();
    let climbs = path.components().any(|part| part == std::path::Component::ParentDir);
    if !path.is_absolute() || climbs || path.as_os_str().len() > MAX_PATH || shown.contains('\0') {
        return Err(format!("{:?} must be an absolute path without '..'", brief(&shown)));
    }
    Ok(())
}

/// Accepts RFC 1123 labels, plus underscores, within the length limit of sethostname(2).
fn is_hostname(name: &str) -> bool {
    let label = |label: &str| {
        !label.is_empty()
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
    };
    name.len() <= 63 && name.split('.').all(label)
}

/// Truncates the caller's input for use in a message.
fn brief(text: &str) -> String {
    text.chars().take(60).collect()
}

#[cfg(test)]
mod tests;
