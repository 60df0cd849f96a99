//! `pre_start`: steps that run to completion, each in its own container, before a service starts.
//!
//! Each step becomes a job named `SERVICE-pre-start-NUMBER`, which the service and the later steps wait for. So
//! controllers and agents see only ordinary services and dependencies.

use std::collections::BTreeMap;

use roster_model::{
    collect::CollectBTree,
    id::ServiceName,
    spec::{
        Condition, Connection, Dependency, HealthTest, Healthcheck, Mode, Mount, RestartPolicy, ServiceSpec, StackSpec,
        TaskSpec, docker_api, steps::STEP_LABEL,
    },
};

use crate::{
    Images,
    context::{Context, Fields},
    environment::{self, Environment},
    keys::PRE_START_STEP,
    problem::{Span, quoted},
    words,
    yaml::{Node, Value},
};

pub(super) const KEY: &str = "pre_start";

/// Maximum number of steps per service. Each one is a copy of the service's spec.
const MAX_STEPS: usize = 16;

/// A container label of a step with its own image: the service's image, so that a new one runs the step again.
const IMAGE_LABEL: &str = "roster.pre-start.image";
/// A container label of the service: the number of its steps. An added step thus starts an update, which waits for it.
const COUNT_LABEL: &str = "roster.pre-start.steps";

/// A step does not restart with an earlier one, because it would do so even after it has been deleted from the file.
const STEP_AFTER_STEP: Dependency = Dependency { condition: Condition::Completed, restart: false, required: true };
/// The service is replaced after a step has run again, as it may have read the step's output at its start.
const SERVICE_AFTER_STEP: Dependency = Dependency { restart: true, ..STEP_AFTER_STEP };

/// What a step overrides.
pub(super) struct Step {
    span: Span,
    image: Option<String>,
    command: Option<Vec<String>>,
    user: Option<String>,
    privileged: Option<bool>,
    working_dir: Option<String>,
    environment: Environment,
}

/// Makes the steps with their own image run again when the service's image changes. Call this again after images have
/// been built or pinned.
pub fn track_images(stack: &mut StackSpec) {
    let images = stack.services.iter().map(|(name, spec)| (name.to_string(), spec.task.image.clone())).collect_map();
    for spec in stack.services.values_mut() {
        if let Some(image) = spec.step_of().and_then(|service| images.get(service))
            && let Some(label) = spec.task.labels.get_mut(IMAGE_LABEL)
        {
            label.clone_from(image);
        }
    }
}

/// The names of a service's steps, from a tree that has not been validated.
pub(super) fn names(service: &str, body: &Node) -> impl Iterator<Item = String> {
    let count = match body.entry(KEY).map(|entry| &entry.value.value) {
        Some(Value::Sequence(steps)) => steps.len().min(MAX_STEPS),
        _ => 0,
    };
    (0..count).map(move |index| name(service, index))
}

fn name(service: &str, index: usize) -> String {
    format!("{service}-pre-start-{}", index + 1)
}

/// `spec` is what the rest of `service` has been read as.
pub(super) fn read(context: &mut Context<'_>, service: &Fields<'_>, spec: &ServiceSpec) -> Vec<Step> {
    let Some(entry) = service.entry(KEY).filter(|entry| !entry.value.is_empty()) else { return Vec::new() };
    let items = context.list(&entry.value, KEY).unwrap_or_default();
    if items.len() > MAX_STEPS {
        let message = format!("`{KEY}` has {} steps, but at most {MAX_STEPS} are allowed", items.len());
        context.error(entry.key_span, message).help("combine some of them in a script");
    }
    check_service(context, entry.key_span, spec);
    items.iter().take(MAX_STEPS).filter_map(|item| read_step(context, item, &spec.task)).collect()
}

