//! Renames the data that a move has left on its old node, and deletes the copies that are no longer needed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use roster_controller_core::state::{ClusterState, VolumeCopy, command::Command};
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, TaskId, Version, VolumeName},
    report::CopyRole,
    task::TaskState,
};
use roster_proto::wire::{self, failure::Kind, volume_request::Request as Asked};
use roster_util::error::chain;
use tokio::time::Instant;

use super::{Stopped, whenever_leading};
use crate::{
    cluster::Cluster,
    dispatch::broker::{AskError, Broker},
    survey,
};

/// The interval between rounds while a copy is to be renamed or deleted.
const INTERVAL: Duration = Duration::from_millis(500);
/// A node whose disk hangs must not delay the others for long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// For each old copy: the tasks that are up with its volume, and since when this leader has seen exactly those.
type Uptimes = BTreeMap<VolumeName, (BTreeSet<TaskId>, Instant)>;

/// Runs whenever this controller is the leader, until the store stops.
pub async fn run(cluster: Cluster, broker: Arc<Broker>) {
    whenever_leading(&cluster, || lead(&cluster, &broker)).await;
}

async fn lead(cluster: &Cluster, broker: &Arc<Broker>) -> Result<(), Stopped> {
    let (mut states, mut uptimes) = (cluster.watch(), Uptimes::new());
    let is_pending =
        |copy: &Arc<VolumeCopy>| !copy.is_renamed || matches!(copy.role, CopyRole::Old | CopyRole::Discarded);
    loop {
        let state = Arc::clone(
            &*states.wait_for(|state| state.volume_copies.values().any(is_pending)).await.map_err(|_| Stopped)?,
        );
        let copies = expired(&state, &mut uptimes, Instant::now());
        if !copies.is_empty() {
            propose(cluster, Command::DiscardCopies { copies, expired: true }).await;
        }
        settle(cluster, broker, |_| true).await;
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Has the nodes rename or delete the selected copies as the state requires, and records what they have done.
pub(crate) async fn settle(cluster: &Cluster, broker: &Arc<Broker>, selects: impl Fn(&VolumeCopy) -> bool) {
    let state = cluster.read();
    let is_due = |copy: &&Arc<VolumeCopy>| {
        (!copy.is_renamed || copy.role == CopyRole::Discarded) && state.node_is_ready(&copy.node) && selects(copy)
    };
    let due: Vec<&Arc<VolumeCopy>> = state.volume_copies.values().filter(is_due).collect();
    let orders = due.iter().map(|copy| tokio::time::timeout(RESPONSE_TIMEOUT, order(broker, &state, copy)));
    let (mut renamed, mut gone) = (BTreeSet::new(), BTreeSet::new());
    for (result, copy) in join_all(orders.collect::<Vec<_>>()).await.into_iter().zip(due) {
        match result {
            Ok(Ok(true)) => _ = renamed.insert(copy.name.clone()),
            Ok(Ok(false)) => _ = gone.insert(copy.name.clone()),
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

/// Returns whether the copy still exists afterwards.
async fn order(broker: &Arc<Broker>, state: &ClusterState, copy: &VolumeCopy) -> Result<bool, AskError> {
    if !copy.is_renamed {
        match rename(broker, &copy.node, [&copy.of, &copy.name], [copy.epoch; 2]).await {
            Err(AskError::Failed { kind: Kind::NotFound, .. }) => return Ok(false),
            renamed => renamed?,
        }
    }
    if copy.role != CopyRole::Discarded {
        return Ok(true);
    }
    if !state.volumes.contains_key(&copy.name) {
        survey::ask(broker, &copy.node, Asked::Remove(wire::VolumeNames { names: vec![copy.name.to_string()] }))
            .await?;
    }
    Ok(false)
}

pub(super) async fn rename(
    broker: &Arc<Broker>,
    node: &NodeId,
    [from, to]: [&VolumeName; 2],
    [epoch, new_epoch]: [Version; 2],
) -> Result<(), AskError> {
    let order =
        wire::RenameVolume { from: from.to_string(), to: to.to_string(), epoch: epoch.0, new_epoch: new_epoch.0 };
    survey::ask(broker, node, Asked::Rename(order)).await.map(drop)
}

async fn propose(cluster: &Cluster, command: Command) {
    if let Err(error) = cluster.change(command).await {
        tracing::warn!(error = chain(&error), "cannot record the state of volumes' copies; trying again");
    }
}

/// The old copies whose volumes have been in use, without a restart, for as long as the copies are to be kept.
fn expired(state: &ClusterState, uptimes: &mut Uptimes, now: Instant) -> BTreeSet<VolumeName> {
    let mut before = std::mem::take(uptimes);
    // The copies of one move expire together, because a revert needs all of them.
    let mut moves: BTreeMap<Version, Vec<&VolumeCopy>> = BTreeMap::new();
    for copy in state.volume_copies.values().filter(|copy| copy.role == CopyRole::Old) {
        moves.entry(copy.moved_by).or_default().push(copy);
        if let Some(tasks) = tasks_up(state, &copy.of) {
            let same = before.remove(&copy.name).filter(|(seen, _)| *seen == tasks);
            uptimes.insert(copy.name.clone(), same.unwrap_or((tasks, now)));
        }
    }
    let is_over = |copy: &&VolumeCopy| uptimes.get(&copy.name).is_some_and(|(_, since)| now - *since >= copy.keep);
    moves
        .into_values()
        .filter(|copies| copies.iter().all(is_over))
        .flatten()
        .map(|copy| copy.name.clone())
        .collect_set()
}

/// The tasks that are up with the volume; `None` if its node, or a service that should run with it, is not up.
fn tasks_up(state: &ClusterState, name: &VolumeName) -> Option<BTreeSet<TaskId>> {
    let (owner, _) = state.owner_of(name).ok()?;
    let mut tasks = BTreeSet::new();
    let users = state.volume_users().get(name).into_iter().map(|(service, _)| service);
    for service in users.filter(|service| service.is_applied() && !service.spec.is_job()) {
        let up = state.tasks_of(&service.id).filter(|task| state.is_up(task) && state.mounts(task, name));
        let up: Vec<TaskId> = up.map(|task| task.id.clone()).collect();
        let has_completed = || {
            let mut newest =
                state.slots_of(&service.id).filter_map(|slot| state.newest_task(&service.id, slot)).peekable();
            newest.peek().is_some() && newest.all(|task| task.status.state == TaskState::Complete)
        };
        if up.is_empty() && (service.stopped || !has_completed()) {
            return None;
        }
        tasks.extend(up);
    }
    (state.node_is_ready(owner) && state.move_of(name).is_none()).then_some(tasks)
}
