//! Reads one service, including all keys that have no module of their own.

use roster_model::{
    collect::CollectBTree,
    spec::{EndpointMode, Mode, Names, NetworkMode, STOP_GRACE_PERIOD, ServiceSpec, TaskSpec, UpdateOrder, rules},
};

use crate::{
    MAX_REPLICAS, autoscale, build,
    context::{Context, Fields},
    depends, deploy, docker_api, environment, health, hooks, http,
    ignored_keys::{self, PullPolicy},
    json, kernel,
    keys::SERVICE,
    limits, metrics, mounts, networks, placement,
    ports::{self, Placed},
    pre_start,
    problem::{Span, quoted},
    rights, schedule, secrets,
    typos::nearest,
    words::{self, command, working_dir},
    yaml::{Entry, Value},
};

/// Ensures that no two tasks of the service run at once, whatever happens to their nodes.
const SINGLETON: &str = roster_model::spec::SINGLETON_KEY;
const AFFINITY: &str = "x-affinity";
const CANARY: &str = "x-canary";
const DOCKER_API: &str = roster_model::spec::docker_api::KEY;

pub(super) struct Service {
    pub(super) spec: ServiceSpec,
    pub(super) ports: Vec<Placed>,
    /// The location of the key that shares another service's namespaces.
    pub(super) shares: Option<Span>,
    /// The location of each dependency.
    pub(super) waits: depends::Spans,
    pub(super) http: http::Spans,
    /// How to build the image before deploying. Without `image`, the image has no name yet.
    pub(super) build: Option<super::build_spec::BuildSpec>,
    pub(super) pull_policy: PullPolicy,
    pub(super) binds: Vec<super::send::Bind>,
    pub(super) pre_start: Vec<pre_start::Step>,
}

