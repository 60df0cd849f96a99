//! Asks the nodes what they have on their disks: volumes, and the sources of bind mounts.
//!
//! A *source* is the host path of a bind mount, and its *holder* is the node on which the service last ran with it. A
//! survey of the cluster asks the Ready nodes, and leaves out those that do not respond within `SURVEY_TIMEOUT`.
//!
//! For example, a stack with the volume `db` is applied to a new cluster, and h2 still has a directory of that name
//! from an earlier one. `of_stack` reports that directory, so that the volume can be placed on h2 instead of starting
//! empty.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use roster_controller_core::state::{ClusterState, Presence, command::DataInventory};
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, ServiceId, VolumeName},
    report::NodeVolume,
    spec::{RESTORED_LABEL, ServiceSpec, StackSpec},
};
use roster_proto::wire::{self, volume_answer::Answer, volume_request::Request as Query};

use crate::nodes::broker::{Broker, NodeRequestError, Part};

/// A node that has just failed, or whose file server has failed, must not delay an apply for long.
pub(crate) const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);

/// The bind mount sources that services are pinned to.
pub(crate) type Sources = BTreeMap<(ServiceId, PathBuf), Usage>;

/// How a service uses a source. This selects the rule by which the nodes' responses update the source's record.
/// `Read` is for project files that the service only reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    /// The source is one directory for all of the service's replicas. There is no holder until the service has run.
    Owned {
        holder: Option<NodeId>,
    },
    /// Like `Owned`, for the data of a single replica that has run.
    SingleWriter {
        holder: NodeId,
    },
    Read,
}

/// The project files that the service only reads.
pub(crate) fn read_sources(spec: &ServiceSpec) -> impl Iterator<Item = (&Path, Usage)> {
    spec.pinned_sources().filter(|source| spec.only_reads_project_source(source)).map(|source| (source, Usage::Read))
}

pub(crate) fn request(query: Query) -> wire::request::Request {
    wire::request::Request::Volume(wire::VolumeRequest { request: Some(query) })
}

/// Sends a volume request to one node and collects the whole response.
pub(crate) async fn send_query(
    broker: &Arc<Broker>,
    node: &NodeId,
    query: Query,
) -> Result<Vec<Answer>, NodeRequestError> {
    let mut answer = broker.request(node, request(query)).await?;
    let mut parts = Vec::new();
    while let Some(part) = answer.next().await {
        if let Part::Volume(wire::VolumeAnswer { answer: Some(message) }) = part? {
            parts.push(message);
        }
    }
    Ok(parts)
}

/// `None` if there is no response in time. Callers treat that as unknown, never as an empty disk.
pub(crate) async fn query_briefly(broker: &Arc<Broker>, node: &NodeId, query: Query) -> Option<Vec<Answer>> {
    let answer = tokio::time::timeout(SURVEY_TIMEOUT, send_query(broker, node, query)).await.ok()?;
    answer.inspect_err(|error| tracing::debug!(%node, %error, "the node did not report the contents of its disk")).ok()
}

/// The nodes that can be queried.
pub(crate) fn ready(state: &ClusterState) -> Vec<NodeId> {
    state.nodes.keys().filter(|node| state.node_is_ready(node)).cloned().collect()
}

/// The information that a node needs about the volume.
pub(crate) fn place(state: &ClusterState, name: &VolumeName, node: &NodeId) -> wire::VolumePlace {
    let volume = state.volumes.get(name);
    // Data under this name on other nodes is not the volume, and can be exported whatever its identity marker says.
    let identity = volume.filter(|volume| volume.all_nodes().contains(node)).and_then(|it| state.identity(it, node));
    let spec = volume.map(|volume| volume.spec.clone().into());
    wire::VolumePlace { name: name.to_string(), spec, identity: identity.map(Into::into) }
}

/// The request for the named volumes, or for all if there are no names.
pub(crate) fn listing<'a>(names: impl IntoIterator<Item = &'a VolumeName>, measure: bool) -> Query {
    Query::List(wire::VolumesHere { names: names.into_iter().map(ToString::to_string).collect(), measure })
}

