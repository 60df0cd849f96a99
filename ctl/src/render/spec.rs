//! Renders a service's spec in Compose syntax, for `inspect`. Unset fields are omitted.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};

use roster_model::{
    cause::Cpus,
    id::{FileName, NetworkName, ServiceName},
    report::VolumeView,
    spec::{
        Attribute, Autoscale, Dependency, FailureAction, FileKind, FileMount, HealthTest, Healthcheck, Mode, Mount,
        NetworkSpec, Overlap, Placement, Port, Protocol, RestartCondition, RestartPolicy, ServiceSpec, TaskSpec,
        Thousandths, TmpfsOptions, UpdateOrder, UpdatePolicy, WHOLE,
    },
};
use serde_json::{Map, Value, json};

use super::{container, networks};

/// A JSON object builder that skips null, false and empty values.
#[derive(Default)]
pub(super) struct Object(Map<String, Value>);

impl Object {
    pub(super) fn put(&mut self, key: &str, value: impl Into<Value>) -> &mut Self {
        let value = value.into();
        let absent = match &value {
            Value::Null | Value::Bool(false) => true,
            Value::Object(map) => map.is_empty(),
            Value::Array(list) => list.is_empty(),
            _ => false,
        };
        if !absent {
            self.0.insert(key.to_owned(), value);
        }
        self
    }

    pub(super) fn done(&mut self) -> Value {
        Value::Object(std::mem::take(&mut self.0))
    }
}

/// A complete Compose file that `apply` accepts.
pub fn file<'a>(
    stack: &str,
    services: impl IntoIterator<Item = (&'a str, &'a ServiceSpec)>,
    volumes: &[VolumeView],
    own_networks: &BTreeMap<NetworkName, NetworkSpec>,
) -> Value {
    let services: Vec<(&str, &ServiceSpec)> = services.into_iter().collect();
    // The content of secrets and configs cannot be read back, so they are declared `external`.
    let mut files: BTreeMap<&str, BTreeSet<&FileName>> = BTreeMap::new();
    for mount in services.iter().flat_map(|(_, spec)| &spec.task.files) {
        files.entry(key(mount.file.kind)).or_default().insert(&mount.file.name);
    }
    let mut networks = networks::declared(own_networks, services.iter().map(|(_, spec)| *spec));
    escape(&mut networks);
    let mut written = Map::new();
    for (name, spec) in services {
        let mut service = compose(spec);
        if !spec.task.networks.is_empty()
            && let Some(fields) = service.as_object_mut()
        {
            fields.remove("network_mode");
        }
        escape(&mut service);
        written.insert(name.to_owned(), service);
    }
    let mut file = Object::default().put("name", stack).put("services", written).put("networks", networks).done();
    if !volumes.is_empty() {
        let written = volumes.iter().map(|view| (view.name.to_string(), volume(stack, view)));
        let mut written = Value::Object(written.collect());
        escape(&mut written);
        file["volumes"] = written;
    }
    for (key, names) in files {
        let declared = |name: &FileName| (name.to_string(), json!({"name": name, "external": true}));
        file[key] = Value::Object(names.into_iter().map(declared).collect());
    }
    file
}

/// Declares a volume under its full name, regardless of its key in the original file.
fn volume(stack: &str, view: &VolumeView) -> Value {
    let is_external = view.stack.as_ref().is_none_or(|of| of.as_str() != stack);
    if is_external {
        return json!({"name": view.name, "external": true});
    }
    let options = view
        .spec
        .file_system
        .as_ref()
        .map_or(Value::Null, |mounted| json!({"type": mounted.kind, "o": mounted.options, "device": mounted.device}));
    Object::default()
        .put("name", view.name.as_str())
        .put("driver_opts", options)
        .put("labels", json!(view.spec.labels))
        .done()
}

