//! Plain containers: their creation, their changes, and access to their files while they are stopped.

mod locality;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use roster_controller_core::state::{
    ClusterState, Hold, Service,
    command::{Command, ContainerChange},
};
use roster_controller_planner::node_for;
use roster_model::{
    collect::CollectBTree,
    container::Container,
    id::{ContainerId, ContainerName, NodeId, ServiceId, StackName, VolumeName},
    image::{ImageConfig, ImageName},
    spec::{
        Attribute, Constraint, EndpointMode, ExposedPort, Mount, NetworkMode, Placement, Plain, Port, RestartCondition,
        RestartPolicy, ServiceSpec, StackSpec, VolumeSpec,
    },
    task::{Task, TaskState},
};
use roster_proto::{
    call,
    wire::{self, container_request, update_container_request::Change},
};
use sha2::{Digest, Sha256};
use tonic::{Code, Status, metadata::MetadataValue};

use super::{Api, containers::targets};
use crate::{
    dispatch::images::{inspect, variants_for},
    images::{architectures, share},
    requests::{
        filter::{Selection, resolve_node},
        validate::{image_reference_allowed, validated},
    },
    rpc::status::{invalid_id, malformed},
};

/// Maximum size of `CreateContainerRequest.request`, which every snapshot contains.
const MAX_REQUEST: usize = 256 << 10;

/// Returns the container, the command that creates it, and warnings.
pub(super) async fn creation(
    api: &Api,
    request: wire::CreateContainerRequest,
    request_id: Option<&str>,
) -> Result<(Container, Command, Vec<String>), Status> {
    let given = request.spec.ok_or_else(|| Status::invalid_argument("field spec: is missing"))?;
    let given = ServiceSpec::try_from(given).map_err(malformed)?;
    if request.request.len() > MAX_REQUEST {
        return Err(Status::invalid_argument(format!("the request is larger than {} KiB", MAX_REQUEST >> 10)));
    }
    if request.auto_remove && given.restart.condition != RestartCondition::Never {
        return Err(Status::invalid_argument("a container that is removed when it exits cannot have a restart policy"));
    }
    let image = given.task.image.clone();
    image_reference_allowed(&image).map_err(Status::invalid_argument)?;
    let node = request.node.map(|node| resolve_node(&api.cluster.read(), &node)).transpose()?;
    let details = details(api, &image, node.as_ref()).await?;

    let id = new_id(request_id)?;
    let mut spec = ServiceSpec {
        restart: RestartPolicy { is_omitted: false, ..given.restart },
        extensions: given.extensions,
        expose: given.expose,
        public_ports: given.public_ports,
        log_limits: given.log_limits,
        unlimited_pids: given.unlimited_pids,
        task: given.task,
        endpoint_mode: EndpointMode::Replicas,
        placement: Placement { constraints: given.placement.constraints, ..Placement::default() },
        ..ServiceSpec::of_image("", 1)
    };
    spec.task.image = details.image.unwrap_or_default().id;
    spec.task.plain = Some(Plain { auto_remove: request.auto_remove });
    spec.task.attended = false;
    if spec.task.hostname.is_none() && spec.task.network != NetworkMode::Host {
        spec.task.hostname = Some(id.short().to_owned());
    }
    if request.publish_all {
        publish_exposed(&mut spec, &details.config, request.host_ports);
    }
    spec.placement.constraints.extend(node.as_ref().map(on_node));

    let (service, given) = (id.service(), volumes(request.volumes)?);
    let named = without_inherited_volumes(spec.clone());
    let volumes =
        named.task.volumes().map(|name| (name.clone(), given.get(name).cloned().unwrap_or_default())).collect_map();
    let services = BTreeMap::from([(service.name.clone(), named)]);
    let checked = validated(StackSpec { volumes, ..StackSpec::of_services(service.stack.clone(), services) });
    let volumes = checked.map_err(|invalid| invalid.of_container(&service.name))?.volumes;

    let state = api.cluster.read();
    let cannot = |why: String| Status::failed_precondition(format!("cannot create the container: {why}"));
    let data = locality::Locations::find(&api.broker, &state, &spec.task).await;
    let is_mixed = architectures::is_mixed(&state);
    let variants = match is_mixed && node.is_none() {
        true => architectures::on_nodes(&state, &api.broker, &image).await,
        false => None,
    };
    // Containers that were created while the nodes responded count for the placement.
    let state = api.cluster.read();
    let excluded = data.excluded_nodes(&state, &spec.task, node.as_ref(), &request.client_hostname).map_err(cannot)?;
    spec.placement.constraints.extend(excluded.iter().map(|node| Constraint { equal: false, ..on_node(node) }));
    let hint = if excluded.is_empty() { "" } else { " (its mounts restrict the nodes; --node chooses another)" };
    let node = node_for(&state, &service, &spec, variants).map_err(|cause| cannot(format!("{cause}{hint}")))?;
    if is_mixed {
        spec.task.image = variant_id(api, &state, &image, &node).await?;
    }
    let warnings = data.warnings(&spec.task, &node);
    spec.placement.constraints = vec![on_node(&node)];
    let name = match request.name {
        Some(name) => ContainerName::new(name).map_err(invalid_id)?,
        None => default_name(&image, &id)?,
    };
    let container = Container {
        id,
        name,
        node,
        image,
        request: request.request,
        stop_grace: None,
        remove_volumes: false,
        creator: None,
    };
    Ok((container.clone(), Command::CreateContainer { container, spec: Box::new(spec), volumes }, warnings))
}