pub(super) fn read(context: &mut Context<'_>, entry: &Entry) -> Option<Service> {
    if entry.value.is_null() {
        let message = format!("the service {} has nothing in it", quoted(&entry.key));
        context.error(entry.key_span, message).help("add at least `image:`, indented below it");
        return None;
    }
    let fields = context.fields(&entry.value, &SERVICE)?;
    let image = image(context, entry, &fields).unwrap_or_default();
    let build = build::read(context, &fields, entry.value.span);
    let (mode, mut deploy) = deploy::read(context, &fields);
    let platform = placement::platform(context, &fields);
    deploy.placement.constraints.extend(platform.filter(|it| !deploy.placement.constraints.contains(it)));
    let network = networks::mode(context, &fields);
    let (mut ports, public_ports) = fields.get("ports").map(|node| ports::read(context, node)).unwrap_or_default();
    if let Some(entry) = fields.entry("ports").filter(|_| !ports.is_empty() && network == NetworkMode::Host) {
        if let Some((_, span)) = ports.iter().find(|(port, _)| port.host_ip.is_some_and(|ip| ip.is_loopback())) {
            context
                .error(*span, "a port cannot be restricted to the loopback address with `network_mode: host`")
                .help("remove `network_mode`; or make the program listen on 127.0.0.1, and remove the port");
        } else {
            let message =
                "`ports` has no effect with `network_mode: host`: the container's ports are the host's already";
            context.warning(entry.key_span, message).help("remove `ports`");
        }
        ports.clear();
    }
    if let Some(ports) = fields.entry("ports").filter(|_| !ports.is_empty() && network != NetworkMode::Bridge) {
        let (mode, help) = match &network {
            NetworkMode::Service(_) => ("service", "publish the ports of the service whose network it shares"),
            _ => ("none", "remove `ports`, or `network_mode`: without a network nothing can reach the container"),
        };
        context.error(ports.key_span, format!("`ports` cannot be used with `network_mode: {mode}`")).help(help);
    }
    let mut resources = deploy.resources;
    limits::read(context, &fields, &mut resources);
    let unlimited_pids = resources.limits.pids.is_none()
        && (deploy.unlimited_pids || fields.get("pids_limit").is_some_and(deploy::is_unlimited));
    let pull_policy = ignored_keys::read(context, &fields);
    let rights = rights::read(context, &fields);
    let environment = environment::read(context, &fields);
    let kernel = kernel::read(context, &fields, &network, &rights.ipc);
    let singleton = singleton(context, &fields, &mode, deploy.update.order);
    let (mounts, pins, binds) = mounts::read(context, &fields);
    let grace_period = fields.get("stop_grace_period").and_then(|node| context.duration(node, "stop_grace_period"));
    let task = TaskSpec {
        networks: Vec::new(),
        names: Names::default(),
        files: secrets::read(context, &fields),
        image,
        entrypoint: fields.get("entrypoint").and_then(|node| command(context, node, "entrypoint")),
        command: fields.get("command").and_then(|node| command(context, node, "command")),
        environment: environment.set,
        environment_unset: environment.unset,
        working_dir: fields.filled("working_dir").and_then(|node| working_dir(context, node)),
        user: fields.filled("user").and_then(|node| words::user(context, node)),
        hostname: fields.filled("hostname").and_then(|node| words::hostname(context, node)),
        labels: deploy::container_labels(context, &fields),
        network,
        ports: ports.iter().map(|(port, _)| port.clone()).collect(),
        mounts,
        read_only: boolean(context, &fields, "read_only"),
        init: boolean(context, &fields, "init"),
        tty: boolean(context, &fields, "tty"),
        stdin_open: boolean(context, &fields, "stdin_open"),
        attended: false,
        plain: None,
        stop_signal: fields.filled("stop_signal").and_then(|node| words::stop_signal(context, node)),
        stop_grace_period: grace_period.unwrap_or(STOP_GRACE_PERIOD),
        healthcheck: health::healthcheck(context, &fields),
        readiness: health::readiness(context, &fields),
        post_start: hooks::read(context, &fields, "post_start"),
        pre_stop: hooks::read(context, &fields, "pre_stop"),
        volume_files: Default::default(),
        resources,
        singleton: singleton.is_some(),
        outlasts_lease: singleton == Some(Lease::Outlasted),
        rights,
        kernel,
        runtime: fields.filled("runtime").and_then(|node| {
            let name = context.word(node, "runtime")?;
            context.fit(node.span, rules::runtime(name)).map(|()| name.to_owned())
        }),
    };
    let depends = depends::read(context, &fields, task.shares_with());
    let metrics = metrics::read(context, &fields);
    let http = http::read(context, &fields);
    let is_read = |key: &str| match key {
        metrics::KEY => !metrics.is_empty(),
        // The controller reads this one from the extensions.
        DOCKER_API => false,
        // The task spec cannot tell `false` from a missing key, but failover from shared storage does.
        SINGLETON => singleton.is_some(),
        http::BALANCE_KEY => !http.ignores_balance,
        _ => SERVICE.known.contains(&key),
    };
    let spec = ServiceSpec {
        endpoint_mode: EndpointMode::default(),
        affinity: affinity(context, &fields),
        placement: deploy.placement,
        rollback: deploy.rollback,
        schedule: schedule::read(context, &fields),
        canary: canary(context, &fields, &mode),
        autoscale: autoscale::read(context, &fields),
        job: deploy.job,
        pins: pins.by_source,
        volume_pins: pins.by_target,
        project_sources: Default::default(),
        expose: Default::default(),
        public_ports,
        log_limits: super::logging::limits(context, &fields),
        unlimited_pids,
        sets_default_grace_period: grace_period == Some(STOP_GRACE_PERIOD),
        balance: http.balance,
        routes: http.routes,
        mode,
        restart: deploy.restart,
        update: deploy.update,
        labels: deploy.labels,
        extensions: fields.extensions().filter(|entry| !is_read(&entry.key)).map(extension).collect_map(),
        metrics,
        depends_on: depends.on,
        task,
    };
    autoscale::check(context, &entry.key, &fields, &spec);
    docker_api::check(context, &fields, &spec);
    Some(Service {
        pre_start: pre_start::read(context, &fields, &spec),
        spec,
        ports,
        shares: rights::sharing_span(&fields),
        waits: depends.spans,
        http: http.spans,
        build,
        pull_policy,
        binds,
    })
}

/// Preserves an extension field that Roster does not read, for tools that do.
fn extension(entry: &Entry) -> (String, String) {
    (entry.key.clone(), json::value(&entry.value).to_string())
}