/// Escapes `$`, which starts a variable in the values of a Compose file, but not in its keys.
pub(crate) fn escape(value: &mut Value) {
    match value {
        Value::String(text) => *text = text.replace('$', "$$"),
        Value::Array(values) => values.iter_mut().for_each(escape),
        Value::Object(fields) => fields.values_mut().for_each(escape),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// A variable without a value stays unset in the container, unless it is set in the environment that reads the file.
fn environment(task: &TaskSpec) -> Value {
    let set = task.environment.iter().map(|(name, value)| (name.clone(), json!(value)));
    let unset = task.environment_unset.iter().map(|name| (name.clone(), Value::Null));
    set.chain(unset).collect::<Map<_, _>>().into()
}

pub fn compose(spec: &ServiceSpec) -> Value {
    let task = &spec.task;
    let mut out = Object::default();
    out.put("image", task.image.as_str())
        .put("environment", environment(task))
        .put("working_dir", json!(task.working_dir))
        .put("user", json!(task.user))
        .put("hostname", json!(task.hostname))
        .put("labels", json!(task.labels))
        .put("ports", task.ports.iter().map(port).collect::<Vec<_>>())
        .put(
            "volumes",
            task.mounts.iter().filter(|mount| !is_short(mount)).map(|it| pinned(it, spec)).collect::<Vec<_>>(),
        )
        .put("tmpfs", task.mounts.iter().filter(|mount| is_short(mount)).map(mount).collect::<Vec<_>>())
        .put("read_only", task.read_only)
        .put("init", task.init)
        .put("tty", task.tty)
        .put("stdin_open", task.stdin_open)
        .put("stop_signal", json!(task.stop_signal))
        .put("stop_grace_period", duration(task.stop_grace_period))
        .put("healthcheck", task.healthcheck.as_ref().map_or(Value::Null, healthcheck))
        .put("depends_on", depends_on(&spec.depends_on))
        .put("runtime", json!(task.runtime))
        .put("storage_opt", Object::default().put("size", json!(task.resources.limits.disk)).done())
        .put("deploy", deploy(spec));
    networks::put(&mut out, spec);
    for kind in [FileKind::Config, FileKind::Secret] {
        let mounts = task.files.iter().filter(|mount| mount.file.kind == kind);
        out.put(key(kind), mounts.map(file_mount).collect::<Vec<_>>());
    }
    container::rights(&mut out, &task.rights);
    container::kernel(&mut out, &task.kernel);
    container::controls(&mut out, &task.resources.controls);
    // An empty list overrides the image's value, so it must not be omitted.
    for (key, words) in [("entrypoint", &task.entrypoint), ("command", &task.command)] {
        if let Some(words) = words {
            out.0.insert(key.to_owned(), json!(words));
        }
    }
    let singleton = if task.outlasts_lease { json!("available") } else { json!(task.singleton) };
    out.put("x-singleton", singleton).put("x-affinity", json!(spec.affinity.then_some("client")));
    if let Some(schedule) = &spec.schedule {
        let mut written = Object::default();
        written
            .put("cron", schedule.cron.as_str())
            .put("time_zone", schedule.time_zone.as_str())
            .put("overlap", json!((schedule.overlap == Overlap::Replace).then_some("replace")))
            .put("starting_deadline", schedule.starting_deadline.map_or(Value::Null, duration));
        out.put("x-schedule", written.done());
    }
    out.put("x-canary", json!(Some(spec.canary).filter(|first| *first > 0)));
    out.put("x-autoscale", spec.autoscale.as_ref().map_or(Value::Null, autoscale));
    for (key, text) in &spec.extensions {
        out.put(key, serde_json::from_str::<Value>(text).unwrap_or_else(|_| json!(text)));
    }
    out.done()
}

fn key(kind: FileKind) -> &'static str {
    match kind {
        FileKind::Config => "configs",
        FileKind::Secret => "secrets",
    }
}

fn file_mount(mount: &FileMount) -> Value {
    json!({
        "source": mount.file.name,
        "target": mount.target,
        "uid": mount.uid.to_string(),
        "gid": mount.gid.to_string(),
        "mode": format!("{:04o}", mount.mode),
    })
}

fn depends_on(dependencies: &BTreeMap<ServiceName, Dependency>) -> Value {
    let dependency =
        |it: &Dependency| json!({"condition": it.condition, "restart": it.restart, "required": it.required});
    dependencies.iter().map(|(name, it)| (name.to_string(), dependency(it))).collect::<Map<_, _>>().into()
}

fn deploy(spec: &ServiceSpec) -> Value {
    let resources = &spec.task.resources;
    let cpus = |nano: Option<u64>| json!(nano.map(|nano| Cpus(nano).to_string()));
    let limits = Object::default()
        .put("cpus", cpus(resources.limits.nano_cpus))
        .put("memory", json!(resources.limits.memory))
        .put("pids", json!(resources.limits.pids))
        .done();
    let reservations = Object::default()
        .put("cpus", cpus(resources.reservations.nano_cpus))
        .put("memory", json!(resources.reservations.memory))
        .done();
    let mut out = Object::default();
    let job = if spec.job { "-job" } else { "" };
    match spec.mode {
        Mode::Replicated { replicas } => out.put("mode", format!("replicated{job}")).put("replicas", replicas),
        Mode::Global => out.put("mode", format!("global{job}")),
    };
    out.put("labels", json!(spec.labels))
        .put("endpoint_mode", networks::endpoint_mode(spec.endpoint_mode))
        .put("resources", Object::default().put("limits", limits).put("reservations", reservations).done())
        .put("placement", placement(&spec.placement))
        .put("restart_policy", restart(&spec.restart))
        .put("update_config", update(&spec.update))
        .put("rollback_config", spec.rollback.as_ref().map_or(Value::Null, update))
        .done()
}

fn autoscale(autoscale: &Autoscale) -> Value {
    Object::default()
        .put("min", autoscale.min)
        .put("max", autoscale.max)
        .put(autoscale.measure.as_str(), json!(Thousandths(autoscale.target).to_string()))
        .put("down_after", duration(autoscale.down_after))
        .done()
}

fn placement(placement: &Placement) -> Value {
    let constraints: Vec<String> = placement.constraints.iter().map(ToString::to_string).collect();
    let spread = |attribute: &Attribute| json!({"spread": attribute.to_string()});
    let preferences: Vec<Value> = placement.spread.iter().map(spread).collect();
    let most = Some(placement.max_replicas_per_node).filter(|most| *most > 0);
    Object::default()
        .put("constraints", json!(constraints))
        .put("preferences", json!(preferences))
        .put("max_replicas_per_node", json!(most))
        .done()
}

fn restart(policy: &RestartPolicy) -> Value {
    let condition = match policy.condition {
        RestartCondition::Never => "none",
        RestartCondition::OnFailure => "on-failure",
        RestartCondition::Always => "any",
    };
    Object::default()
        .put("condition", condition)
        .put("delay", policy.delay.map_or(Value::Null, duration))
        .put("max_attempts", json!(policy.max_attempts))
        .put("window", policy.window.map_or(Value::Null, duration))
        .done()
}

fn update(policy: &UpdatePolicy) -> Value {
    let order = match policy.order {
        UpdateOrder::StopFirst => "stop-first",
        UpdateOrder::StartFirst => "start-first",
    };
    let action = match policy.failure_action {
        FailureAction::Pause => Value::Null,
        FailureAction::Continue => json!("continue"),
        FailureAction::Rollback => json!("rollback"),
    };
    let ratio = f64::from(policy.max_failure_ratio) / f64::from(WHOLE);
    // Inserted directly, so that they are shown even when 0.
    let mut out = Object::default();
    out.0.insert("parallelism".to_owned(), json!(policy.parallelism));
    out.0.insert("delay".to_owned(), duration(policy.delay));
    out.put("order", order)
        .put("monitor", duration(policy.monitor))
        .put("failure_action", action)
        .put("max_failure_ratio", json!((ratio > 0.0).then_some(ratio)))
        .done()
}

fn port(port: &Port) -> Value {
    let protocol = match port.protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
    };
    Object::default()
        .put("target", port.target)
        .put("published", json!(port.published.map(|published| published.to_string())))
        .put("host_ip", json!(port.host_ip))
        .put("protocol", protocol)
        .put("mode", json!(port.host_mode.then_some("host")))
        .done()
}

