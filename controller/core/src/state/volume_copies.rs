//! Records *copies*: the directories with a volume's data that no container mounts. A snapshot creates one, and a move,
//! a revert or an import leaves the earlier data as one.
//!
//! A copy's [`CopyReason`] says how it came about, and its [`CopyRole`] whether it is complete and when it is deleted.
//! A directory's *mark* is a file with its *epoch*: a version that tells the volume's present data from its copies.
//! Copies of several volumes from the same moment are *siblings*, and a revert uses them together.
//!
//! For example, `data` moves from node `a` to `b`. During the transfer, the directory on `b` is a copy with the role
//! `Incoming`. It then becomes the volume, and the directory on `a` becomes a copy with the reason `Move` and the role
//! `Old`, which is deleted once the services have been up on `b` for the time in `keep`.

use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

use roster_model::{
    id::{NodeId, Version, VolumeName},
    report::CopyRole,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

use super::ClusterState;

/// Abandoned copies that are this close in time count as siblings. Users abandon the volumes of a lost node one by one,
/// but that node renames them all within this time of its return.
const ABANDONED_TOGETHER: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeCopy {
    pub name: VolumeName,
    /// The volume whose data it has.
    pub of: VolumeName,
    pub node: NodeId,
    /// The epoch of its mark.
    pub epoch: Version,
    pub role: CopyRole,
    pub since: Timestamp,
    /// The version of the move or snapshot that created it. Unlike `since`, it orders copies whatever the clocks do.
    pub moved_by: Version,
    /// How long the volume's services must be up before an old copy is deleted.
    pub keep: Duration,
    /// False while its directory may still have the volume's name.
    pub is_renamed: bool,
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub reason: CopyReason,
    /// For a snapshot: all volumes that were copied together.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub group: BTreeSet<VolumeName>,
    /// For a snapshot: the volume's fingerprint from just before it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
    /// For a snapshot: the revisions that ended with this data. Their times identify them, because numbers begin again
    /// when a stack is removed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub revisions: BTreeSet<Timestamp>,
    /// The creator of its volume, which it may outlive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub creator: Option<String>,
    /// The node that had its volume when the copy was recorded. `None` if the cluster knew of none, and for the copies
    /// from before 0.8.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_node: Option<NodeId>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyReason {
    /// Releases before 0.5.0 also record a revert in this way.
    #[default]
    Move,
    Revert,
    Import,
    /// The volume has continued with other data, usually because this copy's node was lost.
    Abandoned,
    Schedule,
    BeforeRevision(u32),
    Manual,
    /// A snapshot whose record was lost with the cluster's state.
    Found,
    /// The last snapshot before the volume's disk returned to an earlier state.
    NewerThanVolume,
    /// What a database's failed first start has written. The next such failure replaces it.
    FailedStart,
    /// The last snapshot of an anonymous volume before its replica started on another node without that data.
    LeftBehind,
    /// The copy that a volume without `x-snapshots` has on another node.
    DefaultCopy,
}

impl CopyReason {
    pub fn is_snapshot(self) -> bool {
        !matches!(self, Self::Move | Self::Revert | Self::Import | Self::Abandoned | Self::FailedStart)
    }
}

impl fmt::Display for CopyReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Move => f.write_str("left by a move"),
            Self::Revert => f.write_str("replaced by a revert"),
            Self::Import => f.write_str("replaced by an import"),
            Self::Abandoned => f.write_str("abandoned on its node"),
            Self::Schedule => f.write_str("scheduled snapshot"),
            Self::BeforeRevision(number) => write!(f, "snapshot before revision {number}"),
            Self::Manual => f.write_str("manual snapshot"),
            Self::NewerThanVolume => f.write_str("last snapshot before its disk was reverted"),
            Self::FailedStart => f.write_str("left by a failed first start"),
            Self::LeftBehind => f.write_str("last snapshot before its replica changed nodes without the data"),
            Self::DefaultCopy => f.write_str("default copy"),
            Self::Found => f.write_str("snapshot found on its node"),
        }
    }
}

impl VolumeCopy {
    /// A copy that is kept until a user removes it.
    pub fn new(name: VolumeName, volume: VolumeName, node: NodeId, epoch: Version, since: Timestamp) -> Self {
        Self {
            name,
            of: volume,
            node,
            epoch,
            role: CopyRole::Kept,
            since,
            moved_by: epoch,
            keep: Duration::ZERO,
            is_renamed: true,
            reason: CopyReason::default(),
            group: BTreeSet::new(),
            fingerprint: None,
            revisions: BTreeSet::new(),
            creator: None,
            volume_node: None,
        }
    }

    /// Whether it is a default copy that the cluster still updates and deletes automatically.
    pub fn is_default(&self) -> bool {
        self.reason == CopyReason::DefaultCopy && self.role != CopyRole::Kept
    }

    pub fn is_restorable(&self) -> bool {
        self.role.is_restorable()
    }

    /// A key that is greater for a newer copy. Snapshots that were found together differ only in their epochs.
    pub fn order(&self) -> (Version, Version) {
        (self.moved_by, self.epoch)
    }

    /// Whether both have their data from the same moment.
    pub fn is_sibling(&self, other: &Self) -> bool {
        let is_simultaneous = match self.reason {
            CopyReason::Abandoned => {
                self.since.since(other.since).max(other.since.since(self.since)) <= ABANDONED_TOGETHER
            }
            // Imports are independent of each other, even if they were recorded together.
            CopyReason::Import | CopyReason::FailedStart => self.name == other.name,
            CopyReason::Move | CopyReason::Revert => self.moved_by == other.moved_by,
            _ => self.order() == other.order(),
        };
        is_simultaneous && self.node == other.node && self.reason == other.reason
    }
}

impl ClusterState {
    pub fn copies_of<'a>(&'a self, volume: &VolumeName) -> impl Iterator<Item = &'a Arc<VolumeCopy>> {
        self.volume_copies.values().filter(move |copy| copy.of == *volume)
    }

    /// The newest of the volume's snapshots that the cluster has found on its nodes.
    pub fn found_snapshot(&self, volume: &VolumeName) -> Option<&VolumeCopy> {
        let snapshots = self.copies_of(volume).filter(|copy| copy.reason == CopyReason::Found && copy.is_restorable());
        snapshots.max_by_key(|copy| copy.epoch).map(Arc::as_ref)
    }

    /// The snapshot from an earlier cluster, if the volume has started empty instead of continuing from it.
    pub fn unused_snapshot(&self, name: &VolumeName) -> Option<&VolumeCopy> {
        let volume = self.volumes.get(name).filter(|volume| volume.has_data() && !volume.is_restored)?;
        self.found_snapshot(name).filter(|copy| copy.since < volume.created)
    }

    /// The lowest epoch that is above those of the volume and its copies, and not below a version at which its data was
    /// abandoned. The present version of the log may be too low: a directory that was adopted from another cluster has
    /// an epoch from that cluster's log, which may have been longer.
    pub fn unused_epoch(&self, name: &VolumeName) -> Version {
        let current = self.volumes.get(name).and_then(|volume| volume.epoch);
        let current = current.or_else(|| Some(self.anonymous_volume(name)?.record.epoch));
        let used = self.copies_of(name).map(|copy| copy.epoch).chain(current);
        let abandoned = self.abandoned.iter().filter(|((_, other), _)| other == name).map(|(_, version)| *version);
        used.map(|epoch| Version(epoch.0.saturating_add(1))).chain(abandoned).fold(Version(0), Version::max)
    }
}
