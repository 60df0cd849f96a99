//! Has the nodes delete the files of removed plain containers, and then removes their records.
//!
//! The input is the state: a container is deleted once it is marked for removal and has exited. A node that fails or
//! does not respond gets the request again in the next round.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use roster_controller_core::state::{ClusterState, Service, command::Command};
use roster_controller_planner::LINGER;
use roster_model::{
    collect::CollectBTree,
    container::Container,
    id::{ServiceId, Slot, VolumeName},
};
use roster_proto::wire::{self, container_request::Request};
use roster_util::error::chain;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    cluster::{
        Cluster,
        leadership::{Stopped, whenever_leading},
    },
    nodes::broker::Broker,
};

/// The pause between rounds while records remain, so that one log entry covers many containers.
const INTERVAL: Duration = Duration::from_millis(250);

/// A node that does not respond must not delay the others for long. Deletion is idempotent.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs whenever this controller is the leader, until the store stops.
pub async fn run(cluster: Cluster, broker: Arc<Broker>) {
    whenever_leading(&cluster, || lead(&cluster, &broker)).await;
}

async fn lead(cluster: &Cluster, broker: &Arc<Broker>) -> Result<(), Stopped> {
    let mut states = cluster.watch();
    // A record stays for `LINGER` after its files are gone, so that a client that waits can read the exit code.
    let mut deleted_at: BTreeMap<ServiceId, Instant> = BTreeMap::new();
    loop {
        let state = states.wait_for(|state| has_removed_containers(state)).await.map_err(|_| Stopped)?.clone();
        deleted_at.retain(|id, _| state.services.contains_key(id));
        let pending = removed_containers(&state).filter(|(service, _)| !deleted_at.contains_key(&service.id));
        let deletions = pending.map(|(service, container)| delete_files(&state, broker, &service.id, container));
        for id in join_all(deletions).await.into_iter().flatten() {
            deleted_at.insert(id, Instant::now());
        }
        let expired = deleted_at.iter().filter(|(_, at)| at.elapsed() >= LINGER);
        let services: BTreeSet<ServiceId> = expired.map(|(id, _)| id.clone()).collect_set();
        if !services.is_empty()
            && let Err(error) = cluster.change(Command::ForgetContainers { services }).await
        {
            tracing::warn!(error = chain(&error), "cannot remove the records of removed containers");
        }
        sleep(INTERVAL).await;
    }
}

fn has_removed_containers(state: &ClusterState) -> bool {
    removed_containers(state).next().is_some()
}

fn removed_containers(state: &ClusterState) -> impl Iterator<Item = (&Arc<Service>, &Container)> {
    state.containers().filter(|(service, container)| can_be_deleted(state, service, container))
}

/// Whether the container was removed and has exited, and its node is Ready or gone. A node that was Down becomes Ready
/// only after it has stopped the containers that it should not run.
fn can_be_deleted(state: &ClusterState, service: &Service, Container { node, .. }: &Container) -> bool {
    service.removing
        && !state.has_live_task(&service.id)
        && (state.node_is_ready(node) || !state.nodes.contains_key(node))
}

/// Has the container's node delete its files. Returns the ID if nothing is left to delete.
async fn delete_files(
    state: &ClusterState,
    broker: &Arc<Broker>,
    id: &ServiceId,
    container: &Container,
) -> Option<ServiceId> {
    // A node that was removed from the cluster can get no request.
    if !state.nodes.contains_key(&container.node) {
        return Some(id.clone());
    }
    let volumes = container.remove_volumes && !are_anonymous_volumes_in_use(state, id);
    let request = Request::Delete(wire::DeleteContainer { service: id.to_string(), volumes });
    match timeout(REQUEST_TIMEOUT, broker.run_container_request(&container.node, request)).await {
        Ok(Ok(())) => Some(id.clone()),
        Ok(Err(error)) => {
            tracing::debug!(container = %container.name, "not deleted yet: {error}");
            None
        }
        Err(_timed_out) => None,
    }
}

/// Whether a container that stays mounts one of this container's anonymous volumes.
fn are_anonymous_volumes_in_use(state: &ClusterState, id: &ServiceId) -> bool {
    let prefix = VolumeName::prefix_of_replica(id, &Slot::Replica(1));
    let mounts_one = |other: &Service| other.spec.task.volumes().any(|name| name.as_str().starts_with(&prefix));
    state.containers().any(|(other, _)| !other.removing && mounts_one(other))
}
