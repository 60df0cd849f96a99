//! Docker's objects in a snapshot: their IDs, names and states.
//!
//! A *plain container* belongs to no stack's service, like one that `docker run` creates. Roster stores it as a service
//! of its own, and each start adds a task, but Docker's clients see one container with one ID. For any other service,
//! each task is a separate container, as on Swarm.

use std::{collections::BTreeMap, sync::Arc};

use roster_model::{
    assignment::PublishedPort,
    cause::Cause,
    collect::CollectBTree,
    id::{NodeId, ServiceId, ServiceName, Slot, StackName, TaskId},
    report::{NetworkInfo, ServiceView},
    spec::{
        Attribute, Constraint, Mode, TaskSpec,
        docker_api::{self, Grant, Scope},
    },
    task::{Task, TaskState},
    time::Timestamp,
};

use crate::{
    error::{Error, Result},
    inventory::{EarlierSpec, Run, Service, Snapshot, digest},
};

/// The label by which Docker's tools group the objects of a stack.
pub(crate) const NAMESPACE: &str = "com.docker.stack.namespace";

/// The label that names a container's node.
const NODE_LABEL: &str = "roster.node";

/// The stack of services that were created without one.
const NO_STACK: &str = "docker-services";

/// The labels that store what a client has asked for, so that it reads back. None changes how a network works.
pub(crate) const DRIVER_LABEL: &str = "roster.docker.driver";
pub(crate) const SCOPE_LABEL: &str = "roster.docker.scope";
pub(crate) const ATTACHABLE_LABEL: &str = "roster.docker.attachable";
pub(crate) const ENCRYPTED_LABEL: &str = "roster.docker.encrypted";

/// The network modes that Docker lists as networks. The ID of each is the [`digest`] of its name.
pub(crate) const BUILTIN_NETWORKS: [&str; 3] = ["bridge", "host", "none"];

/// An ID of the length that Swarm uses. `created` distinguishes an object from an earlier one of the same name.
pub(crate) fn swarm_id(kind: &str, name: impl std::fmt::Display, created: Timestamp) -> String {
    digest(&format!("{kind} {name} {}", created.0))[..25].to_owned()
}

pub(crate) fn service_id(view: &ServiceView) -> String {
    swarm_id("service", &view.id, view.created)
}

pub(crate) fn node_id(node: &NodeId) -> String {
    swarm_id("node", node, Timestamp(0))
}

pub(crate) fn network_id(network: &NetworkInfo) -> String {
    swarm_id("network", &network.name, network.created)
}

pub(crate) fn network_driver(network: &NetworkInfo) -> &str {
    network.spec.labels.get(DRIVER_LABEL).map_or("overlay", String::as_str)
}

pub(crate) fn network_scope(network: &NetworkInfo) -> &str {
    network.spec.labels.get(SCOPE_LABEL).map_or("swarm", String::as_str)
}

pub(crate) fn is_attachable(network: &NetworkInfo) -> bool {
    network.spec.labels.get(ATTACHABLE_LABEL).is_none_or(|value| value != "false")
}

pub(crate) fn network_labels(network: &NetworkInfo) -> BTreeMap<String, String> {
    let mut labels = with_namespace(&network.spec.labels, network.stack.as_ref());
    labels.retain(|key, _| ![DRIVER_LABEL, SCOPE_LABEL, ATTACHABLE_LABEL, ENCRYPTED_LABEL].contains(&key.as_str()));
    labels
}

pub(crate) fn task_id(run: &Run) -> &str {
    // The last 25 digits. The container's ID is the whole digest, so its beginning would be a prefix of that ID too.
    &run.digest[39..]
}

/// `shop_web` for `shop/web`.
pub(crate) fn service_name(id: &ServiceId) -> String {
    if id.stack.as_str() == NO_STACK { id.name.to_string() } else { format!("{}_{}", id.stack, id.name) }
}

/// The reverse of [`service_name`], for a service with this stack label.
pub(crate) fn service_named(name: &str, namespace: Option<&String>) -> Result<ServiceId> {
    let in_stack = namespace.and_then(|stack| Some((stack.as_str(), name.strip_prefix(stack)?.strip_prefix('_')?)));
    let (stack, name) = in_stack.unwrap_or((NO_STACK, name));
    Ok(ServiceId::new(StackName::new(stack)?, ServiceName::new(name)?))
}

