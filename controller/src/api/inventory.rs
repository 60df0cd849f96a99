//! Streams the services, tasks, nodes and networks, and then their changes. The cost of an update depends on what has
//! changed, not on the size of the cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use imbl::{OrdMap, ordmap::DiffItem};
use roster_controller_core::state::ClusterState;
use roster_controller_planner::{Clock, ServiceViews};
use roster_model::{
    assignment::PublishedPort,
    collect::CollectBTree,
    id::{ServiceId, TaskId, Version},
    node::Node,
    service_state::Assessment,
    spec::TaskSpec,
};
use roster_proto::wire::{self, inventory_change::Change, inventory_server::Inventory};
use tokio::{sync::mpsc, time::MissedTickBehavior};
use tonic::{Request, Response, Status};

use super::Api;
use crate::{
    cluster::Cluster,
    requests::{discover, history, redaction::Redaction},
    rpc::{
        forward::Origin,
        pages::{self, Pages},
        reply::{self, Reply, ReplyStream, read},
        status::{invalid_id, not_read, retry_safe},
    },
    security::auth::access_of,
};

/// How often a stream confirms that its controller is not cut off from the leader.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(5);

/// How often the assessment of a service is repeated while it may change with time alone.
const REASSESS_INTERVAL: Duration = Duration::from_secs(1);

/// The assessments that were last sent, except the empty ones.
type Assessments = BTreeMap<ServiceId, Assessment>;

type Replies = mpsc::Sender<Result<wire::InventoryChanges, Status>>;

#[tonic::async_trait]
impl Inventory for Api {
    type FollowStream = ReplyStream<wire::InventoryChanges>;

    async fn version(&self, request: Request<wire::InventoryVersionRequest>) -> Reply<wire::InventoryVersion> {
        let state = read(&self.cluster, &request).await?;
        let leader = self.cluster.leadership().borrow().leader.and_then(|peer| state.controllers.get(&peer));
        let leader = leader.and_then(|leader| state.nodes.values().find(|node| leader.runs_on(node)));
        Ok(Response::new(wire::InventoryVersion {
            leader: leader.map(|node| node.id.to_string()).unwrap_or_default(),
            version: state.version.0,
            access: access_of(request.extensions()).to_string(),
            caller: request.extensions().get::<Origin>().map(|origin| origin.caller.clone()).unwrap_or_default(),
            cluster: state.security.cluster.as_ref().map(ToString::to_string).unwrap_or_default(),
        }))
    }

    async fn previous_spec(&self, request: Request<wire::PreviousSpecRequest>) -> Reply<wire::PreviousSpecResponse> {
        let state = read(&self.cluster, &request).await?;
        let id = request.get_ref().service.parse().map_err(invalid_id)?;
        history::previous_spec(state, id, Redaction::for_caller(request.extensions())).await
    }

    async fn follow(&self, request: Request<wire::FollowInventoryRequest>) -> Reply<Self::FollowStream> {
        read(&self.cluster, &request).await?;
        let (cluster, redaction) = (self.cluster.clone(), Redaction::for_caller(request.extensions()));
        Ok(reply::stream(&self.shutdown, async move |replies| {
            tokio::select! {
                ended = send_changes(&cluster, redaction, replies) => ended,
                status = cut_off(&cluster) => Err(status),
            }
        }))
    }
}

async fn cut_off(cluster: &Cluster) -> Status {
    loop {
        tokio::time::sleep(CONFIRM_INTERVAL).await;
        if let Err(error) = cluster.read_linearizable().await {
            return not_read(error);
        }
    }
}

async fn send_changes(cluster: &Cluster, redaction: Redaction, replies: Replies) -> Result<(), Status> {
    let (mut states, mut sent) = (cluster.watch(), Arc::new(ClusterState::default()));
    let (mut assessments, mut outdated) = (Assessments::new(), Vec::new());
    let mut reassess = tokio::time::interval(REASSESS_INTERVAL);
    reassess.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let state = states.borrow_and_update().clone();
        let clock = cluster.clock(&state);
        let message = |changes, more| wire::InventoryChanges { version: state.version.0, changes, more };
        let changes = changes(&sent, &state, &clock, redaction, &outdated, &mut assessments)
            .map(|change| wire::InventoryChange { change: Some(change) });
        let mut parts = Pages::of(changes).peekable();
        let messages = std::iter::from_fn(|| Some(message(parts.next()?, parts.peek().is_some())));
        pages::send(messages, replies.clone()).await?;
        drop(parts);
        sent = state;
        outdated.clear();
        while outdated.is_empty() {
            tokio::select! {
                changed = states.changed() => {
                    changed.map_err(|_| retry_safe("the controller's store stopped: try again"))?;
                    break;
                }
                _ = reassess.tick(), if !assessments.is_empty() => {}
            }
            let mut views = ServiceViews::new(&sent, &cluster.clock(&sent));
            let mut differs = |id, last: &Assessment| views.get(id).is_some_and(|it| it.assessment != *last);
            outdated.extend(assessments.iter().filter(|(id, last)| differs(id, last)).map(|(id, _)| id.clone()));
        }
    }
}