/// Reports the settings of a service that do not go together with steps that run once.
fn check_service(context: &mut Context<'_>, span: Span, spec: &ServiceSpec) {
    if let Some(partner) = spec.task.shares_with().filter(|_| spec.mode == Mode::Global) {
        let message = format!("`{KEY}` cannot be used in a global service that shares the namespaces of {partner}");
        context.error(span, message).help("a step runs on one node only; run the command in the service's entrypoint");
    }
    if spec.schedule.is_some() {
        let message = format!("`{KEY}` runs when the service is applied, not before each scheduled run");
        context.warning(span, message).help("put what each run needs into the service's `command`");
    }
    if has_no_replicas(spec) {
        let message = format!("`{KEY}` does not run, because the service has no replicas");
        context
            .warning(span, message)
            .help("to start the service, add replicas in the file: `rctl scale` runs no step");
    }
}

fn has_no_replicas(spec: &ServiceSpec) -> bool {
    spec.mode == Mode::Replicated { replicas: 0 } && spec.autoscale.is_none()
}

fn read_step(context: &mut Context<'_>, node: &Node, service: &TaskSpec) -> Option<Step> {
    if !matches!(node.value, Value::Mapping(_) | Value::AlreadyReported) {
        let message = format!("{} must be a mapping, this is {}", PRE_START_STEP.name, node.kind());
        context.error(node.span, message).help("write `- command: PROGRAM ARGUMENT...`");
        return None;
    }
    let fields = context.fields(node, &PRE_START_STEP)?;
    if let Some(node) = fields.get("per_replica")
        && context.boolean(node, "per_replica") == Some(true)
    {
        let help = "remove it to run the step once for all replicas, or run the command in the service's entrypoint";
        context.not_supported(node.span, "`per_replica: true`", help);
    }
    let step = Step {
        span: node.span,
        image: fields.filled("image").and_then(|node| words::image(context, node)),
        command: fields.filled("command").and_then(|node| words::command(context, node, "command")),
        user: fields.filled("user").and_then(|node| words::user(context, node)),
        privileged: fields.get("privileged").and_then(|node| context.boolean(node, "privileged")),
        working_dir: fields.filled("working_dir").and_then(|node| words::working_dir(context, node)),
        environment: environment::read(context, &fields),
    };
    let has_own_program = ["command", "image", "environment"].into_iter().any(|key| fields.filled(key).is_some());
    if !has_own_program && service.command.is_none() && service.entrypoint.is_none() {
        let message = "the step has neither `command` nor `image`, so it would run the service's own program";
        context.error(node.span, message).help("add `command: PROGRAM ARGUMENT...`");
    }
    Some(step)
}

/// Adds a job for each step. Call this last, so that the steps get the resolved volumes, networks and secrets.
pub(super) fn expand(
    context: &mut Context<'_>,
    steps: BTreeMap<ServiceName, Vec<Step>>,
    stack: &mut StackSpec,
    images: &mut Images,
) {
    for (name, steps) in steps.into_iter().filter(|(_, steps)| !steps.is_empty()) {
        let Some(mut service) = stack.services.get(&name).cloned() else { continue };
        service.task.labels.insert(COUNT_LABEL.to_owned(), steps.len().to_string());
        warn_of_unshared_volumes(context, steps[0].span, &service);
        let mut job = inherited_job(&name, &service);
        for (index, step) in steps.into_iter().enumerate() {
            let Some(job_name) = free_name(context, step.span, stack, &name, index) else { break };
            stack.services.insert(job_name.clone(), step.applied_to(job.clone()));
            images.inherit(&name, &job_name);
            job.depends_on.insert(job_name.clone(), STEP_AFTER_STEP);
            service.depends_on.insert(job_name, SERVICE_AFTER_STEP);
        }
        stack.services.insert(name, service);
    }
    track_images(stack);
}

fn warn_of_unshared_volumes(context: &mut Context<'_>, span: Span, service: &ServiceSpec) {
    if service.max_replicas() > Some(1) && service.task.volumes().any(|volume| volume.is_template()) {
        let message = format!("each replica has its own volume, but `{KEY}` mounts only that of the first");
        context.warning(span, message).help("prepare such a volume in the service's entrypoint");
    }
    for mount in &service.task.mounts {
        if let Mount::Volume { name: None, target, .. } = mount {
            let message = format!("`{KEY}` does not share the service's anonymous volume at {}", target.display());
            context.warning(span, message).help("give the volume a name if a step writes to it");
        }
    }
}