/// The labels, plus that of the stack.
pub(crate) fn with_namespace(labels: &BTreeMap<String, String>, stack: Option<&StackName>) -> BTreeMap<String, String> {
    let namespace = stack.filter(|stack| stack.as_str() != NO_STACK && **stack != StackName::of_containers());
    namespace.map(|stack| (NAMESPACE.to_owned(), stack.to_string())).into_iter().chain(labels.clone()).collect_map()
}

/// Finds an object by its full ID, its name, or a unique prefix of its ID, in that order. `key` gives ID and name.
pub(crate) fn find<T>(
    kind: &str,
    given: &str,
    all: impl Iterator<Item = T>,
    key: impl Fn(&T) -> (String, String),
) -> Result<T> {
    let (mut named, mut by_prefix) = (None, Vec::new());
    for object in all {
        match key(&object) {
            (id, _) if id == given => return Ok(object),
            (_, name) if name == given => named = Some(object),
            (id, _) if !given.is_empty() && id.starts_with(given) => by_prefix.push(object),
            _ => {}
        }
    }
    match (named, by_prefix.len()) {
        (Some(object), _) => Ok(object),
        (None, 2..) => Err(Error::invalid(format!("multiple IDs found with provided prefix: {given}"))),
        (None, _) if kind == "container" => {
            by_prefix.pop().ok_or_else(|| Error::not_found(format!("No such container: {given}")))
        }
        (None, _) => by_prefix.pop().ok_or_else(|| Error::not_found(format!("{kind} {given} not found"))),
    }
}

/// A plain container, or the container of a service's task.
#[derive(Clone, Debug)]
pub(crate) struct Container {
    pub(crate) service: Arc<ServiceView>,
    /// Its task. For a plain container the newest, if it was ever started.
    pub(crate) run: Option<Arc<Run>>,
    /// The newest task whose program has run. It differs from `run` while a plain container starts again, for example.
    pub(crate) ran: Option<Arc<Run>>,
    /// Set if its task does not run the service's current spec.
    pub(crate) earlier_spec: Option<Arc<EarlierSpec>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Created,
    Running,
    Paused,
    Restarting,
    Removing,
    Exited,
}

impl State {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Restarting => "restarting",
            Self::Removing => "removing",
            Self::Exited => "exited",
        }
    }

    pub(crate) fn is_running(self) -> bool {
        matches!(self, Self::Running | Self::Paused | Self::Restarting)
    }
}

impl Service {
    /// The container of one of its tasks, whether or not the node has created it.
    pub(crate) fn task_container(&self, run: &Arc<Run>) -> Container {
        Container {
            service: self.view.clone(),
            run: Some(run.clone()),
            ran: run.task.status.started.map(|_| run.clone()),
            earlier_spec: self.earlier_specs.get(&run.task.spec_version).cloned(),
        }
    }

    /// Its containers. Includes a plain container that is removed but still recorded.
    pub(crate) fn containers(&self) -> Vec<Container> {
        let has_run = |run: &&Arc<Run>| run.task.status.started.is_some();
        if self.view.container.is_some() {
            let created = |run: &&Arc<Run>| run.task.created;
            return vec![Container {
                service: self.view.clone(),
                run: self.tasks.values().max_by_key(created).cloned(),
                ran: self.tasks.values().filter(has_run).max_by_key(created).cloned(),
                earlier_spec: None,
            }];
        }
        let exists = |run: &&Arc<Run>| has_run(run) || run.task.node.is_some() && !run.task.status.state.is_terminal();
        self.tasks.values().filter(exists).map(|run| self.task_container(run)).collect()
    }
}

impl Container {
    pub(crate) fn is_plain(&self) -> bool {
        self.service.container.is_some()
    }

    pub(crate) fn task(&self) -> Option<&Task> {
        self.run.as_ref().map(|run| &run.task)
    }

    pub(crate) fn spec(&self) -> &TaskSpec {
        self.earlier_spec.as_ref().map_or(&self.service.spec.task, |earlier| &earlier.task)
    }

    pub(crate) fn ports(&self) -> &[PublishedPort] {
        self.earlier_spec.as_ref().map_or(&self.service.ports, |earlier| &earlier.ports).as_slice()
    }

