//! Records which anonymous volumes and project directories have data. Each node reports that as it changes, because it
//! cannot be asked once it is Down.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use roster_controller_core::state::{
    ClusterState, MovePhase,
    command::{Command, DataInventory},
};
use roster_model::id::{NodeId, Version, VolumeName};
use roster_proto::wire::{self, volume_answer::Answer, volume_request::Request};
use tokio::time::{sleep, timeout};

use crate::{
    cluster::{
        Cluster,
        leadership::{Stopped, whenever_leading},
    },
    nodes::broker::{Broker, Part},
    volumes::survey::{self, SURVEY_TIMEOUT},
};

/// State changes come in bursts, and one check per burst is enough.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The state ignores reports about a volume that is being renamed, so all are requested again after this time.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// A log entry has a maximum size.
pub(crate) const MAX_CHANGES_PER_COMMAND: usize = 1_000;

/// The nodes and volumes to watch. When they change, all requests to the nodes are sent again.
#[derive(Debug, Default, PartialEq, Eq)]
struct Scope {
    nodes: Vec<NodeId>,
    prefixes: Vec<String>,
    directories: Vec<ProjectDirectory>,
}

#[derive(Debug, PartialEq, Eq)]
struct ProjectDirectory {
    name: VolumeName,
    node: NodeId,
    epoch: Version,
}

fn project_directories(state: &ClusterState) -> Vec<ProjectDirectory> {
    let mut directories = Vec::new();
    for volume in state.volumes.values().filter(|volume| volume.spec.project_source().is_some() && volume.has_data()) {
        // Until a switch is complete, other data may have the volume's name on its new node.
        if state.move_of(&volume.name).is_none_or(|moved| moved.phase != MovePhase::Switching)
            && let Ok((node, epoch)) = state.owner_of(&volume.name)
        {
            directories.push(ProjectDirectory { name: volume.name.clone(), node: node.clone(), epoch });
        }
    }
    directories
}

impl Scope {
    fn new(state: &ClusterState) -> Self {
        let services = state.services.values().filter(|service| service.tracks_anonymous_volumes());
        let prefixes: Vec<_> = services.map(|service| VolumeName::prefix_of_service(&service.id)).collect();
        let directories = project_directories(state);
        let has_nothing_to_watch = prefixes.is_empty() && directories.is_empty();
        if has_nothing_to_watch {
            return Self::default();
        }
        Self { nodes: survey::ready(state), prefixes, directories }
    }
}

/// Runs whenever this controller is the leader, until the store stops.
pub(crate) async fn run(cluster: Cluster, broker: Arc<Broker>) {
    whenever_leading(&cluster, || lead(&cluster, &broker)).await;
}

async fn lead(cluster: &Cluster, broker: &Arc<Broker>) -> Result<(), Stopped> {
    let mut states = cluster.watch();
    loop {
        let scope = Scope::new(&states.borrow_and_update());
        let outdated = async {
            while Scope::new(&states.borrow_and_update()) == scope {
                sleep(CHECK_INTERVAL).await;
                states.changed().await.map_err(|_| Stopped)?;
            }
            Ok(())
        };
        let watchers = join_all(scope.nodes.iter().map(|node| watch(cluster, broker, node, &scope)));
        tokio::select! {
            result = outdated => result?,
            _ = timeout(REFRESH_INTERVAL, watchers), if !scope.nodes.is_empty() => {}
        }
    }
}

/// Records the node's reports, and requests them again after any error. Never returns.
async fn watch(cluster: &Cluster, broker: &Arc<Broker>, node: &NodeId, scope: &Scope) {
    loop {
        if let Err(error) = record_reports(cluster, broker, node, scope).await {
            tracing::debug!(%node, error = error.message(), "cannot record which volumes have data; asking again");
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn record_reports(
    cluster: &Cluster,
    broker: &Arc<Broker>,
    node: &NodeId,
    scope: &Scope,
) -> Result<(), tonic::Status> {
    let directories: Vec<_> = scope.directories.iter().filter(|directory| directory.node == *node).collect();
    let project_directories = directories.iter().map(|directory| directory.name.to_string()).collect();
    let request = Request::WatchWrites(wire::WatchWrites { prefixes: scope.prefixes.clone(), project_directories });
    let mut reports = broker.request(node, survey::request(request)).await?;
    while let Some(Part::Volume(wire::VolumeAnswer { answer: Some(Answer::Written(report)) })) =
        reports.next().await.transpose()?
    {
        let mut is_written = BTreeMap::new();
        for (name, written) in report.volumes {
            if let Ok(name) = name.parse() {
                is_written.insert(name, written);
            }
        }
        for changes in as_sent_changes(&cluster.read(), &directories, &is_written).chunks(MAX_CHANGES_PER_COMMAND) {
            let findings = DataInventory { as_sent: changes.to_vec(), ..DataInventory::default() };
            cluster.change(Command::NoteFindings { found: findings }).await?;
        }
        record_anonymous_volumes(cluster, node, &is_written).await?;
    }
    Ok(())
}

/// Records what the node's anonymous volumes have now, because its regular reports lag behind the writes.
pub(crate) async fn refresh(cluster: &Cluster, broker: &Arc<Broker>, node: &NodeId) -> Result<(), tonic::Status> {
    let prefixes = Scope::new(&cluster.read()).prefixes;
    if prefixes.is_empty() {
        return Ok(());
    }
    let is_written = survey::written_volumes(broker, node, prefixes).await?;
    record_anonymous_volumes(cluster, node, &is_written).await
}

/// Lets a drain see the writes shortly before it. A node that does not respond in time is drained all the same.
pub(crate) async fn refresh_before_drain(cluster: &Cluster, broker: &Arc<Broker>, node: &NodeId) {
    if !cluster.read().node_is_ready(node) {
        return;
    }
    let refreshed = timeout(SURVEY_TIMEOUT, refresh(cluster, broker, node)).await;
    if !matches!(refreshed, Ok(Ok(()))) {
        tracing::warn!(%node, ?refreshed, "cannot check its anonymous volumes, so the drain uses its last report");
    }
}

async fn record_anonymous_volumes(
    cluster: &Cluster,
    node: &NodeId,
    is_written: &BTreeMap<VolumeName, bool>,
) -> Result<(), tonic::Status> {
    let changes = cluster.read().written_changes(node, is_written);
    for changes in changes.chunks(MAX_CHANGES_PER_COMMAND) {
        let findings = DataInventory { written: changes.to_vec(), ..DataInventory::default() };
        cluster.change(Command::NoteFindings { found: findings }).await?;
    }
    Ok(())
}

/// The project directories whose `is_as_sent` differs from a node's report. One that is not reported may have data.
fn as_sent_changes(
    state: &ClusterState,
    directories: &[&ProjectDirectory],
    is_written: &BTreeMap<VolumeName, bool>,
) -> Vec<(VolumeName, Version, bool)> {
    let mut changes = Vec::new();
    for ProjectDirectory { name, epoch, .. } in directories {
        let is_as_sent = is_written.get(name) == Some(&false);
        if state.volumes.get(name).is_some_and(|volume| volume.is_as_sent != is_as_sent) {
            changes.push((name.clone(), *epoch, is_as_sent));
        }
    }
    changes
}
