//! Makes the records of copies match the nodes' disks. Agents set data aside themselves, in an import or when they
//! learn that it was abandoned, and a new or restored cluster does not know the copies of its predecessor.
//!
//! While a volume's data is unavailable, it also records which other nodes have a directory of that name.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use roster_controller_core::{
    protocol::{RECOVERY, SNAPSHOTS},
    state::{
        ClusterState, CopyReason, VolumeCopy,
        command::{Command, Findings},
    },
};
use roster_model::{
    cause::Cause,
    collect::CollectBTree,
    feature::Feature,
    id::{NodeId, Version, VolumeName},
    report::NodeVolume,
    time::Timestamp,
};
use tokio::time::{Instant, sleep, timeout};

use super::{Stopped, volume_transfer::Failure, whenever_leading};
use crate::{cluster::Cluster, dispatch::broker::Broker, survey};

/// State changes come in bursts, and one check per burst is enough.
const CHECK_INTERVAL: Duration = Duration::from_millis(300);
/// A node whose disk hangs must not delay the others for long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// While a volume is unavailable, a user may copy its data to another node at any time.
const OUTAGE_INTERVAL: Duration = Duration::from_secs(30);
/// Agents shorten a volume's name to this length in the name of its replaced or abandoned data.
const SHORTENED_NAME: usize = 64;

/// Runs whenever this controller is the leader, until the store stops.
pub async fn run(cluster: Cluster, broker: Arc<Broker>) {
    whenever_leading(&cluster, || lead(&cluster, &broker)).await;
}

/// Searches each node when it becomes Ready, when a move to it ends, when changes to the state were lost, and while a
/// volume is unavailable.
async fn lead(cluster: &Cluster, broker: &Arc<Broker>) -> Result<(), Stopped> {
    let (mut states, mut searched) = (cluster.watch(), BTreeMap::new());
    let (mut unavailable, mut searched_all) = (BTreeSet::new(), Instant::now());
    loop {
        let state = states.borrow_and_update().clone();
        let before = std::mem::replace(&mut unavailable, unavailable_volumes(&state));
        if before != unavailable || !unavailable.is_empty() && searched_all.elapsed() >= OUTAGE_INTERVAL {
            searched.clear();
            searched_all = Instant::now();
        }
        searched.retain(|node, _| can_search(&state, node));
        let mut due = Vec::new();
        for node in state.nodes.values().filter(|node| can_search(&state, &node.id)) {
            let last_move = state.volume_moves.values().rfind(|moved| moved.to == node.id && !moved.is_active());
            let trigger =
                (node.since, last_move.map(|moved| moved.id), state.lost_changes.warning(cluster.now()).is_some());
            if searched.insert(node.id.clone(), trigger) != Some(trigger) {
                due.push(&node.id);
            }
        }
        let searches: Vec<_> = due.iter().map(|node| search(cluster, broker, node, None)).collect();
        for (result, node) in join_all(searches).await.into_iter().zip(due) {
            if let Err(error) = result {
                tracing::debug!(%node, %error, "cannot look for copies of volumes; trying again");
                searched.remove(node);
                states.mark_changed();
            }
        }
        sleep(CHECK_INTERVAL).await;
        if let Ok(changed) = timeout(OUTAGE_INTERVAL, states.changed()).await {
            changed.map_err(|_| Stopped)?;
        }
    }
}

/// The volumes on nodes that are not Ready, or that lack one of their volumes.
fn unavailable_volumes(state: &ClusterState) -> BTreeSet<VolumeName> {
    if state.volumes.is_empty() || !state.controllers_support(RECOVERY) {
        return BTreeSet::new();
    }
    let waiting = state.tasks.values().filter(|task| {
        !task.status.state.is_terminal() && matches!(task.status.cause, Some(Cause::VolumeMissing { .. }))
    });
    let lacking = waiting.filter_map(|task| task.node.as_ref()).collect_set();
    let is_failed = |node: &NodeId| !state.node_is_ready(node) || lacking.contains(node);
    let volumes = state.volumes.values().filter(|volume| volume.nodes.keys().any(is_failed));
    volumes.map(|volume| volume.name.clone()).collect_set()
}