/// The volumes in a node's response to a `listing` request.
pub(crate) fn listed(node: &NodeId, answers: Vec<Answer>) -> Vec<NodeVolume> {
    let lists = answers.into_iter().filter_map(|answer| match answer {
        Answer::List(list) => Some(list.volumes),
        _ => None,
    });
    let volumes = lists.flatten().filter_map(|volume| NodeVolume::try_from(volume).ok());
    volumes.map(|volume| NodeVolume { node: node.clone(), ..volume }).collect()
}

/// Finds existing data on the nodes for the volumes and bind mounts that the stack is about to place.
pub(crate) async fn of_stack(broker: &Arc<Broker>, state: &ClusterState, stack: &StackSpec) -> DataInventory {
    let sources = collect_unplaced_sources(state, stack);
    let (unrecorded, at_sources, restored) = tokio::join!(
        find_unrecorded_volumes(broker, state, stack),
        directories(broker, state, &sources),
        find_restored_volumes(broker, state, stack)
    );
    DataInventory { directories: at_sources.directories, restored, ..unrecorded }
}

/// The stack's owned sources that have no holder yet, and the project files that its services only read.
fn collect_unplaced_sources(state: &ClusterState, stack: &StackSpec) -> Sources {
    let mut sources = Vec::new();
    for (name, spec) in &stack.services {
        let id = ServiceId::new(stack.name.clone(), name.clone());
        let service = state.services.get(&id);
        let has_holder = |source: &Path| service.is_some_and(|service| state.last_user_of(service, source).is_some());
        let unused = spec.owned_sources().filter(|source| !has_holder(source));
        let unused = unused.map(|source| (source, Usage::Owned { holder: None }));
        for (source, usage) in unused.chain(read_sources(spec)) {
            sources.push(((id.clone(), source.to_owned()), usage));
        }
    }
    sources.into_iter().collect_map()
}

/// Sends a `listing` request to the Ready nodes, and returns the volumes of those that respond.
async fn list_on_ready_nodes(broker: &Arc<Broker>, state: &ClusterState, query: Query) -> Vec<NodeVolume> {
    let query_node = async |node: NodeId| Some(listed(&node, query_briefly(broker, &node, query.clone()).await?));
    let responses = join_all(ready(state).into_iter().map(query_node)).await;
    responses.into_iter().flatten().flatten().collect()
}

/// The anonymous volumes that were restored for services which do not exist yet.
async fn find_restored_volumes(
    broker: &Arc<Broker>,
    state: &ClusterState,
    stack: &StackSpec,
) -> BTreeMap<VolumeName, NodeId> {
    let ids = stack.services.keys().map(|name| ServiceId::new(stack.name.clone(), name.clone()));
    let new_services: Vec<ServiceId> = ids.filter(|id| state.services.get(id).is_none_or(|it| it.removing)).collect();
    if new_services.is_empty() {
        return BTreeMap::new();
    }
    let mut volumes = list_on_ready_nodes(broker, state, listing([], false)).await;
    volumes.retain(|volume| {
        let is_restored = volume.labels.contains_key(RESTORED_LABEL);
        is_restored && volume.name.possible_owners().any(|id| new_services.contains(&id))
    });
    volumes.into_iter().map(|volume| (volume.name, volume.node)).collect_map()
}

