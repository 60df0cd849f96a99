//! Renames the data that a move has left on its old node, and deletes the copies that are no longer needed.
//!
//! After a move, the data on the old node is an *old copy*. It gets a name of its own, and *expires* once the volume's
//! services have been up without a restart for the copy's `keep` time. An expired copy is *discarded* in the state
//! first, and deleted when its node responds.
//!
//! For example, `db` moves from h1 to h2, and `keep` is one hour. If its replica restarts after 50 minutes, the hour
//! begins again. It also does so under a new leader, because only the leader's memory has the uptimes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use roster_controller_core::state::{ClusterState, VolumeCopy, command::Command};
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, ServiceId, TaskId, Version, VolumeName},
    report::CopyRole,
    task::TaskState,
};
use roster_proto::wire::{self, failure::Kind, volume_request::Request};
use roster_util::error::chain;
use tokio::time::Instant;

use crate::{
    cluster::{
        Cluster,
        leadership::{Stopped, whenever_leading},
    },
    nodes::broker::{Broker, NodeRequestError},
    volumes::survey,
};

/// The interval between rounds while a copy is to be renamed or deleted.
const INTERVAL: Duration = Duration::from_millis(500);
/// A node whose disk hangs must not delay the others for long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// For each old copy: the tasks that are up with its volume, and since when this leader has seen exactly those.
type Uptimes = BTreeMap<VolumeName, (BTreeSet<TaskId>, Instant)>;

/// Runs whenever this controller is the leader, until the store stops.
pub(crate) async fn run(cluster: Cluster, broker: Arc<Broker>) {
    whenever_leading(&cluster, || lead(&cluster, &broker)).await;
}