/// Whether this is a tmpfs with options that only the short `tmpfs` syntax can express.
fn is_short(mount: &Mount) -> bool {
    matches!(mount, Mount::Tmpfs { options, .. } if *options != TmpfsOptions::default())
}

fn pinned(it: &Mount, spec: &ServiceSpec) -> Value {
    let mut written = mount(it);
    if let Mount::Bind { source, .. } = it
        && let Some(pin) = spec.pins.get(source)
    {
        written["x-pin"] = json!(pin);
    }
    written
}

fn mount(mount: &Mount) -> Value {
    match mount {
        Mount::Bind { source, target, read_only, create_source, propagation } => {
            let bind = json!({"create_host_path": create_source, "propagation": propagation.as_str()});
            json!({"type": "bind", "source": source, "target": target, "read_only": read_only, "bind": bind})
        }
        // These options exist only in the short syntax.
        Mount::Tmpfs { target, size, mode, read_only, options } if is_short(mount) => {
            json!(short_tmpfs(target, *size, *mode, *read_only, options))
        }
        Mount::Tmpfs { target, size, mode, read_only, options: _ } => {
            let tmpfs = Object::default()
                .put("size", json!(size))
                .put("mode", json!(mode.map(|mode| format!("{mode:04o}"))))
                .done();
            Object::default()
                .put("type", "tmpfs")
                .put("target", json!(target))
                .put("read_only", *read_only)
                .put("tmpfs", tmpfs)
                .done()
        }
        Mount::Volume { name, target, read_only, no_copy, subpath } => {
            let volume = Object::default().put("nocopy", *no_copy).put("subpath", json!(subpath)).done();
            Object::default()
                .put("type", "volume")
                .put("source", json!(name))
                .put("target", json!(target))
                .put("read_only", *read_only)
                .put("volume", volume)
                .done()
        }
    }
}