fn changes<'a>(
    before: &'a ClusterState,
    after: &'a ClusterState,
    clock: &'a Clock,
    redaction: Redaction,
    outdated: &'a [ServiceId],
    assessments: &'a mut Assessments,
) -> impl Iterator<Item = Change> + Send + 'a {
    let changed_services = changed(&before.services, &after.services);
    let mut tasks = BTreeSet::from_iter(changed(&before.tasks, &after.tasks));
    let nodes = changed(&before.nodes, &after.nodes);
    // A node's record also changes with its assignments, which are of no interest here.
    let is_same = |old: &Arc<Node>, new: &Arc<Node>| **old == Node { generation: old.generation, ..Node::clone(new) };
    let nodes: Vec<_> = nodes
        .into_iter()
        .filter(|id| !before.nodes.get(*id).zip(after.nodes.get(*id)).is_some_and(|(old, new)| is_same(old, new)))
        .collect();
    // A task's view says whether its node is Down.
    let toggled = nodes.iter().filter(|node| before.node_is_ready(node) != after.node_is_ready(node));
    tasks.extend(toggled.flat_map(|node| after.tasks_on(node)).map(|task| &task.id));
    // It also says whether the replica has data on another node, which ends when that node is removed.
    let is_node_removed = nodes.iter().any(|node| !after.nodes.contains_key(*node));
    let affected = if is_node_removed { after.services.keys().collect() } else { changed_services.clone() };
    tasks.extend(affected.into_iter().flat_map(|id| tasks_with_changed_data_warning(before, after, id)));
    // A service's view counts its tasks, and for a global service the nodes.
    let of_tasks = tasks.iter().filter_map(|id| after.tasks.get(*id).or_else(|| before.tasks.get(*id)));
    let services: BTreeSet<&ServiceId> =
        changed_services.iter().copied().chain(of_tasks.map(|task| &task.service)).chain(outdated).collect_set();
    let managers = (!nodes.is_empty() || !before.controllers.ptr_eq(&after.controllers)).then(|| {
        let managers = after.nodes.values().filter(|node| after.has_controller(node));
        Change::Managers(wire::StringList { values: managers.map(|node| node.id.to_string()).collect() })
    });

    let mut views = ServiceViews::new(after, clock);
    let is_full = redaction != Redaction::AllButDiscovery;
    let services = services.into_iter().map(move |id| {
        assessments.remove(id);
        let Some(view) = views.get(id) else { return Change::RemovedService(id.to_string()) };
        if view.assessment != Assessment::default() {
            assessments.insert(id.clone(), view.assessment.clone());
        }
        Change::Service(Box::new(redaction.redact_service(view).into()))
    });
    let specs = changed_services.into_iter().flat_map(move |id| earlier_spec_changes(before, after, id, redaction));
    let tasks = tasks.into_iter().map(move |id| match after.tasks.get(id).map(|task| after.task_view(task)) {
        Some(task) => Change::Task(Box::new(if is_full { task } else { discover::task(task) }.into())),
        None => Change::RemovedTask(id.to_string()),
    });
    let nodes = nodes.into_iter().map(move |id| match after.nodes.get(id) {
        Some(node) => Change::Node(Box::new(Node::clone(node).into())),
        None => Change::RemovedNode(id.to_string()),
    });
    let networks = changed(&before.networks, &after.networks).into_iter().map(|name| match after.networks.get(name) {
        Some(network) => {
            let network = wire::Network::from(after.network_info(network));
            Change::Network(Box::new(wire::Network { services: Default::default(), taken: 0, ..network }))
        }
        None => Change::RemovedNetwork(name.to_string()),
    });
    services.chain(specs).chain(tasks).chain(nodes).chain(networks).chain(managers)
}

fn tasks_with_changed_data_warning<'a>(
    before: &ClusterState,
    after: &'a ClusterState,
    id: &'a ServiceId,
) -> Vec<&'a TaskId> {
    let services = [before, after].into_iter().filter_map(|state| state.services.get(id));
    if services.flat_map(|service| service.anonymous_volumes.values()).all(|volume| volume.nodes.len() < 2) {
        return Vec::new();
    }
    let tasks =
        after.tasks_of(id).filter(|task| before.task_view(task).data_warning() != after.task_view(task).data_warning());
    tasks.map(|task| &task.id).collect()
}

/// The retained task specs of a service other than the current one, with their ports.
fn earlier_specs<'a>(
    state: &'a ClusterState,
    id: &ServiceId,
) -> BTreeMap<Version, (&'a Arc<TaskSpec>, &'a [PublishedPort])> {
    let Some(service) = state.services.get(id).filter(|service| service.container.is_none()) else {
        return BTreeMap::new();
    };
    let ports = |version: &Version| service.published.get(version).map(Vec::as_slice).unwrap_or_default();
    let earlier = service.specs.iter().filter(|(version, _)| **version != service.spec_version);
    earlier.map(|(version, spec)| (*version, (spec, ports(version)))).collect_map()
}

fn earlier_spec_changes(
    before: &ClusterState,
    after: &ClusterState,
    id: &ServiceId,
    redaction: Redaction,
) -> Vec<Change> {
    let (old, new) = (earlier_specs(before, id), earlier_specs(after, id));
    let versions = old.keys().chain(new.keys()).filter(|version| old.get(version) != new.get(version)).collect_set();
    let change = |version: &Version| {
        let (spec, ports) = new.get(version).map(|(spec, ports)| (TaskSpec::clone(spec), ports.to_vec())).unzip();
        Change::EarlierSpec(Box::new(wire::EarlierSpec {
            service: id.to_string(),
            spec_version: version.0,
            spec: spec.map(|spec| redaction.redact_task_spec(spec).into()),
            ports: ports.into_iter().flatten().map(Into::into).collect(),
        }))
    };
    versions.into_iter().map(change).collect()
}

/// The keys that were added, removed or changed.
fn changed<'a, K: Ord, V: PartialEq>(before: &'a OrdMap<K, V>, after: &'a OrdMap<K, V>) -> Vec<&'a K> {
    let key = |item| match item {
        DiffItem::Add(key, _) | DiffItem::Remove(key, _) | DiffItem::Update { new: (key, _), .. } => key,
    };
    before.diff(after).map(key).collect()
}
