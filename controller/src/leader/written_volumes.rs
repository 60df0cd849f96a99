//! Records which anonymous volumes have data. Each node reports that as it changes, because it cannot be asked once it is
//! Down.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use roster_controller_core::{
    protocol::WRITTEN_VOLUMES,
    state::{
        ClusterState,
        command::{Command, Findings},
    },
};
use roster_model::{
    feature::Feature,
    id::{NodeId, VolumeName},
};
use roster_proto::wire::{self, volume_answer::Answer, volume_request::Request};
use tokio::time::{sleep, timeout};

use super::{Stopped, whenever_leading};
use crate::{
    cluster::Cluster,
    dispatch::broker::{Broker, Part},
    survey,
};

/// State changes come in bursts, and one check per burst is enough.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The state ignores reports about a volume that is being renamed, so all are requested again after this time.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// A log entry has a maximum size.
pub(crate) const MAX_CHANGES_PER_COMMAND: usize = 1_000;

#[derive(Debug, Default, PartialEq, Eq)]
struct Scope {
    nodes: Vec<NodeId>,
    prefixes: Vec<String>,
}

impl Scope {
    fn new(state: &ClusterState) -> Self {
        let services = state.services.values().filter(|service| service.tracks_anonymous_volumes());
        let prefixes: Vec<_> = services.map(|service| VolumeName::prefix_of_service(&service.id)).collect();
        if prefixes.is_empty() || !state.controllers_support(WRITTEN_VOLUMES) {
            return Self::default();
        }
        let nodes = survey::ready(state).into_iter().filter(|node| state.node_knows(node, Feature::WrittenVolumes));
        Self { nodes: nodes.collect(), prefixes }
    }
}

/// Runs whenever this controller is the leader, until the store stops.
pub async fn run(cluster: Cluster, broker: Arc<Broker>) {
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
        let watchers = join_all(scope.nodes.iter().map(|node| watch(cluster, broker, node, &scope.prefixes)));
        tokio::select! {
            result = outdated => result?,
            _ = timeout(REFRESH_INTERVAL, watchers), if !scope.nodes.is_empty() => {}
        }
    }
}

/// Never returns.
async fn watch(cluster: &Cluster, broker: &Arc<Broker>, node: &NodeId, prefixes: &[String]) {
    loop {
        if let Err(error) = record_reports(cluster, broker, node, prefixes).await {
            tracing::debug!(%node, error = error.message(), "cannot record its anonymous volumes; asking again");
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn record_reports(
    cluster: &Cluster,
    broker: &Arc<Broker>,
    node: &NodeId,
    prefixes: &[String],
) -> Result<(), tonic::Status> {
    let request = Request::WatchWrites(wire::WatchWrites { prefixes: prefixes.to_vec() });
    let mut reports = broker.ask(node, survey::request(request)).await?;
    while let Some(Part::Volume(wire::VolumeAnswer { answer: Some(Answer::Written(report)) })) =
        reports.next().await.transpose()?
    {
        let listed: BTreeMap<_, _> = report
            .volumes
            .into_iter()
            .filter_map(|(name, is_written)| Some((name.parse().ok()?, is_written)))
            .collect();
        for changes in cluster.read().written_changes(node, &listed).chunks(MAX_CHANGES_PER_COMMAND) {
            cluster
                .change(Command::NoteFindings { found: Findings { written: changes.to_vec(), ..Findings::default() } })
                .await?;
        }
    }
    Ok(())
}
