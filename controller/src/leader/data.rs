//! Compares the records of users' data with the nodes' disks.
//!
//! Nodes are sent the identities of their volumes, and queried about the sources of pinned bind mounts and about
//! anonymous volumes. The planner never waits for a response: a replica stays on its node until another is known to
//! have its data.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use roster_controller_core::state::{
    ClusterState, Presence, Service,
    command::{Command, Findings},
};
use roster_model::{
    assignment::VolumeIdentity,
    collect::CollectBTree,
    feature::Feature,
    id::{NodeId, ServiceId, Version, VolumeName},
    node::Availability,
};
use roster_proto::wire::{self, volume_request::Request as Asked};
use roster_util::error::chain;
use tokio::time::Instant;

use super::{Stopped, found_copies, whenever_leading};
use crate::{
    cluster::Cluster,
    dispatch::broker::Broker,
    survey::{self, Sources, Usage},
};

/// State changes come in bursts, and one round per burst is enough.
const MIN_INTERVAL: Duration = Duration::from_millis(200);
/// Files appear in directories without any change of the state.
const MAX_INTERVAL: Duration = Duration::from_secs(30);
/// Replaces [`MAX_INTERVAL`] while a replica is free to move until its first write.
const UNWRITTEN_INTERVAL: Duration = Duration::from_millis(500);
/// A record may name every node, and a log entry has a maximum size.
const MAX_SERVICES_PER_COMMAND: usize = 16;

#[derive(Debug)]
pub struct Data {
    cluster: Cluster,
    broker: Arc<Broker>,
}

/// Results that this leader need not query again.
#[derive(Debug, Default)]
struct Known {
    identities: BTreeMap<NodeId, BTreeMap<VolumeName, VolumeIdentity>>,
    sources: Option<(Question, Instant)>,
    /// Spec versions for which a replica was seen without anonymous volumes.
    specs: BTreeMap<ServiceId, Version>,
}

/// The inputs that can change the results for bind mount sources, or make them relevant.
#[derive(Debug, PartialEq, Eq)]
struct Question {
    sources: Sources,
    nodes: Vec<(NodeId, Option<Availability>)>,
}

impl Data {
    pub fn new(cluster: Cluster, broker: Arc<Broker>) -> Self {
        Self { cluster, broker }
    }

    /// Runs whenever this controller is the leader, until the store stops.
    pub async fn run(self) {
        whenever_leading(&self.cluster, || self.lead()).await;
    }

    async fn lead(&self) -> Result<(), Stopped> {
        let (mut states, mut known) = (self.cluster.watch(), Known::default());
        loop {
            let state = states.borrow_and_update().clone();
            if state.tracks_data() {
                self.round(&state, &mut known).await;
            }
            tokio::time::sleep(MIN_INTERVAL).await;
            if let Ok(changed) = tokio::time::timeout(interval(&state), states.changed()).await {
                changed.map_err(|_| Stopped)?;
            }
        }
    }

    async fn round(&self, state: &ClusterState, known: &mut Known) {
        let (renamed, mut found, anonymous) = tokio::join!(
            self.identify(state, &mut known.identities),
            self.sources(state, &mut known.sources),
            self.anonymous(state, &mut known.specs),
        );
        let mut directories = std::mem::take(&mut found.directories).into_iter();
        let next_batch =
            || Some(directories.by_ref().take(MAX_SERVICES_PER_COMMAND).collect_map()).filter(|it| !it.is_empty());
        let batches: Vec<_> =
            std::iter::from_fn(next_batch).map(|directories| Findings { directories, ..Findings::default() }).collect();
        (found.renamed, found.anonymous) = (renamed, anonymous);
        for found in batches.into_iter().chain([found]).filter(|found| !found.is_empty()) {
            if let Err(error) = self.cluster.change(Command::NoteFindings { found }).await {
                tracing::warn!(error = chain(&error), "cannot record what the nodes have on their disks; asking again");
                *known = Known::default();
                return;
            }
        }
    }

    /// Sends the nodes their volume identities. Returns the abandoned data that has now been moved out of the way.
    async fn identify(
        &self,
        state: &ClusterState,
        sent: &mut BTreeMap<NodeId, BTreeMap<VolumeName, VolumeIdentity>>,
    ) -> BTreeSet<(NodeId, VolumeName, Version)> {
        sent.retain(|node, _| state.node_is_ready(node) && state.node_knows(node, Feature::VolumeIdentity));
        let changed = identities(state).into_iter().filter(|(node, wanted)| sent.get(node) != Some(wanted));
        let tell = async |(node, wanted): (NodeId, BTreeMap<VolumeName, VolumeIdentity>)| {
            let volumes = wanted.iter().map(|(name, identity)| (name.to_string(), (*identity).into())).collect_map();
            survey::ask_briefly(&self.broker, &node, Asked::Identify(wire::VolumeIdentities { volumes })).await?;
            if wanted.values().any(|identity| identity.abandoned_before.is_some())
                && let Err(error) = found_copies::search(&self.cluster, &self.broker, &node, None).await
            {
                tracing::debug!(%node, %error, "cannot record its abandoned data; asking again");
                return None;
            }
            Some((node, wanted))
        };
        let (able, older): (Vec<_>, Vec<_>) =
            changed.partition(|(node, _)| state.node_knows(node, Feature::VolumeIdentity));
        let reported: Vec<_> = join_all(able.into_iter().map(tell)).await.into_iter().flatten().collect();
        // An older agent writes no identity markers. After its upgrade, a new volume with that name would look like the
        // abandoned one.
        let renamed = reported.iter().chain(&older).flat_map(|(node, volumes)| {
            volumes.iter().filter_map(|(name, it)| Some((node.clone(), name.clone(), it.abandoned_before?)))
        });
        let renamed = renamed.collect_set();
        sent.extend(reported);
        renamed
    }