/// `x-affinity: client`: each client is always routed to the same replica (session affinity).
fn affinity(context: &mut Context<'_>, fields: &Fields<'_>) -> bool {
    let entry = fields.extensions().find(|entry| entry.key == AFFINITY);
    let kinds = [("client", true), ("none", false)];
    entry.and_then(|entry| context.choice(&entry.value, AFFINITY, &kinds)).unwrap_or(false)
}

/// What happens to a singleton when its node loses contact with the controllers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lease {
    /// The task stops when its lease expires.
    Kept,
    /// The task keeps running.
    Outlasted,
}

/// `x-canary: 1`: the number of canary replicas, which are updated first.
fn canary(context: &mut Context<'_>, fields: &Fields<'_>, mode: &Mode) -> u32 {
    let Some(entry) = fields.extensions().find(|entry| entry.key == CANARY) else { return 0 };
    let first = context.integer(&entry.value, CANARY, 0..=u64::from(MAX_REPLICAS));
    let first = first.and_then(|first| u32::try_from(first).ok()).unwrap_or_default();
    if schedule::entry(fields).is_some() && first > 0 {
        let message = format!("`{CANARY}: {first}` has no effect on a job with `{}`", schedule::KEY);
        context
            .warning(entry.key_span, message)
            .help("all its replicas start the next run with the new spec; remove it");
    } else if let Mode::Replicated { replicas } = mode
        && (1..=first).contains(replicas)
        && fields.entry(autoscale::KEY).is_none()
    {
        let message = format!("`{CANARY}: {first}` has no effect: the service has no more than {replicas} replicas");
        context
            .warning(entry.key_span, message)
            .help("all are updated without a pause; use fewer canary replicas, or remove it");
    }
    first
}

/// `x-singleton`: never two tasks at once. Also reports settings that conflict with it.
fn singleton(context: &mut Context<'_>, fields: &Fields<'_>, mode: &Mode, order: UpdateOrder) -> Option<Lease> {
    let entry = fields.extensions().find(|entry| entry.key == SINGLETON)?;
    let lease = match &entry.value.value {
        Value::Scalar { text, .. } if text == "available" => Lease::Outlasted,
        Value::Scalar { text, .. } if nearest(text, ["available"]).is_some() => {
            let message = format!("`{SINGLETON}` cannot be {}", quoted(text));
            context.error(entry.value.span, message).help("did you mean `available`?");
            return None;
        }
        _ => context.boolean(&entry.value, SINGLETON)?.then_some(Lease::Kept)?,
    };
    let span = entry.key_span;
    match mode {
        Mode::Replicated { replicas: 0 | 1 } => {}
        Mode::Replicated { replicas } => {
            let message = format!("`{SINGLETON}` allows one replica, the service asks for {replicas}");
            context.error(span, message).help(format!("remove `{SINGLETON}`, or ask for one replica"));
        }
        Mode::Global => {
            let message = format!("`{SINGLETON}` has no meaning in global mode: one task runs on every node");
            context.error(span, message).help(format!("remove `{SINGLETON}`, or `mode: global`"));
        }
    }
    if order == UpdateOrder::StartFirst {
        let message = format!("`{SINGLETON}` forbids the update order `start-first`: two would run at once");
        context.error(span, message).help(format!("remove `{SINGLETON}`, or `order: start-first`"));
    }
    Some(lease)
}

fn boolean(context: &mut Context<'_>, fields: &Fields<'_>, key: &str) -> bool {
    fields.get(key).and_then(|node| context.boolean(node, key)).unwrap_or(false)
}

fn image(context: &mut Context<'_>, service: &Entry, fields: &Fields<'_>) -> Option<String> {
    if fields.get("build").is_some() {
        return words::image(context, fields.filled("image")?);
    }
    if let Some(node) = fields.get("image") {
        return words::image(context, node);
    }
    // Skip this follow-on error if its cause has already been reported.
    let reported = |entry: &Entry| match entry.key.as_str() {
        "image" => false,
        "provider" | "models" => !entry.value.is_empty(),
        key => nearest(key, ["image"]).is_some(),
    };
    let is_told = matches!(&service.value.value, Value::Mapping(entries) if entries.iter().any(reported));
    if !is_told {
        let message = format!("the service {} has no image", quoted(&service.key));
        context.error(service.key_span, message).help("add `image:` with the name of an image");
    }
    None
}