/// When Compose replaces a container, it mounts the anonymous volumes of the old one by name. They have no records.
fn without_inherited_volumes(mut spec: ServiceSpec) -> ServiceSpec {
    let prefix = format!("_{}_", StackName::of_containers());
    for mount in &mut spec.task.mounts {
        if let Mount::Volume { name, .. } = mount {
            name.take_if(|name| name.as_str().starts_with(&prefix));
        }
    }
    spec
}

/// Asks the container's node first, because it usually has the image.
async fn details(api: &Api, image: &str, node: Option<&NodeId>) -> Result<wire::ImageDetails, Status> {
    if let Some(node) = node
        && let Ok((_, details)) = api.images.found(image, node.as_str()).await
    {
        return Ok(details);
    }
    api.images.found(image, "").await.map(|(_, details)| details).map_err(|status| match status.code() {
        Code::NotFound => no_such_image(image),
        _ => status,
    })
}

/// The ID of the image's variant for this node, preferably of the one that it has.
async fn variant_id(api: &Api, state: &ClusterState, image: &str, node: &NodeId) -> Result<String, Status> {
    let found = inspect(&api.broker, state.nodes.keys().filter(|node| state.node_is_ready(node)), image).await;
    let variant = variants_for(state, node, found).into_iter().min_by_key(|(holder, _)| holder != node);
    let missing =
        || no_such_image(&format!("{image} for {}, the architecture of {node}", share::kind(state, node.as_str())));
    variant.and_then(|(_, details)| details.image).map(|image| image.id).ok_or_else(missing)
}

/// The error on which a client pulls the image.
fn no_such_image(image: &str) -> Status {
    let mut status = Status::not_found(format!("No such image: {image}"));
    status.metadata_mut().insert(call::NO_IMAGE, MetadataValue::from_static("yes"));
    status
}

/// Derived from the request ID, so that a retry returns the container that the first attempt created.
fn new_id(request_id: Option<&str>) -> Result<ContainerId, Status> {
    let bytes: [u8; 32] = request_id.map_or_else(rand::random, |id| Sha256::digest(id).into());
    ContainerId::new(bytes.map(|byte| format!("{byte:02x}")).concat()).map_err(invalid_id)
}

/// `nginx-3fa9c2` for `library/nginx:1`.
fn default_name(image: &str, id: &ContainerId) -> Result<ContainerName, Status> {
    let stem = ImageName::split(image).path.rsplit('/').next().unwrap_or_default();
    let named = |stem: &str| ContainerName::new(format!("{stem:.40}-{:.6}", id.as_str()));
    named(stem).or_else(|_| named("container")).map_err(invalid_id)
}

fn on_node(node: &NodeId) -> Constraint {
    Constraint { attribute: Attribute::Id, equal: true, value: node.to_string() }
}

/// Publishes the exposed ports of the spec and of the image, whose configuration is `config`.
fn publish_exposed(spec: &mut ServiceSpec, config: &[u8], host_mode: bool) {
    let of_image = ImageConfig::from_json(config).exposed_ports;
    let exposed =
        of_image.iter().filter_map(|port| ExposedPort::parse(port)).flatten().chain(spec.expose.clone()).collect_set();
    for ExposedPort { port: target, protocol } in exposed {
        if !spec.task.ports.iter().any(|port| (port.target, port.protocol) == (target, protocol)) {
            spec.task.ports.push(Port { target, published: None, host_ip: None, protocol, host_mode });
        }
    }
}