    pub(crate) fn id(&self) -> &str {
        match (&self.service.container, &self.run) {
            (Some(container), _) => container.id.as_str(),
            (None, run) => run.as_ref().map_or("", |run| &run.digest),
        }
    }

    /// `shop_web.2.TASK` for a replica.
    pub(crate) fn name(&self) -> String {
        match (&self.service.container, &self.run) {
            (Some(container), _) => container.name.to_string(),
            (None, run) => {
                run.as_ref().map(|run| format!("{}.{}", slot_name(&run.task), task_id(run))).unwrap_or_default()
            }
        }
    }

    /// Whether `name` is `shop_web.2`, the ID that `rctl ps -q` prints, or the service's `container_name`.
    fn is_replica_called(&self, name: &str) -> bool {
        let Some(task) = self.task().filter(|_| !self.is_plain()) else { return false };
        // The spec stores `container_name` only as an alias of a single replica on all its networks.
        let networks = &self.spec().networks;
        let is_container_name = self.service.spec.max_replicas() == Some(1)
            && self.service.one_off.is_none()
            && !networks.is_empty()
            && networks.iter().all(|connection| connection.aliases.contains(name));
        slot_name(task) == name || task.id.as_str() == name || is_container_name
    }

    /// The image as the user named it.
    pub(crate) fn image(&self) -> &str {
        self.service.container.as_ref().map_or(&self.spec().image, |container| &container.image)
    }

    pub(crate) fn node(&self) -> Option<&NodeId> {
        self.service.container.as_ref().map(|container| &container.node).or_else(|| self.task()?.node.as_ref())
    }

    pub(crate) fn created(&self) -> Timestamp {
        self.task().filter(|_| !self.is_plain()).map_or(self.service.created, |task| task.created)
    }

    /// How gRPC calls name it.
    pub(crate) fn target(&self) -> String {
        self.task().filter(|_| !self.is_plain()).map_or_else(|| self.service.id.to_string(), |task| task.id.to_string())
    }

    /// Whether it is a plain container that no longer exists for Docker's clients.
    pub(crate) fn is_removed(&self) -> bool {
        self.is_plain() && self.service.removing && !self.is_live()
    }

    /// Whether it has a task that has not terminated.
    pub(crate) fn is_live(&self) -> bool {
        self.task().is_some_and(|task| !task.status.state.is_terminal())
    }

    pub(crate) fn state(&self) -> State {
        let Some(task) = self.task() else { return State::Created };
        let is_retry = if task.status.state.is_terminal() {
            task.spec_version == self.service.spec_version
        } else {
            task.attempt > 0
        };
        match task.status.state {
            // The task's node does not respond. It is shown as exited, so that proxies stop routing to it.
            _ if task.is_unknown() => State::Exited,
            TaskState::Running if self.is_plain() && self.service.removing => State::Removing,
            TaskState::Running if task.status.paused => State::Paused,
            TaskState::Running => State::Running,
            _ if self.is_plain() && !self.service.stopped && is_retry => State::Restarting,
            _ if self.ran.is_some() => State::Exited,
            _ => State::Created,
        }
    }

    /// Why its last run ended, or why nothing is known about it.
    pub(crate) fn end(&self) -> Option<&Cause> {
        let is_over = |run: &&Arc<Run>| run.task.status.state.is_terminal() || run.task.is_unknown();
        // A task that was stopped before its program ran must not hide how the previous run ended.
        let is_cancelled =
            |run: &&Arc<Run>| run.task.status.started.is_none() && run.task.status.state == TaskState::Shutdown;
        let last = self.run.iter().chain(&self.ran).filter(is_over).find(|run| !is_cancelled(run))?;
        last.task.status.cause.as_ref()
    }

    pub(crate) fn exit_code(&self) -> i32 {
        self.end().map_or(0, Cause::exit_code)
    }