/// Finds directories on the nodes for those of the stack's local volumes that have no node in the state. Data that a
/// move has left behind, or that was abandoned, does not count, although it may still have the volume's name.
async fn find_unrecorded_volumes(broker: &Arc<Broker>, state: &ClusterState, stack: &StackSpec) -> DataInventory {
    let has_no_node = |name: &&VolumeName| match state.volumes.get(*name) {
        Some(volume) => volume.spec.file_system.is_none() && volume.all_nodes().is_empty(),
        None => stack.volumes.get(*name).is_some_and(|spec| spec.file_system.is_none()),
    };
    let names: Vec<&VolumeName> = stack.volumes.keys().filter(has_no_node).collect();
    let mut inventory = DataInventory::default();
    if names.is_empty() {
        return inventory;
    }
    // A template stands for names that only the nodes know.
    let has_template = names.iter().any(|name| name.is_template());
    let query = if has_template { listing([], false) } else { listing(names.clone(), false) };
    for on_disk in list_on_ready_nodes(broker, state, query).await {
        let is_wanted = names.iter().any(|name| name.matches(&on_disk.name))
            && state.volumes.get(&on_disk.name).is_none_or(|volume| volume.all_nodes().is_empty());
        let has_moved = state.copies_of(&on_disk.name).any(|copy| copy.node == on_disk.node && !copy.is_renamed);
        let is_abandoned = state.abandoned.contains_key(&(on_disk.node.clone(), on_disk.name.clone()));
        if is_wanted && !has_moved && !is_abandoned {
            inventory.volumes.entry(on_disk.name).or_default().insert(on_disk.node, on_disk.epoch);
        }
    }
    inventory
}

/// Asks the nodes what they have at these sources, and returns the new record of each source whose record changes.
pub(crate) async fn directories(broker: &Arc<Broker>, state: &ClusterState, sources: &Sources) -> DataInventory {
    let mut inventory = DataInventory::default();
    let paths: BTreeSet<String> = sources.keys().map(|(_, source)| source.display().to_string()).collect_set();
    let responses = query_paths(broker, state, paths.into_iter().collect()).await;
    let identities = responses.iter().map(|(answers, node)| (node.clone(), collect_identities(answers))).collect_map();
    let presences_by_node = Vec::from_iter(responses.into_iter().map(|(answers, node)| (node, presences(answers))));
    for ((id, source), usage) in sources {
        let presence = |listed: &BTreeMap<PathBuf, Presence>| listed.get(source).copied().unwrap_or(Presence::Files);
        let at_source = presences_by_node.iter().map(|(node, listed)| (node.clone(), presence(listed))).collect_map();
        let stored = state.services.get(id).and_then(|service| service.directories.get(source));
        let record = stored.cloned().unwrap_or_default();
        let updated = match usage {
            Usage::Owned { holder } => record.updated(holder.as_ref(), &at_source),
            Usage::SingleWriter { holder } => {
                let sharing_nodes = nodes_sharing(&identities, holder, source);
                record.updated_for_single_writer(holder, &at_source, sharing_nodes.as_ref())
            }
            Usage::Read => record.updated_for_reader(&at_source),
        };
        if stored != Some(&updated) {
            inventory.directories.entry(id.clone()).or_default().insert(source.clone(), updated);
        }
    }
    inventory
}

/// What one node has at each path that exists.
type Identities = BTreeMap<PathBuf, wire::FileIdentity>;

fn collect_identities(answers: &[Answer]) -> Identities {
    let mut identities = BTreeMap::new();
    for answer in answers {
        if let Answer::Identities(listed) = answer {
            identities.extend(listed.paths.iter().map(|(path, identity)| (path.into(), identity.clone())));
        }
    }
    identities
}

/// The nodes that have the holder's own directory or file at the path. `None` if the holder has not identified that.
fn nodes_sharing(all: &BTreeMap<NodeId, Identities>, holder: &NodeId, path: &Path) -> Option<BTreeSet<NodeId>> {
    let own = all.get(holder)?.get(path)?;
    let sharing = all.iter().filter(|(_, found)| found.get(path).is_some_and(|other| is_same_file(own, other)));
    Some(sharing.map(|(node, _)| node.clone()).collect_set())
}

/// Whether two nodes see the same file. The inode numbers must be equal, and the file must be either on one disk of one
/// host, or on a file server. A file server shows its own inode numbers to its clients. It may be one of the two nodes
/// and see a local disk, so it is enough that one of them reports a file server.
pub(crate) fn is_same_file(one: &wire::FileIdentity, other: &wire::FileIdentity) -> bool {
    let is_same_disk = one.boot_id == other.boot_id && one.device == other.device;
    one.inode == other.inode && (is_same_disk || one.is_on_file_server || other.is_on_file_server)
}

