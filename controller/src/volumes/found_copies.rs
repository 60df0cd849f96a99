//! Makes the cluster's records of volume copies match the directories on the nodes.
//!
//! The two can differ for two reasons. An agent itself renames a volume's directory when an import replaces the data,
//! when a database's first start fails, or when it learns that the data was abandoned. And a new or restored cluster has
//! no record of earlier copies.
//!
//! From a node's list of volume directories and the cluster state, [`search`] decides:
//! * which directories are copies that need a record, judging by their names;
//! * which records to drop, because their directories are gone;
//! * for which unavailable volumes the node has a directory of the same name, which a user may want to recover from.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use roster_controller_core::{
    protocol::RELEASE_0_8,
    state::{
        ClusterState, CopyReason, VolumeCopy,
        command::{Command, DataInventory},
    },
};
use roster_model::{
    cause::Cause,
    collect::CollectBTree,
    id::{NodeId, Version, VolumeName},
    node::Node,
    report::{CopyRole, NodeVolume},
    task::Task,
    time::Timestamp,
};
use tokio::time::{Instant, sleep, timeout};

use super::volume_transfer::Failure;
use crate::{
    cluster::{
        Cluster,
        leadership::{Stopped, whenever_leading},
    },
    nodes::broker::Broker,
    volumes::survey,
};

/// State changes come in bursts, and one check per burst is enough.
const CHECK_INTERVAL: Duration = Duration::from_millis(300);
/// A node whose disk hangs must not delay the others for long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// While a volume is unavailable, a user may copy its data to another node at any time.
const OUTAGE_INTERVAL: Duration = Duration::from_secs(30);
/// Agents shorten a volume's name to this length in the name of its replaced or abandoned data.
const SHORTENED_NAME_LENGTH: usize = 64;

/// The parts of the state whose change may mean that a node has other copies than before.
#[derive(Clone, Copy, PartialEq, Eq)]
struct SearchTrigger {
    ready_since: Timestamp,
    /// The last move to the node that has ended.
    last_move: Option<Version>,
    has_lost_changes: bool,
    last_database_exit: Option<Timestamp>,
}

/// What the name of a copy's directory says about the copy.
#[derive(Clone, Copy)]
enum DirectoryKind {
    /// `VOLUME.snapshot-NAME`
    Snapshot,
    /// `VOLUME.default-copy-NUMBER`
    DefaultCopy,
    /// `VOLUME.copy-NUMBER`
    LeftByMove,
    /// `VOLUME-replaced-NUMBER`
    ReplacedByImport,
    /// `VOLUME-abandoned-VERSION`
    Abandoned(Version),
    /// `VOLUME.failed-start`
    LeftByFailedStart,
}

/// Where a copy belongs in the order of its volume's copies.
enum CopyOrder {
    Oldest,
    At(Version),
    Newest,
}

impl SearchTrigger {
    fn new(state: &ClusterState, node: &Node, last_database_exit: Option<Timestamp>, now: Timestamp) -> Self {
        let last_move = state.volume_moves.values().rfind(|moved| moved.to == node.id && !moved.is_active());
        Self {
            ready_since: node.since,
            last_move: last_move.map(|moved| moved.id),
            has_lost_changes: state.lost_changes.warning(now).is_some(),
            last_database_exit,
        }
    }
}

impl DirectoryKind {
    fn reason(self) -> CopyReason {
        match self {
            Self::Snapshot | Self::DefaultCopy => CopyReason::Found,
            Self::LeftByMove => CopyReason::Move,
            Self::ReplacedByImport => CopyReason::Import,
            Self::Abandoned(_) => CopyReason::Abandoned,
            Self::LeftByFailedStart => CopyReason::FailedStart,
        }
    }
}

impl CopyOrder {
    /// The value for [`VolumeCopy::moved_by`] in a `RecordCopies` command.
    fn version(self) -> Version {
        match self {
            Self::Oldest => Version(0),
            Self::At(version) => version,
            // The state machine lowers this to the command's own version, which is unknown until it is applied.
            Self::Newest => Version(u64::MAX),
        }
    }
}

/// Runs whenever this controller is the leader, until the store stops.
pub(crate) async fn run(cluster: Cluster, broker: Arc<Broker>) {
    whenever_leading(&cluster, || lead(&cluster, &broker)).await;
}