    /// The spec's labels, plus those that Swarm adds. Without the image's.
    pub(crate) fn labels(&self) -> BTreeMap<String, String> {
        let service = &self.service;
        let mut labels = with_namespace(&self.spec().labels, Some(&service.id.stack));
        if let Some(run) = self.run.as_ref().filter(|_| !self.is_plain()) {
            let node = self.node().map(ToString::to_string).unwrap_or_default();
            let of_swarm = [
                ("service.id", service_id(service)),
                ("service.name", service_name(&service.id)),
                ("node.id", self.node().map(node_id).unwrap_or_default()),
                ("task", String::new()),
                ("task.id", task_id(run).to_owned()),
                ("task.name", self.name()),
            ];
            labels.extend(of_swarm.map(|(key, value)| (format!("com.docker.swarm.{key}"), value)));
            labels.insert(NODE_LABEL.to_owned(), node);
        }
        labels
    }
}

/// `shop_web.2`.
pub(crate) fn slot_name(task: &Task) -> String {
    match &task.slot {
        Slot::Replica(number) => format!("{}.{number}", service_name(&task.service)),
        Slot::Node(node) => format!("{}.{}", service_name(&task.service), node_id(node)),
    }
}

impl Snapshot {
    pub(crate) fn containers(&self) -> impl Iterator<Item = Container> {
        self.services.values().flat_map(Service::containers).filter(|container| !container.is_removed())
    }

    /// Also finds a replica by its other names, and then prefers its running container.
    pub(crate) fn container(&self, given: &str) -> Result<Container> {
        let given = given.strip_prefix('/').unwrap_or(given);
        find("container", given, self.containers(), |container| (container.id().to_owned(), container.name())).or_else(
            |error| {
                let called: Vec<Container> = self.containers().filter(|it| it.is_replica_called(given)).collect();
                // Services of different stacks can have the same alias.
                if called.iter().any(|container| container.service.id != called[0].service.id) {
                    return Err(error);
                }
                called
                    .into_iter()
                    .max_by_key(|container| (container.state().is_running(), container.created()))
                    .ok_or(error)
            },
        )
    }

    /// A container's state in this snapshot, even if it is removed. `None` once its record is gone.
    pub(crate) fn again(&self, known: &Container) -> Option<Container> {
        self.services.get(&known.service.id)?.containers().into_iter().find(|container| container.id() == known.id())
    }

    /// The services, without plain containers and one-off tasks.
    pub(crate) fn swarm_services(&self) -> impl Iterator<Item = &Service> {
        self.services
            .values()
            .filter(|it| it.view.container.is_none() && it.view.one_off.is_none() && !it.view.removing)
    }

    pub(crate) fn service(&self, given: &str) -> Result<&Service> {
        find("service", given, self.swarm_services(), |it| (service_id(&it.view), service_name(&it.view.id)))
    }

    pub(crate) fn network(&self, given: &str) -> Result<&Arc<NetworkInfo>> {
        find("network", given, self.networks.values(), |network| (network_id(network), network.name.to_string()))
    }

    /// The name of the built-in network that this name or ID stands for.
    pub(crate) fn builtin_network(&self, given: &str) -> Option<&'static str> {
        let found = find("network", given, BUILTIN_NETWORKS.into_iter(), |name| (digest(name), (*name).to_owned()));
        found.ok().filter(|name| *name == given || self.network(given).is_err())
    }

    /// Translates a constraint on the ID or host name that `docker node ls` shows, which the scheduler does not know.
    pub(crate) fn constraint(&self, given: Constraint) -> Constraint {
        let is_value = |text: &str| text.eq_ignore_ascii_case(&given.value);
        let node = match given.attribute {
            Attribute::Id => self.nodes.keys().find(|node| is_value(&node_id(node))),
            Attribute::Hostname if !self.nodes.values().any(|node| is_value(&node.description.hostname)) => {
                self.nodes.keys().find(|node| is_value(node.as_str()))
            }
            _ => None,
        };
        match node {
            Some(node) => Constraint { attribute: Attribute::Id, equal: given.equal, value: node.to_string() },
            None => given,
        }
    }

    /// The one node whose containers this task is to see, if it is not to see the whole cluster's. Otherwise each
    /// replica of a global log collector would collect every log.
    pub(crate) fn scope(&self, caller: Option<&TaskId>) -> Option<NodeId> {
        let (service, run) = self.task(caller?)?;
        let spec = &service.view.spec;
        let chosen = spec.extensions.get(docker_api::KEY).and_then(|json| Grant::parse(json)?.containers);
        run.task.node.clone().filter(|_| chosen.map_or(spec.mode == Mode::Global, |scope| scope == Scope::Node))
    }
}

#[cfg(test)]
mod tests;
