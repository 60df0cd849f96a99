//! Derives a one-off service from a service's spec (`rctl run`).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use roster_controller_core::state::{ClusterState, OneOff, command::Command};
use roster_model::{
    collect::CollectBTree,
    id::{ServiceId, ServiceName, Slot},
    spec::{
        EndpointMode, HealthTest, Healthcheck, Mode, Mount, Placement, RestartPolicy, ServiceSpec, StackSpec, TaskSpec,
        UpdatePolicy, VolumeSpec,
        sent_files::{ONE_OFF_PREFIX, VolumeFiles},
    },
};
use roster_proto::wire;
use sha2::{Digest, Sha256};
use tonic::Status;

use crate::{
    images::resolve::local_pins,
    nodes::broker::Broker,
    requests::{
        filter::{FilterError, Selection},
        validate::validated,
    },
    rpc::status::{invalid_id, malformed},
};

/// Number of letters and digits after `-run-`: enough to avoid collisions between requests.
const SUFFIX: usize = 8;
/// Maximum length of the service name before `-run-`, so that the result is still a valid name.
const STEM: usize = 63 - SUFFIX - "-run-".len();

/// The image that a restart would give the service, if that is another. Users run a migration before that restart.
pub(super) async fn current_image(
    state: &ClusterState,
    broker: &Arc<Broker>,
    name: &str,
) -> Result<Option<String>, Status> {
    Ok(local_pins::renewed(state, broker, &[service(state, name)?].into()).await.into_values().next())
}

/// Returns the one-off's name and the command that creates it. The same request always gives the same result.
pub(super) fn command(
    state: &ClusterState,
    mut request: wire::RunRequest,
    image: Option<String>,
    id: Option<&str>,
) -> Result<(ServiceId, Command), Status> {
    let of = service(state, &request.service)?;
    let service = state.services.get(&of).ok_or_else(|| Status::internal(format!("{of} is gone")))?;
    let name = match &request.name {
        Some(name) => ServiceName::new(name.as_str()).map_err(invalid_id)?,
        None => ServiceName::new(format!("{}-run-{}", stem(of.name.as_str()), suffix(id))).map_err(invalid_id)?,
    };
    let one_off = OneOff { of: of.name, remove_when_ended: request.remove_when_ended };
    let replica = request.replica;
    let sources = request.sources.take();
    let mut spec = once(&service.spec, request)?;
    if let Some(sources) = sources {
        use_sources(state, &mut spec.task, ServiceSpec::try_from(sources).map_err(malformed)?.task, id)?;
    } else if let Some(image) = image {
        spec.set_local_image(image);
    }
    choose_volumes(state, &mut spec.task, replica)?;
    // Validate as for an apply: the user's overrides are checked like the rest of the spec.
    let volumes = spec.task.volumes().map(|volume| (volume.clone(), VolumeSpec::default())).collect_map();
    let services = BTreeMap::from([(name.clone(), spec)]);
    let stack = StackSpec { volumes, ..StackSpec::of_services(of.stack.clone(), services) };
    let spec =
        validated(stack)?.services.remove(&name).ok_or_else(|| Status::internal("the validated spec is missing"))?;
    let service = ServiceId::new(of.stack, name);
    Ok((service.clone(), Command::RunOnce { service, one_off, spec: Box::new(spec) }))
}

fn service(state: &ClusterState, name: &str) -> Result<ServiceId, Status> {
    let filter = wire::Filter { service: Some(name.to_owned()), ..Default::default() };
    let selection = Selection::resolve(state, &filter)?;
    let found = state.services.keys().find(|id| selection.has_service(id)).cloned();
    let missing = || FilterError::NotFound { what: "service", given: name.to_owned(), hint: String::new() };
    Ok(found.ok_or_else(missing)?)
}

/// Gives the one-off the image and the project files of the edited `sources`.
fn use_sources(state: &ClusterState, task: &mut TaskSpec, sources: TaskSpec, id: Option<&str>) -> Result<(), Status> {
    if let Some(name) = sources.project_volumes().find(|name| !state.volumes.contains_key(*name)) {
        return Err(Status::failed_precondition(format!(
            "the file has a new mount, whose volume {name} does not exist yet: run `rctl apply` first"
        )));
    }
    // Under the service's own name, a replica that restarts would merge the deployed files again during the command.
    let service = ServiceName::new(format!("{ONE_OFF_PREFIX}{}", suffix(id))).map_err(invalid_id)?;
    task.image = sources.image;
    for mount in sources.mounts {
        let target = mount.target().to_owned();
        if let Some(VolumeFiles { image, .. }) = sources.volume_files.get(&target) {
            task.volume_files.insert(target.clone(), VolumeFiles { image: image.clone(), service: service.clone() });
        } else if matches!(mount, Mount::Sent { .. }) {
            task.volume_files.remove(&target);
        } else {
            continue;
        }
        task.mounts.retain(|deployed| deployed.target() != target);
        task.mounts.push(mount);
    }
    Ok(())
}

