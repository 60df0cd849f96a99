//! Compares the records of users' data with the nodes' disks.
//!
//! Nodes are sent the identities of their volumes, and queried about the sources of pinned bind mounts and about
//! anonymous volumes and images. The planner never waits for a response: a replica stays on its node until another is known to
//! have its data.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use roster_controller_core::state::{
    ClusterState, Service,
    command::{Command, DataInventory},
};
use roster_model::{
    assignment::VolumeIdentity,
    collect::CollectBTree,
    database::ImageDeclarations,
    id::{NodeId, ServiceId, Version, VolumeName},
    node::Availability,
    task::Task,
};
use roster_proto::wire::{self, volume_request::Request};
use roster_util::error::chain;
use tokio::time::Instant;

use super::found_copies;
use crate::{
    cluster::{
        Cluster,
        leadership::{Stopped, whenever_leading},
    },
    images::declarations,
    nodes::broker::Broker,
    volumes::survey::{self, Sources, Usage},
};

/// State changes come in bursts, and one round per burst is enough.
const MIN_INTERVAL: Duration = Duration::from_millis(200);
/// Files appear in directories without any change of the state.
const MAX_INTERVAL: Duration = Duration::from_secs(30);
/// A record may name every node, and a log entry has a maximum size.
const MAX_SERVICES_PER_COMMAND: usize = 16;

#[derive(Debug)]
pub(crate) struct Data {
    cluster: Cluster,
    broker: Arc<Broker>,
}

/// The identities of one node's volumes.
type Identities = BTreeMap<VolumeName, VolumeIdentity>;

/// Results that this leader need not query again.
#[derive(Debug, Default)]
struct QueryCache {
    identities: BTreeMap<NodeId, Identities>,
    sources: Option<(SourceQuery, Instant)>,
    /// Spec versions for which a replica was seen without anonymous volumes.
    specs: BTreeMap<ServiceId, Version>,
    /// Spec versions whose image has been looked up on the nodes.
    images: BTreeMap<ServiceId, Version>,
}

/// The inputs that can change the results for bind mount sources, or make them relevant.
#[derive(Debug, PartialEq, Eq)]
struct SourceQuery {
    sources: Sources,
    nodes: Vec<(NodeId, Option<Availability>)>,
}

impl Data {
    pub(crate) fn new(cluster: Cluster, broker: Arc<Broker>) -> Self {
        Self { cluster, broker }
    }

    /// Runs whenever this controller is the leader, until the store stops.
    pub(crate) async fn run(self) {
        whenever_leading(&self.cluster, || self.lead()).await;
    }

    async fn lead(&self) -> Result<(), Stopped> {
        let (mut states, mut cache) = (self.cluster.watch(), QueryCache::default());
        loop {
            let state = states.borrow_and_update().clone();
            self.round(&state, &mut cache).await;
            tokio::time::sleep(MIN_INTERVAL).await;
            if let Ok(changed) = tokio::time::timeout(MAX_INTERVAL, states.changed()).await {
                changed.map_err(|_| Stopped)?;
            }
        }
    }

    async fn round(&self, state: &ClusterState, cache: &mut QueryCache) {
        let (renamed, mut findings, anonymous, image_declarations) = tokio::join!(
            self.send_identities(state, &mut cache.identities),
            self.inspect_sources(state, &mut cache.sources),
            self.find_image_volumes(state, &mut cache.specs),
            self.inspect_images(state, &mut cache.images),
        );
        let mut batches = Vec::new();
        let mut remaining = std::mem::take(&mut findings.directories).into_iter().peekable();
        while remaining.peek().is_some() {
            let directories = remaining.by_ref().take(MAX_SERVICES_PER_COMMAND).collect_map();
            batches.push(DataInventory { directories, ..DataInventory::default() });
        }
        batches.push(DataInventory { renamed, anonymous, image_declarations, ..findings });
        for batch in batches.into_iter().filter(|batch| !batch.is_empty()) {
            if let Err(error) = self.cluster.change(Command::NoteFindings { found: batch }).await {
                tracing::warn!(error = chain(&error), "cannot record what the nodes have on their disks; asking again");
                *cache = QueryCache::default();
                return;
            }
        }
    }