/// How the volumes' `unknown_on` differs from the node's list, in the form of `Findings::unknown_data`.
fn unknown_data(state: &ClusterState, node: &NodeId, listed: &[NodeVolume]) -> Vec<(NodeId, VolumeName, bool)> {
    let (unavailable, mut changes) = (unavailable_volumes(state), Vec::new());
    for volume in state.volumes.values() {
        let is_unknown = unavailable.contains(&volume.name)
            && !volume.all_nodes().contains(node)
            && listed.iter().any(|found| found.name == volume.name)
            && state.identity(volume, node).is_some_and(|identity| identity.abandoned_before.is_none());
        if is_unknown != volume.unknown_on.contains(node) {
            changes.push((node.clone(), volume.name.clone(), is_unknown));
        }
    }
    changes
}

fn can_search(state: &ClusterState, node: &NodeId) -> bool {
    state.controllers_support(SNAPSHOTS) && state.node_is_ready(node) && state.node_knows(node, Feature::Snapshots)
}

/// Records the node's unknown copies, and forgets those that it lacks. `newest` has just been set aside.
pub(crate) async fn search(
    cluster: &Cluster,
    broker: &Arc<Broker>,
    node: &NodeId,
    newest: Option<&str>,
) -> Result<(), Failure> {
    let before = cluster.read();
    if !can_search(&before, node) {
        return Ok(());
    }
    let Ok(answers) = timeout(RESPONSE_TIMEOUT, survey::ask(broker, node, survey::listing([], false))).await else {
        return Err(Failure::Transient(format!("node {node} does not respond")));
    };
    let (listed, after) = (survey::listed(node, answers?), cluster.read());
    // The list may be older or newer than a record that has changed meanwhile.
    let is_stable = |copy: &VolumeCopy| {
        before.volume_copies.get(&copy.name) == after.volume_copies.get(&copy.name)
            && before.move_of(&copy.of).or(after.move_of(&copy.of)).is_none()
    };
    let mut copies = unrecorded(&after, &listed, newest, cluster.now());
    copies.retain(is_stable);
    for copy in copies.iter_mut().filter(|copy| copy.reason == CopyReason::Abandoned) {
        // Users are warned of abandoned data, but the failover of an unchanged project directory has lost nothing.
        let is_project_directory =
            after.volumes.get(&copy.of).is_some_and(|volume| volume.spec.project_source().is_some());
        if is_project_directory && is_as_sent(broker, copy).await {
            copy.reason = CopyReason::Move;
        }
    }
    if !copies.is_empty() {
        cluster.change(Command::RecordCopies { copies }).await?;
    }
    let mut gone = BTreeSet::new();
    for copy in
        after.volume_copies.values().filter(|copy| copy.node == *node && copy.is_renamed && copy.is_restorable())
    {
        if is_stable(copy) && listed.iter().all(|found| found.name != copy.name) {
            tracing::warn!(%node, copy = %copy.name, "a copy of a volume is no longer on its node");
            gone.insert(copy.name.clone());
        }
    }
    if !gone.is_empty() {
        cluster.change(Command::NoteCopies { renamed: BTreeSet::new(), gone }).await?;
    }
    let unknown_data = unknown_data(&after, node, &listed);
    if !unknown_data.is_empty() {
        cluster.change(Command::NoteFindings { found: Findings { unknown_data, ..Findings::default() } }).await?;
    }
    Ok(())
}

/// False if the node does not confirm it.
async fn is_as_sent(broker: &Arc<Broker>, copy: &VolumeCopy) -> bool {
    match timeout(RESPONSE_TIMEOUT, survey::ask(broker, &copy.node, survey::listing([&copy.name], true))).await {
        Ok(Ok(answers)) => survey::listed(&copy.node, answers).iter().any(|found| found.is_as_sent),
        _ => false,
    }
}