pub(super) fn volumes(given: BTreeMap<String, wire::VolumeSpec>) -> Result<BTreeMap<VolumeName, VolumeSpec>, Status> {
    given
        .into_iter()
        .map(|(name, spec)| Ok((VolumeName::new(name).map_err(invalid_id)?, spec.into())))
        .try_collect_map()
}

pub(super) fn update(state: &ClusterState, request: wire::UpdateContainerRequest) -> Result<Command, Status> {
    let service = find(state, &request.container)?;
    let change = match request.change.ok_or_else(|| Status::invalid_argument("field change: is missing"))? {
        Change::Name(name) => ContainerChange::Rename(ContainerName::new(name).map_err(invalid_id)?),
        Change::Disconnect(network) => ContainerChange::Disconnect(network.parse().map_err(invalid_id)?),
        Change::Connect(connection) => {
            let mut spec = ServiceSpec::of_image("any", 1);
            spec.task.networks.push(connection.try_into().map_err(malformed)?);
            let connection = spec.task.networks[0].clone();
            let stack = StackSpec::of_services(
                service.id.stack.clone(),
                [(service.id.name.clone(), spec)].into_iter().collect_map(),
            );
            validated(stack).map_err(|invalid| invalid.of_container(&service.id.name))?;
            ContainerChange::Connect(connection)
        }
    };
    Ok(Command::ChangeContainer { service: service.id.clone(), change })
}

/// The plain container that the name refers to.
pub(super) fn find<'a>(state: &'a ClusterState, name: &str) -> Result<&'a Arc<Service>, Status> {
    let selection = match state.container_named(name) {
        Some(service) => return Ok(service),
        None => Selection::named(state, name),
    };
    match selection.map(|selection| selection.container(state)) {
        Ok(Some(service)) => Ok(service),
        Ok(None) => {
            Err(Status::failed_precondition(format!("{name} belongs to a Compose file, and is not a plain container")))
        }
        Err(error) => match Status::from(error) {
            status if status.code() == Code::NotFound => {
                Err(Status::not_found(format!("there is no container {name}: `rctl ps -a` lists them")))
            }
            status => Err(status),
        },
    }
}

/// The services and plain containers that `start` and `stop` are to act on.
pub(super) fn switched(state: &ClusterState, names: &[String]) -> Result<BTreeSet<ServiceId>, Status> {
    let mut found = BTreeSet::new();
    for (selection, name) in targets::selections(state, names)?.iter().zip(names) {
        if selection.narrows_tasks() && selection.container(state).is_none() {
            return Err(Status::failed_precondition(format!(
                "{name} is one replica of a service: name the service, or use `rctl restart {name}` or `rctl scale`"
            )));
        }
        found.extend(selection.whole_services(state).cloned());
    }
    Ok(found)
}

/// If the name refers to a plain container that is not running: has its node open its files, and returns the task under
/// whose ID they can be read and written.
pub(super) async fn stopped(api: &Api, state: &ClusterState, name: &str) -> Result<Option<Arc<Task>>, Status> {
    let service = Selection::named(state, name).ok().and_then(|selection| selection.container(state));
    let runs =
        |service: &Service| state.last_run(&service.id).is_some_and(|task| task.status.state == TaskState::Running);
    let Some(service) = service.filter(|service| !runs(service) && !service.removing) else { return Ok(None) };
    let Some((task, container)) = state.placeholder_task(service).zip(service.container.as_ref()) else {
        return Ok(None);
    };
    let node = &container.node;
    let gone = || Status::failed_precondition(format!("the files of {name} are on node {node}, which was removed"));
    let assignment = state.placeholder_assignment(&task).ok_or_else(gone)?;
    let volumes: Vec<_> =
        state.volumes_of(service.task_spec(), &task.slot).filter(|volume| volume.spec.is_local()).collect();
    if let Some(volume) = volumes.iter().find(|volume| !volume.is_on(node)) {
        let words = format!("{name} is on node {node}, but the data of its volume {} is on another", volume.name);
        return Err(Status::failed_precondition(words));
    }
    api.broker.run_container_request(node, container_request::Request::Prepare(Box::new(assignment.into()))).await?;
    // The node has created the volumes, and files may now be copied into them.
    for volume in volumes.iter().filter(|volume| volume.nodes.get(node) != Some(&Hold::Filled)) {
        api.cluster.change(Command::FillVolume { volume: volume.name.clone(), node: node.clone() }).await?;
    }
    Ok(Some(Arc::new(task)))
}