    /// Sends the nodes their volume identities. Returns the abandoned data that has now been moved out of the way.
    async fn send_identities(
        &self,
        state: &ClusterState,
        sent: &mut BTreeMap<NodeId, Identities>,
    ) -> BTreeSet<(NodeId, VolumeName, Version)> {
        sent.retain(|node, _| state.node_is_ready(node));
        let changed = identities(state).into_iter().filter(|(node, identities)| sent.get(node) != Some(identities));
        let requests = changed.map(|(node, identities)| self.send_to_node(node, identities));
        let delivered: Vec<_> = join_all(requests).await.into_iter().flatten().collect();
        let mut renamed = BTreeSet::new();
        for (node, identities) in &delivered {
            for (name, identity) in identities {
                if let Some(version) = identity.abandoned_before {
                    renamed.insert((node.clone(), name.clone(), version));
                }
            }
        }
        sent.extend(delivered);
        renamed
    }

    /// Returns its arguments if the node has applied the identities, and any data that it has set aside is recorded.
    async fn send_to_node(&self, node: NodeId, identities: Identities) -> Option<(NodeId, Identities)> {
        let volumes = identities.iter().map(|(name, identity)| (name.to_string(), (*identity).into())).collect_map();
        survey::query_briefly(&self.broker, &node, Request::Identify(wire::VolumeIdentities { volumes })).await?;
        let has_abandoned_data = identities.values().any(|identity| identity.abandoned_before.is_some());
        if has_abandoned_data && let Err(error) = found_copies::search(&self.cluster, &self.broker, &node, None).await {
            tracing::debug!(%node, %error, "cannot record its abandoned data; asking again");
            return None;
        }
        Some((node, identities))
    }

    /// Queries the nodes about the sources of bind mounts, unless the same query was made recently.
    async fn inspect_sources(&self, state: &ClusterState, last: &mut Option<(SourceQuery, Instant)>) -> DataInventory {
        let query = SourceQuery::new(state);
        if last.as_ref().is_some_and(|(last_query, at)| *last_query == query && at.elapsed() < MAX_INTERVAL) {
            return DataInventory::default();
        }
        let (query, _) = last.insert((query, Instant::now()));
        survey::directories(&self.broker, state, &query.sources).await
    }

    /// Returns the declarations that an apply could not record, because no node had the image yet, or because an earlier
    /// release stored the service.
    async fn inspect_images(
        &self,
        state: &ClusterState,
        checked: &mut BTreeMap<ServiceId, Version>,
    ) -> BTreeMap<String, ImageDeclarations> {
        checked.retain(|id, version| state.services.get(id).is_some_and(|service| service.spec_version == *version));
        let mut images = BTreeSet::new();
        // A controller of the previous release would drop the record.
        for service in state.services.values().take_while(|_| state.oldest_outdated_controller().is_none()) {
            let image = &service.spec.task.image;
            let is_missing = service.is_applied() && service.has_storage() && !service.has_inspected(image);
            if is_missing && !checked.contains_key(&service.id) && started_task_to_inspect(state, service).is_some() {
                checked.insert(service.id.clone(), service.spec_version);
                images.insert(image);
            }
        }
        declarations::find(&self.broker, state, &images, |_| false).await
    }