fn short_tmpfs(target: &Path, size: Option<u64>, mode: Option<u32>, read_only: bool, options: &TmpfsOptions) -> String {
    let mut words = Vec::new();
    words.extend(size.map(|size| format!("size={size}")));
    words.extend(mode.map(|mode| format!("mode={mode:04o}")));
    words.extend(options.uid.map(|uid| format!("uid={uid}")));
    words.extend(options.gid.map(|gid| format!("gid={gid}")));
    words.extend(options.inodes.map(|count| format!("nr_inodes={count}")));
    let flags = [("exec", options.exec), ("suid", options.suid), ("ro", read_only)];
    words.extend(flags.into_iter().filter(|(_, set)| *set).map(|(name, _)| name.to_owned()));
    format!("{}:{}", target.display(), words.join(","))
}

fn healthcheck(check: &Healthcheck) -> Value {
    let test = match &check.test {
        HealthTest::Inherit => Value::Null,
        HealthTest::Disabled => json!(["NONE"]),
        HealthTest::Command(words) => json!([&["CMD".to_owned()][..], words].concat()),
        HealthTest::Shell(line) => json!(["CMD-SHELL", line]),
    };
    let optional = |value: Option<Duration>| value.map_or(Value::Null, duration);
    Object::default()
        .put("test", test)
        .put("interval", optional(check.interval))
        .put("timeout", optional(check.timeout))
        .put("retries", json!(check.retries))
        .put("start_period", optional(check.start_period))
        .put("start_interval", optional(check.start_interval))
        .done()
}

/// An exact duration in Compose syntax: `1m30s`, `250ms`, `0s`.
fn duration(value: Duration) -> Value {
    let micros = value.as_micros();
    let parts = [
        (micros / 60_000_000, "m"),
        (micros / 1_000_000 % 60, "s"),
        (micros / 1_000 % 1_000, "ms"),
        (micros % 1_000, "us"),
    ];
    let text: String =
        parts.iter().filter(|(count, _)| *count > 0).map(|(count, unit)| format!("{count}{unit}")).collect();
    json!(if text.is_empty() { "0s".to_owned() } else { text })
}