/// Gives the one-off the volumes of one replica, if each has its own.
fn choose_volumes(state: &ClusterState, task: &mut TaskSpec, replica: Option<u32>) -> Result<(), Status> {
    let slot = match (replica, task.has_volume_templates()) {
        (None, false) => return Ok(()),
        (Some(number), true) => Slot::Replica(number),
        (None, true) => {
            return Err(Status::invalid_argument(
                "each of its replicas has its own volume: choose one with --replica N",
            ));
        }
        (Some(_), false) => {
            return Err(Status::invalid_argument("its replicas have no volumes of their own: omit --replica"));
        }
    };
    if let Some(name) = task.volumes_in(&slot).find(|name| !state.volumes.contains_key(name)) {
        return Err(Status::failed_precondition(format!("replica {slot} has never run, so there is no volume {name}")));
    }
    task.expand_volumes(&slot);
    Ok(())
}

fn stem(name: &str) -> &str {
    name.get(..STEM).unwrap_or(name)
}

/// Derived from the request id, so that a retry does not create a second one-off.
fn suffix(id: Option<&str>) -> String {
    let digest: [u8; 32] = match id {
        Some(id) => Sha256::digest(id).into(),
        None => rand::random(),
    };
    let letter = |byte: &u8| char::from_digit(u32::from(*byte) % 36, 36).unwrap_or('0');
    digest.iter().take(SUFFIX).map(letter).collect()
}

/// The service's spec reduced to one task, with the request's overrides.
fn once(of: &ServiceSpec, request: wire::RunRequest) -> Result<ServiceSpec, Status> {
    if request.env.keys().any(|name| name.is_empty() || name.contains('=')) {
        return Err(Status::invalid_argument("field env: a variable's name must not be empty or hold '='"));
    }
    if let Some(refusal) = of.task.one_off_refusal() {
        return Err(Status::failed_precondition(refusal));
    }
    let mut task = TaskSpec {
        ports: Vec::new(),
        healthcheck: Some(Healthcheck { test: HealthTest::Disabled, ..Healthcheck::default() }),
        readiness: None,
        // Hooks prepare the service's main process, which does not run.
        post_start: Vec::new(),
        pre_stop: Vec::new(),
        singleton: false,
        outlasts_lease: false,
        tty: request.tty,
        stdin_open: request.input,
        attended: request.attended,
        ..of.task.clone()
    };
    if let Some(entrypoint) = request.entrypoint {
        // The service's command is an argument of its own entrypoint.
        (task.entrypoint, task.command) = (Some(entrypoint.values), None);
    }
    if let Some(command) = request.command {
        task.command = Some(command.values);
    }
    if !task.read_only {
        // An anonymous volume would outlive the task and never be found again; the container's writable layer is
        // enough.
        task.mounts.retain(|mount| !matches!(mount, Mount::Volume { name: None, .. }));
    }
    task.environment_unset.retain(|name| !request.env.contains_key(name));
    task.environment.extend(request.env);
    // The service's address and aliases must not lead to the one-off.
    for connection in &mut task.networks {
        (connection.address, connection.aliases) = (None, BTreeSet::new());
    }
    task.user = request.user.or(task.user);
    task.working_dir = request.working_dir.or(task.working_dir);
    Ok(ServiceSpec {
        expose: Default::default(),
        public_ports: of.public_ports.clone(),
        log_limits: of.log_limits,
        unlimited_pids: of.unlimited_pids,
        sets_default_grace_period: of.sets_default_grace_period,
        mode: Mode::Replicated { replicas: 1 },
        restart: RestartPolicy::never(),
        update: UpdatePolicy::default(),
        rollback: None,
        schedule: None,
        canary: 0,
        labels: of.labels.clone(),
        extensions: BTreeMap::new(),
        // The user decides when it runs, possibly to prepare something that the service is waiting for.
        depends_on: BTreeMap::new(),
        task,
        endpoint_mode: EndpointMode::default(),
        placement: Placement { constraints: of.placement.constraints.clone(), ..Placement::default() },
        affinity: false,
        balance: None,
        routes: Vec::new(),
        autoscale: None,
        metrics: BTreeMap::new(),
        job: false,
        pins: of.pins.clone(),
        volume_pins: of.volume_pins.clone(),
        project_sources: of.project_sources.clone(),
    })
}

#[cfg(test)]
mod tests;