    async fn sources(&self, state: &ClusterState, last: &mut Option<(Question, Instant)>) -> Findings {
        let question = Question::of(state);
        if last.as_ref().is_some_and(|(asked, at)| *asked == question && at.elapsed() < interval(state)) {
            return Findings::default();
        }
        let (question, _) = last.insert((question, Instant::now()));
        survey::directories(&self.broker, state, &question.sources).await
    }

    /// Only a node that has run an image knows its `VOLUME`s.
    async fn anonymous(&self, state: &ClusterState, seen: &mut BTreeMap<ServiceId, Version>) -> BTreeSet<ServiceId> {
        seen.retain(|id, version| state.services.get(id).is_some_and(|service| service.spec_version == *version));
        let unknown = |it: &&Arc<Service>| !it.has_image_volumes && it.is_applied() && !seen.contains_key(&it.id);
        let mut of_nodes: BTreeMap<&NodeId, Vec<_>> = BTreeMap::new();
        for service in state.services.values().filter(unknown) {
            let ran = state
                .tasks_of(&service.id)
                .filter(|it| it.spec_version == service.spec_version && it.status.started.is_some());
            let answers = |node: &&NodeId| state.node_is_ready(node) && state.node_knows(node, Feature::Volumes);
            if let Some((task, node)) = ran.filter_map(|task| Some((task, task.node.as_ref().filter(answers)?))).next()
            {
                of_nodes.entry(node).or_default().push(task);
            }
        }
        let lists = of_nodes.keys().map(|node| survey::ask_briefly(&self.broker, node, survey::listing([], false)));
        let lists = join_all(lists).await;
        let mut found = BTreeSet::new();
        for ((node, tasks), answers) in of_nodes.into_iter().zip(lists) {
            let Some(volumes) = answers.map(|answers| survey::listed(node, answers)) else { continue };
            for task in tasks {
                let prefix = VolumeName::prefix_of_replica(&task.service, &task.slot);
                match volumes.iter().any(|volume| volume.name.as_str().starts_with(&prefix)) {
                    true => _ = found.insert(task.service.clone()),
                    false => _ = seen.insert(task.service.clone(), task.spec_version),
                }
            }
        }
        found
    }
}

impl Question {
    fn of(state: &ClusterState) -> Self {
        let mut sources = Sources::new();
        let counts = |it: &&Arc<Service>| !it.removing && it.is_applied();
        for service in state.services.values().filter(counts) {
            let owned = |source| (source, Usage::Owned { holder: state.last_user_of(service, source).cloned() });
            for (source, usage) in service.spec.owned_sources().map(owned).chain(survey::read_sources(&service.spec)) {
                sources.insert((service.id.clone(), source.to_owned()), usage);
            }
        }
        let availability = |node: NodeId| (node.clone(), state.nodes.get(&node).map(|node| node.availability));
        let nodes = if sources.is_empty() { Vec::new() } else { survey::ready(state) };
        Self { sources, nodes: nodes.into_iter().map(availability).collect() }
    }
}

fn interval(state: &ClusterState) -> Duration {
    let mut records = state.services.values().flat_map(|service| service.directories.values());
    let may_move =
        records.any(|record| record.holder.is_some() && record.presence == Presence::Empty && record.nodes.len() > 1);
    if may_move { UNWRITTEN_INTERVAL } else { MAX_INTERVAL }
}

/// The identities of the volumes on each Ready node, including abandoned ones.
fn identities(state: &ClusterState) -> BTreeMap<NodeId, BTreeMap<VolumeName, VolumeIdentity>> {
    let abandoned = state.abandoned.iter().map(|((node, name), version)| {
        (node, name, VolumeIdentity { epoch: *version, filled: false, abandoned_before: Some(*version) })
    });
    // During a revert on one node, the present data is about to become a copy, and must not be renamed as abandoned.
    let not_reverting =
        state.volumes.values().filter(|volume| state.move_of(&volume.name).is_none_or(|moved| moved.from != moved.to));
    let recorded = not_reverting.flat_map(|volume| {
        volume.all_nodes().into_iter().filter_map(|node| Some((node, &volume.name, state.identity(volume, node)?)))
    });
    let mut all: BTreeMap<NodeId, BTreeMap<VolumeName, VolumeIdentity>> = BTreeMap::new();
    for (node, name, identity) in abandoned.chain(recorded).filter(|(node, ..)| state.node_is_ready(node)) {
        all.entry(node.clone()).or_default().insert(name.clone(), identity);
    }
    all
}