/// The node's anonymous volumes whose names have one of the prefixes, and whether each was written to by now.
pub(crate) async fn written_volumes(
    broker: &Arc<Broker>,
    node: &NodeId,
    prefixes: Vec<String>,
) -> Result<BTreeMap<VolumeName, bool>, NodeRequestError> {
    let query = Query::WatchWrites(wire::WatchWrites { prefixes, ..Default::default() });
    let mut reports = broker.request(node, request(query)).await?;
    let Some(Part::Volume(wire::VolumeAnswer { answer: Some(Answer::Written(report)) })) =
        reports.next().await.transpose()?
    else {
        return Err(NodeRequestError::Lost(node.clone()));
    };
    let volumes = report.volumes.into_iter();
    Ok(volumes.filter_map(|(name, is_written)| Some((name.parse().ok()?, is_written))).collect_map())
}

/// The paths that Roster created on any node, and that now have files.
pub(crate) async fn created(broker: &Arc<Broker>, state: &ClusterState, mut paths: Vec<String>) -> Vec<String> {
    let answers = inspect_paths(broker, state, paths.clone()).await;
    paths.retain(|path| answers.iter().any(|(listed, _)| listed.get(Path::new(path)) == Some(&Presence::Created)));
    paths
}

/// The paths that a container on any node has had as a writable bind mount, and that now have files.
pub(crate) async fn mounted_writable(broker: &Arc<Broker>, state: &ClusterState, paths: Vec<String>) -> Vec<String> {
    let responses = query_paths(broker, state, paths).await;
    let mut mounted = BTreeSet::new();
    for answer in responses.into_iter().flat_map(|(answers, _)| answers) {
        if let Answer::MountedWritable(list) = answer {
            mounted.extend(list.paths);
        }
    }
    mounted.into_iter().collect()
}

/// What each node that responds has at these paths.
pub(crate) async fn inspect_paths(
    broker: &Arc<Broker>,
    state: &ClusterState,
    paths: Vec<String>,
) -> Vec<(BTreeMap<PathBuf, Presence>, NodeId)> {
    let responses = query_paths(broker, state, paths).await;
    responses.into_iter().map(|(answers, node)| (presences(answers), node)).collect()
}

async fn query_paths(broker: &Arc<Broker>, state: &ClusterState, paths: Vec<String>) -> Vec<(Vec<Answer>, NodeId)> {
    if paths.is_empty() {
        return Vec::new();
    }
    let query = Query::Missing(wire::PathList { paths });
    let query_node = async |node: NodeId| Some((query_briefly(broker, &node, query.clone()).await?, node));
    join_all(ready(state).into_iter().map(query_node)).await.into_iter().flatten().collect()
}

/// What a node has at each path, from its lists of missing, empty and created paths. A path that is in none of the
/// lists has files, and is left out of the result.
pub(crate) fn presences(answers: Vec<Answer>) -> BTreeMap<PathBuf, Presence> {
    let mut presences = BTreeMap::new();
    for answer in answers {
        let (list, presence) = match answer {
            Answer::Missing(list) => (list, Presence::Nothing),
            Answer::Empty(list) => (list, Presence::Empty),
            Answer::Created(list) => (list, Presence::Created),
            Answer::List(_)
            | Answer::Conflicts(_)
            | Answer::Content(_)
            | Answer::Data(_)
            | Answer::Identities(_)
            | Answer::PathContent(_)
            | Answer::ProjectFiles(_)
            | Answer::MountedWritable(_)
            | Answer::ParentsOfCreated(_)
            | Answer::Port(_)
            | Answer::Progress(_)
            | Answer::RestoreTarget(_)
            | Answer::OldContent(_)
            | Answer::Written(_) => {
                continue;
            }
        };
        for path in list.paths {
            // A path in two lists is a directory that Roster created and that is still empty, which counts as nothing.
            presences.entry(Path::new(&path).to_owned()).and_modify(|it| *it = Presence::Nothing).or_insert(presence);
        }
    }
    presences
}