fn unrecorded(state: &ClusterState, listed: &[NodeVolume], newest: Option<&str>, now: Timestamp) -> Vec<VolumeCopy> {
    let mut copies = Vec::new();
    for NodeVolume { name, node, epoch, marked, .. } in listed {
        if state.volumes.contains_key(name) || state.volume_copies.contains_key(name) {
            continue;
        }
        let Some((stem, reason, number)) = parse_name(name.as_str()) else { continue };
        let Some(volume) = volume_with_stem(state, stem) else { continue };
        let epoch = match (epoch, reason) {
            (Some(epoch), _) => *epoch,
            // It gets its mark when it is reverted to.
            (None, CopyReason::Import | CopyReason::Abandoned) => state.unused_epoch(&volume),
            // A transfer writes the mark last, so this one is incomplete.
            (None, _) => continue,
        };
        let (moved_by, since) = match (reason, marked.unwrap_or(now).min(now)) {
            _ if newest == Some(name.as_str()) => (Version(u64::MAX), now),
            (CopyReason::Import, since) => (Version(0), since),
            (CopyReason::Abandoned, since) => (Version(number), since),
            (_, since) => (epoch, since),
        };
        copies.push(VolumeCopy {
            reason,
            moved_by,
            ..VolumeCopy::new(name.clone(), volume, node.clone(), epoch, since)
        });
    }
    let all = copies.clone();
    for copy in copies.iter_mut().filter(|copy| copy.reason.is_snapshot()) {
        copy.group = all.iter().filter(|other| other.is_sibling(copy)).map(|other| other.of.clone()).collect_set();
    }
    copies
}

/// Splits a directory's name into its volume's part, the reason that it states, and its number.
fn parse_name(name: &str) -> Option<(&str, CopyReason, u64)> {
    if let Some((stem, _)) = name.rsplit_once(".snapshot-") {
        return Some((stem, CopyReason::Found, 0));
    }
    let (rest, number) = name.rsplit_once('-')?;
    for (suffix, reason) in
        [(".copy", CopyReason::Move), ("-replaced", CopyReason::Import), ("-abandoned", CopyReason::Abandoned)]
    {
        if let Some(stem) = rest.strip_suffix(suffix) {
            return Some((stem, reason, number.parse().ok()?));
        }
    }
    None
}

/// The volume need not exist yet.
fn volume_with_stem(state: &ClusterState, stem: &str) -> Option<VolumeName> {
    let name = VolumeName::new(stem).ok()?;
    if state.volumes.contains_key(&name) {
        return Some(name);
    }
    if let Some(Ok(anonymous)) = stem.strip_prefix("anonymous").map(VolumeName::new)
        && anonymous.possible_owners().next().is_some()
    {
        return Some(anonymous);
    }
    let mut longer =
        state.volumes.keys().filter(|other| stem.len() == SHORTENED_NAME && other.as_str().starts_with(stem));
    match (longer.next(), longer.next()) {
        (Some(only), None) => Some(only.clone()),
        _ => Some(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_copies_are_recorded() {
        let directories = [
            ("data", Some(1)),
            ("data-abandoned-9", Some(1)),
            ("data-replaced-1700000000", None),
            ("data-replaced-by-hand", None),
            ("data.copy-4", Some(4)),
            ("data.copy-5", None),
            ("data.snapshot-7", None),
            ("anonymous_shop_db.1_00ff.snapshot-friday", Some(6)),
        ];
        let listed = directories.map(|(name, epoch)| NodeVolume {
            name: name.parse().unwrap(),
            node: "a".parse().unwrap(),
            path: String::new(),
            bytes: None,
            epoch: epoch.map(Version),
            marked: None,
            mount_points: Vec::new(),
            is_as_sent: false,
            labels: BTreeMap::new(),
        });
        let copies = unrecorded(&ClusterState::default(), &listed, None, Timestamp(1));
        let found: Vec<_> = copies.iter().map(|copy| (copy.of.as_str(), copy.reason)).collect();
        let expected = [
            ("data", CopyReason::Abandoned),
            ("data", CopyReason::Import),
            ("data", CopyReason::Move),
            ("_shop_db.1_00ff", CopyReason::Found),
        ];
        assert_eq!(found, expected);
    }
}