fn free_name(
    context: &mut Context<'_>,
    span: Span,
    stack: &StackSpec,
    service: &ServiceName,
    index: usize,
) -> Option<ServiceName> {
    let text = name(service.as_str(), index);
    let (problem, help) = match ServiceName::new(text.as_str()) {
        Ok(name) if !stack.services.contains_key(&name) && !stack.disabled_services.contains(&name) => {
            return Some(name);
        }
        Ok(_) => ("which the file already has", "rename that service"),
        Err(_) => ("but that name has more than 63 characters", "give the service a shorter name"),
    };
    context.error(span, format!("the step runs as the service {}, {problem}", quoted(&text))).help(help);
    None
}

/// A job with the service's image, data and rights, but with nothing that attracts the service's clients.
fn inherited_job(name: &ServiceName, service: &ServiceSpec) -> ServiceSpec {
    let mut extensions = service.extensions.clone();
    extensions.retain(|key, _| key == docker_api::KEY);
    let mut depends_on = service.depends_on.clone();
    // A dependency's update restarts the service, but is no reason to run a migration again.
    depends_on.values_mut().for_each(|dependency| dependency.restart = false);
    ServiceSpec {
        job: true,
        // As in Docker Compose, the next apply retries a step that has failed.
        restart: RestartPolicy::never(),
        labels: BTreeMap::from([(STEP_LABEL.to_owned(), name.to_string())]),
        extensions,
        depends_on,
        task: inherited_task(&service.task),
        placement: service.placement.clone(),
        pins: service.pins.clone(),
        volume_pins: service.volume_pins.clone(),
        log_limits: service.log_limits,
        unlimited_pids: service.unlimited_pids,
        ..ServiceSpec::of_image("", u32::from(!has_no_replicas(service)))
    }
}

fn inherited_task(service: &TaskSpec) -> TaskSpec {
    let unnamed = |connection: &Connection| Connection { aliases: [].into(), address: None, ..connection.clone() };
    let mut task = TaskSpec {
        entrypoint: None,
        command: None,
        hostname: None,
        // Proxies such as Traefik find their backends by labels.
        labels: BTreeMap::new(),
        ports: Vec::new(),
        networks: service.networks.iter().map(unnamed).collect(),
        tty: false,
        stdin_open: false,
        // The image's own healthcheck is for the server too.
        healthcheck: Some(Healthcheck { test: HealthTest::Disabled, ..Healthcheck::default() }),
        readiness: None,
        post_start: Vec::new(),
        pre_stop: Vec::new(),
        singleton: false,
        outlasts_lease: false,
        ..service.clone()
    };
    // A step runs next to the old replicas, whose node may have no room for another reservation.
    task.resources.reservations = Default::default();
    task
}

impl Step {
    fn applied_to(self, mut job: ServiceSpec) -> ServiceSpec {
        let task = &mut job.task;
        // `docker compose config` prints the service's image in every step that has none.
        if let Some(image) = self.image.filter(|image| *image != task.image) {
            task.labels.insert(IMAGE_LABEL.to_owned(), std::mem::replace(&mut task.image, image));
            // Users, group names and the stop signal are specific to an image.
            (task.user, task.stop_signal) = (None, None);
            task.rights.group_add.retain(|group| group.parse::<u32>().is_ok());
        }
        task.command = self.command;
        task.user = self.user.or(task.user.take());
        task.working_dir = self.working_dir.or(task.working_dir.take());
        task.rights.privileged = self.privileged.unwrap_or(task.rights.privileged);
        let Environment { set, unset } = self.environment;
        task.environment.retain(|name, _| !unset.contains(name));
        task.environment_unset.retain(|name| !set.contains_key(name));
        task.environment.extend(set);
        task.environment_unset.extend(unset);
        job
    }
}