    /// Returns the services whose images turn out to have a `VOLUME`, which only a node that has run the image knows.
    /// The others are added to `checked`.
    async fn find_image_volumes(
        &self,
        state: &ClusterState,
        checked: &mut BTreeMap<ServiceId, Version>,
    ) -> BTreeSet<ServiceId> {
        checked.retain(|id, version| state.services.get(id).is_some_and(|service| service.spec_version == *version));
        let mut tasks_by_node: BTreeMap<&NodeId, Vec<&Task>> = BTreeMap::new();
        for service in state.services.values() {
            let needs_check = !service.has_image_volumes && service.is_applied() && !checked.contains_key(&service.id);
            if needs_check && let Some((task, node)) = started_task_to_inspect(state, service) {
                tasks_by_node.entry(node).or_default().push(task);
            }
        }
        let requests =
            tasks_by_node.keys().map(|node| survey::query_briefly(&self.broker, node, survey::listing([], false)));
        let responses = join_all(requests).await;
        let mut with_volumes = BTreeSet::new();
        for ((node, tasks), response) in tasks_by_node.into_iter().zip(responses) {
            let Some(response) = response else { continue };
            let volumes = survey::listed(node, response);
            for task in tasks {
                let prefix = VolumeName::prefix_of_replica(&task.service, &task.slot);
                if volumes.iter().any(|volume| volume.name.as_str().starts_with(&prefix)) {
                    with_volumes.insert(task.service.clone());
                } else {
                    checked.insert(task.service.clone(), task.spec_version);
                }
            }
        }
        with_volumes
    }
}

/// A task that has started with the service's current spec, on a node that can list its volumes now.
fn started_task_to_inspect<'a>(state: &'a ClusterState, service: &'a Service) -> Option<(&'a Task, &'a NodeId)> {
    for task in state.tasks_of(&service.id) {
        let Some(node) = &task.node else { continue };
        let has_started = task.spec_version == service.spec_version && task.status.started.is_some();
        if has_started && state.node_is_ready(node) {
            return Some((task, node));
        }
    }
    None
}

impl SourceQuery {
    fn new(state: &ClusterState) -> Self {
        let mut sources = Sources::new();
        for service in state.services.values().filter(|service| !service.removing && service.is_applied()) {
            let owned = |source| (source, usage_of_owner(state, service, source));
            for (source, usage) in service.spec.owned_sources().map(owned).chain(survey::read_sources(&service.spec)) {
                sources.insert((service.id.clone(), source.to_owned()), usage);
            }
        }
        let availability = |node: NodeId| (node.clone(), state.nodes.get(&node).map(|node| node.availability));
        let nodes = if sources.is_empty() { Vec::new() } else { survey::ready(state) };
        Self { sources, nodes: nodes.into_iter().map(availability).collect() }
    }
}

fn usage_of_owner(state: &ClusterState, service: &Service, source: &Path) -> Usage {
    match state.last_user_of(service, source).cloned() {
        Some(holder) if service.spec.is_single() && service.spec.keeps_data_in(source) => {
            Usage::SingleWriter { holder }
        }
        holder => Usage::Owned { holder },
    }
}

/// The identities of the volumes on each Ready node, including abandoned ones.
fn identities(state: &ClusterState) -> BTreeMap<NodeId, Identities> {
    let abandoned = state.abandoned.iter().map(|((node, name), version)| {
        (node, name, VolumeIdentity { epoch: *version, filled: false, abandoned_before: Some(*version) })
    });
    // During a revert on one node, the present data is about to become a copy, and must not be renamed as abandoned.
    let not_reverting =
        state.volumes.values().filter(|volume| state.move_of(&volume.name).is_none_or(|moved| moved.from != moved.to));
    let recorded = not_reverting.flat_map(|volume| {
        volume.all_nodes().into_iter().filter_map(|node| Some((node, &volume.name, state.identity(volume, node)?)))
    });
    let mut all: BTreeMap<NodeId, Identities> = BTreeMap::new();
    for (node, name, identity) in abandoned.chain(recorded).filter(|(node, ..)| state.node_is_ready(node)) {
        all.entry(node.clone()).or_default().insert(name.clone(), identity);
    }
    all
}