async fn lead(cluster: &Cluster, broker: &Arc<Broker>) -> Result<(), Stopped> {
    let (mut states, mut uptimes) = (cluster.watch(), Uptimes::new());
    loop {
        let state = states.wait_for(|state| has_pending_copies(state)).await.map_err(|_| Stopped)?.clone();
        let copies = expired(&state, &mut uptimes, Instant::now());
        if !copies.is_empty() {
            propose(cluster, Command::DiscardCopies { copies, expired: true }).await;
        }
        rename_or_delete_pending(cluster, broker, |_| true).await;
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Whether a copy is to be renamed or deleted, now or when it expires.
fn has_pending_copies(state: &ClusterState) -> bool {
    state.volume_copies.values().any(|copy| needs_action(copy) || copy.role == CopyRole::Old)
}

fn needs_action(copy: &VolumeCopy) -> bool {
    !copy.is_renamed || copy.role == CopyRole::Discarded
}

/// What a node has made of a copy.
enum CopyOutcome {
    Renamed,
    /// The copy was deleted, or its data was not found.
    Gone,
}

/// Has the nodes rename or delete the selected copies as the state requires, and records what they have done.
pub(crate) async fn rename_or_delete_pending(
    cluster: &Cluster,
    broker: &Arc<Broker>,
    selects: impl Fn(&VolumeCopy) -> bool,
) {
    let state = cluster.read();
    let is_due = |copy: &&Arc<VolumeCopy>| needs_action(copy) && state.node_is_ready(&copy.node) && selects(copy);
    let due: Vec<&Arc<VolumeCopy>> = state.volume_copies.values().filter(is_due).collect();
    let requests =
        due.iter().map(|copy| tokio::time::timeout(RESPONSE_TIMEOUT, rename_or_delete(broker, &state, copy)));
    let (mut renamed, mut gone) = (BTreeSet::new(), BTreeSet::new());
    for (result, copy) in join_all(requests.collect::<Vec<_>>()).await.into_iter().zip(due) {
        match result {
            Ok(Ok(CopyOutcome::Renamed)) => _ = renamed.insert(copy.name.clone()),
            Ok(Ok(CopyOutcome::Gone)) => _ = gone.insert(copy.name.clone()),
            Ok(Err(error)) => {
                tracing::debug!(copy = %copy.name, %error, "cannot rename or delete a copy; trying again")
            }
            Err(_) => tracing::debug!(copy = %copy.name, "its node does not respond; trying again"),
        }
    }
    if !renamed.is_empty() || !gone.is_empty() {
        propose(cluster, Command::NoteCopies { renamed, gone }).await;
    }
}

async fn rename_or_delete(
    broker: &Arc<Broker>,
    state: &ClusterState,
    copy: &VolumeCopy,
) -> Result<CopyOutcome, NodeRequestError> {
    if !copy.is_renamed {
        match rename(broker, &copy.node, [&copy.of, &copy.name], [copy.epoch; 2], false).await {
            Err(NodeRequestError::Failed { kind: Kind::NotFound, .. }) => return Ok(CopyOutcome::Gone),
            renamed => renamed?,
        }
    }
    if copy.role != CopyRole::Discarded {
        return Ok(CopyOutcome::Renamed);
    }
    // If a volume has the copy's name by now, the directory is that volume's data.
    if !state.volumes.contains_key(&copy.name) {
        survey::send_query(
            broker,
            &copy.node,
            Request::Remove(wire::VolumeNames { names: vec![copy.name.to_string()] }),
        )
        .await?;
    }
    Ok(CopyOutcome::Gone)
}

pub(crate) async fn rename(
    broker: &Arc<Broker>,
    node: &NodeId,
    [from, to]: [&VolumeName; 2],
    [epoch, new_epoch]: [Version; 2],
    is_unwritten: bool,
) -> Result<(), NodeRequestError> {
    let request = wire::RenameVolume {
        from: from.to_string(),
        to: to.to_string(),
        epoch: epoch.0,
        new_epoch: new_epoch.0,
        is_unwritten,
    };
    survey::send_query(broker, node, Request::Rename(request)).await.map(drop)
}

async fn propose(cluster: &Cluster, command: Command) {
    if let Err(error) = cluster.change(command).await {
        tracing::warn!(error = chain(&error), "cannot record the state of volumes' copies; trying again");
    }
}

/// The old copies whose volumes have been in use, without a restart, for as long as the copies are to be kept.
fn expired(state: &ClusterState, uptimes: &mut Uptimes, now: Instant) -> BTreeSet<VolumeName> {
    update_uptimes(state, uptimes, now);
    // The copies of one move expire together, because a revert needs all of them.
    let mut moves: BTreeMap<Version, Vec<&VolumeCopy>> = BTreeMap::new();
    for copy in state.volume_copies.values().filter(|copy| copy.role == CopyRole::Old) {
        moves.entry(copy.moved_by).or_default().push(copy);
    }
    let has_expired = |copy: &&VolumeCopy| uptimes.get(&copy.name).is_some_and(|(_, since)| now - *since >= copy.keep);
    moves
        .into_values()
        .filter(|copies| copies.iter().all(has_expired))
        .flatten()
        .map(|copy| copy.name.clone())
        .collect_set()
}

/// Records for each old copy since when the same tasks have been up with its volume.
fn update_uptimes(state: &ClusterState, uptimes: &mut Uptimes, now: Instant) {
    let mut before = std::mem::take(uptimes);
    for copy in state.volume_copies.values().filter(|copy| copy.role == CopyRole::Old) {
        if let Some(tasks) = tasks_up(state, &copy.of) {
            let same = before.remove(&copy.name).filter(|(previous_tasks, _)| *previous_tasks == tasks);
            uptimes.insert(copy.name.clone(), same.unwrap_or((tasks, now)));
        }
    }
}

/// The tasks that are up with the volume; `None` if its node, or a service that should run with it, is not up.
fn tasks_up(state: &ClusterState, name: &VolumeName) -> Option<BTreeSet<TaskId>> {
    let (owner, _) = state.owner_of(name).ok()?;
    let mut tasks = BTreeSet::new();
    let users = state.volume_users().get(name).into_iter().map(|(service, _)| service);
    for service in users.filter(|service| service.is_applied() && !service.spec.is_job()) {
        let up = state.tasks_of(&service.id).filter(|task| state.is_up(task) && state.mounts(task, name));
        let up: Vec<TaskId> = up.map(|task| task.id.clone()).collect();
        if up.is_empty() && (service.stopped || !has_completed(state, &service.id)) {
            return None;
        }
        tasks.extend(up);
    }
    (state.node_is_ready(owner) && state.move_of(name).is_none()).then_some(tasks)
}

/// Whether the service has replicas, and all of them have exited successfully.
fn has_completed(state: &ClusterState, service: &ServiceId) -> bool {
    let mut newest = state.slots_of(service).filter_map(|slot| state.newest_task(service, slot)).peekable();
    newest.peek().is_some() && newest.all(|task| task.status.state == TaskState::Complete)
}