/// Searches a node when its [`SearchTrigger`] changes, and all nodes regularly while a volume is unavailable.
async fn lead(cluster: &Cluster, broker: &Arc<Broker>) -> Result<(), Stopped> {
    let mut states = cluster.watch();
    // For each node, the trigger of its last successful search.
    let mut searched = BTreeMap::new();
    let mut last_full_search = Instant::now();
    let mut unavailable = BTreeSet::new();
    loop {
        let state = states.borrow_and_update().clone();
        let previously_unavailable = std::mem::replace(&mut unavailable, unavailable_volumes(&state));
        let is_outage_search_due = !unavailable.is_empty() && last_full_search.elapsed() >= OUTAGE_INTERVAL;
        if unavailable != previously_unavailable || is_outage_search_due {
            searched.clear();
            last_full_search = Instant::now();
        }
        searched.retain(|node, _| state.node_is_ready(node));
        let database_exits = last_database_exits(&state);
        let mut due = Vec::new();
        for node in state.nodes.values().filter(|node| state.node_is_ready(&node.id)) {
            let trigger = SearchTrigger::new(&state, node, database_exits.get(&node.id).copied(), cluster.now());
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

/// For each node, when a database last exited there without having been up. Its agent may then have emptied its volumes.
fn last_database_exits(state: &ClusterState) -> BTreeMap<&NodeId, Timestamp> {
    let mut exits = BTreeMap::new();
    for task in
        state.tasks.values().filter(|task| task.status.listeners.as_ref().is_none_or(|listeners| !listeners.any))
    {
        if let (Some(node), Some(finished)) = (&task.node, task.status.finished)
            && state.services.get(&task.service).is_some_and(|service| state.is_database(service))
        {
            let last = exits.entry(node).or_insert(finished);
            *last = finished.max(*last);
        }
    }
    exits
}

/// The volumes on nodes that are not Ready, or that lack one of their volumes.
fn unavailable_volumes(state: &ClusterState) -> BTreeSet<VolumeName> {
    if state.volumes.is_empty() {
        return BTreeSet::new();
    }
    let waiting_tasks = state.tasks.values().filter(|task| waits_for_missing_volume(task));
    let nodes_lacking_data = waiting_tasks.filter_map(|task| task.node.as_ref()).collect_set();
    let has_failed = |node: &NodeId| !state.node_is_ready(node) || nodes_lacking_data.contains(node);
    let volumes = state.volumes.values().filter(|volume| volume.nodes.keys().any(has_failed));
    volumes.map(|volume| volume.name.clone()).collect_set()
}

fn waits_for_missing_volume(task: &Task) -> bool {
    !task.status.state.is_terminal() && matches!(task.status.cause, Some(Cause::VolumeMissing { .. }))
}

/// Lists the node's volume directories, and corrects the cluster's records. `just_renamed` is a directory that the
/// caller has just made the agent set aside, and which is therefore its volume's newest copy.
pub(crate) async fn search(
    cluster: &Cluster,
    broker: &Arc<Broker>,
    node: &NodeId,
    just_renamed: Option<&str>,
) -> Result<(), Failure> {
    let before = cluster.read();
    if !before.node_is_ready(node) {
        return Ok(());
    }
    let Ok(responses) = timeout(RESPONSE_TIMEOUT, survey::send_query(broker, node, survey::listing([], false))).await
    else {
        return Err(Failure::Transient(format!("node {node} does not respond")));
    };
    let directories = survey::listed(node, responses?);
    let after = cluster.read();

    let mut copies = unrecorded_copies(&after, &directories, just_renamed, cluster.now());
    copies.retain(|copy| is_listing_reliable(copy, &before, &after));
    // A controller of the previous release cannot read this reason.
    copies.retain(|copy| copy.reason != CopyReason::FailedStart || after.oldest_outdated_controller().is_none());
    for copy in &mut copies {
        // Users are warned of abandoned data, but the failover of an unchanged project directory has lost nothing.
        if copy.reason == CopyReason::Abandoned && is_unchanged_project_directory(&after, broker, copy).await {
            copy.reason = CopyReason::Move;
        }
    }
    if !copies.is_empty() {
        cluster.change(Command::RecordCopies { copies }).await?;
    }

    let mut gone = BTreeSet::new();
    for copy in after.volume_copies.values().filter(|copy| must_have_directory(copy, node)) {
        if is_listing_reliable(copy, &before, &after) && !has_directory(&directories, &copy.name) {
            tracing::warn!(%node, copy = %copy.name, "a copy of a volume is no longer on its node");
            gone.insert(copy.name.clone());
        }
    }
    if !gone.is_empty() {
        cluster.change(Command::NoteCopies { renamed: BTreeSet::new(), gone }).await?;
    }

    let unknown_data = unknown_data_changes(&after, node, &directories);
    if !unknown_data.is_empty() {
        cluster
            .change(Command::NoteFindings { found: DataInventory { unknown_data, ..DataInventory::default() } })
            .await?;
    }
    Ok(())
}

/// Whether a listing that was made between the states `before` and `after` can be compared with the copy's record. If
/// the record changed meanwhile, or its volume is moving, the listing may be older or newer than the record.
fn is_listing_reliable(copy: &VolumeCopy, before: &ClusterState, after: &ClusterState) -> bool {
    let is_record_unchanged = before.volume_copies.get(&copy.name) == after.volume_copies.get(&copy.name);
    is_record_unchanged && before.move_of(&copy.of).is_none() && after.move_of(&copy.of).is_none()
}

/// Whether the record says that the node has a complete directory with the copy's name.
fn must_have_directory(copy: &VolumeCopy, node: &NodeId) -> bool {
    copy.node == *node && copy.is_renamed && copy.is_restorable()
}

fn has_directory(directories: &[NodeVolume], name: &VolumeName) -> bool {
    directories.iter().any(|directory| directory.name == *name)
}

/// Whether the copy is of a project directory, and its node confirms that it has only the files that were sent.
async fn is_unchanged_project_directory(state: &ClusterState, broker: &Arc<Broker>, copy: &VolumeCopy) -> bool {
    if state.volumes.get(&copy.of).is_none_or(|volume| volume.spec.project_source().is_none()) {
        return false;
    }
    match timeout(RESPONSE_TIMEOUT, survey::send_query(broker, &copy.node, survey::listing([&copy.name], true))).await {
        Ok(Ok(responses)) => survey::listed(&copy.node, responses).iter().any(|directory| directory.is_as_sent),
        _ => false,
    }
}

/// The volumes to whose `unknown_on` the node must be added (true), or from which it must be removed (false).
fn unknown_data_changes(
    state: &ClusterState,
    node: &NodeId,
    directories: &[NodeVolume],
) -> Vec<(NodeId, VolumeName, bool)> {
    let unavailable = unavailable_volumes(state);
    let mut changes = Vec::new();
    for volume in state.volumes.values() {
        let has_unknown_data = unavailable.contains(&volume.name)
            && !volume.all_nodes().contains(node)
            && has_directory(directories, &volume.name)
            && state.identity(volume, node).is_some_and(|identity| identity.abandoned_before.is_none());
        if has_unknown_data != volume.unknown_on.contains(node) {
            changes.push((node.clone(), volume.name.clone(), has_unknown_data));
        }
    }
    changes
}

/// New records for the directories that are complete copies, and that the state does not know.
fn unrecorded_copies(
    state: &ClusterState,
    directories: &[NodeVolume],
    just_renamed: Option<&str>,
    now: Timestamp,
) -> Vec<VolumeCopy> {
    let mut copies = Vec::new();
    for directory in directories {
        if !state.volumes.contains_key(&directory.name) && !state.volume_copies.contains_key(&directory.name) {
            copies.extend(new_record(state, directory, just_renamed, now));
        }
    }
    // Snapshots that were taken together are also reverted to together, so each one lists the volumes of its group.
    let ungrouped = copies.clone();
    for snapshot in copies.iter_mut().filter(|copy| copy.reason.is_snapshot()) {
        let siblings = ungrouped.iter().filter(|other| other.is_sibling(snapshot));
        snapshot.group = siblings.map(|sibling| sibling.of.clone()).collect_set();
    }
    copies
}

/// Returns `None` if the directory is no copy, or an incomplete one.
fn new_record(
    state: &ClusterState,
    directory: &NodeVolume,
    just_renamed: Option<&str>,
    now: Timestamp,
) -> Option<VolumeCopy> {
    let (stem, kind) = parse_directory_name(directory.name.as_str())?;
    let volume = volume_with_stem(state, stem)?;
    let epoch = match (directory.epoch, kind) {
        (Some(epoch), _) => epoch,
        // Data that an agent has set aside may lack a mark. The copy gets one when a user reverts to it.
        (None, DirectoryKind::ReplacedByImport | DirectoryKind::Abandoned(_) | DirectoryKind::LeftByFailedStart) => {
            state.unused_epoch(&volume)
        }
        // A transfer writes the mark last, so this copy is incomplete.
        (None, DirectoryKind::Snapshot | DirectoryKind::DefaultCopy | DirectoryKind::LeftByMove) => return None,
    };
    let marked_at = directory.marked.unwrap_or(now).min(now);
    let (order, since) = match kind {
        _ if just_renamed == Some(directory.name.as_str()) => (CopyOrder::Newest, now),
        // The number in the name is usually a time, which cannot be compared with the other copies' versions.
        DirectoryKind::ReplacedByImport | DirectoryKind::LeftByFailedStart => (CopyOrder::Oldest, marked_at),
        DirectoryKind::Abandoned(version) => (CopyOrder::At(version), marked_at),
        DirectoryKind::Snapshot | DirectoryKind::DefaultCopy | DirectoryKind::LeftByMove => {
            (CopyOrder::At(epoch), marked_at)
        }
    };
    let copy = VolumeCopy::new(directory.name.clone(), volume, directory.node.clone(), epoch, since);
    let copy = VolumeCopy { reason: kind.reason(), moved_by: order.version(), ..copy };
    if matches!(kind, DirectoryKind::DefaultCopy) && is_of_present_data(state, &copy) {
        return Some(VolumeCopy { reason: CopyReason::DefaultCopy, role: CopyRole::Automatic, ..copy });
    }
    Some(copy)
}

/// Whether the copy was taken of the data that its volume has now, as on a node that has joined again. The next default
/// copy may then replace it. Any other may be all that is left of an earlier volume.
fn is_of_present_data(state: &ClusterState, copy: &VolumeCopy) -> bool {
    let created = match state.anonymous_volume(&copy.of) {
        Some(volume) => Some(volume.service.created),
        None => state.volumes.get(&copy.of).map(|volume| volume.created),
    };
    state.common_protocol() >= RELEASE_0_8
        && created.is_some_and(|created| created < copy.since)
        && state.owner_of(&copy.of).is_ok_and(|(_, epoch)| epoch < copy.epoch)
}

/// Splits the name of a copy's directory into its stem, which names the volume, and its kind.
fn parse_directory_name(name: &str) -> Option<(&str, DirectoryKind)> {
    if let Some((stem, _)) = name.rsplit_once(".snapshot-") {
        return Some((stem, DirectoryKind::Snapshot));
    }
    if let Some(stem) = name.strip_suffix(".failed-start") {
        return Some((stem, DirectoryKind::LeftByFailedStart));
    }
    let (rest, number) = name.rsplit_once('-')?;
    let number: u64 = number.parse().ok()?;
    let suffixes = [
        (".default-copy", DirectoryKind::DefaultCopy),
        (".copy", DirectoryKind::LeftByMove),
        ("-replaced", DirectoryKind::ReplacedByImport),
        ("-abandoned", DirectoryKind::Abandoned(Version(number))),
    ];
    suffixes.into_iter().find_map(|(suffix, kind)| Some((rest.strip_suffix(suffix)?, kind)))
}

/// The volume that a directory's stem names. A stem is the volume's name, which may be shortened or, for an anonymous
/// volume, have the prefix `anonymous`. The volume need not exist yet, because a new cluster finds copies first.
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
    let may_be_shortened = stem.len() == SHORTENED_NAME_LENGTH;
    let mut full_names = state.volumes.keys().filter(|volume| may_be_shortened && volume.as_str().starts_with(stem));
    match (full_names.next(), full_names.next()) {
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
            ("data.default-copy-8", None),
            ("data.default-copy-9", Some(9)),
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
        let copies = unrecorded_copies(&ClusterState::default(), &listed, None, Timestamp(1));
        let recorded: Vec<_> = copies.iter().map(|copy| (copy.of.as_str(), copy.reason)).collect();
        let expected = [
            ("data", CopyReason::Abandoned),
            ("data", CopyReason::Import),
            ("data", CopyReason::Move),
            ("data", CopyReason::Found),
            ("_shop_db.1_00ff", CopyReason::Found),
        ];
        assert_eq!(recorded, expected);
    }
}
