//! Snapshots: copies of a group of volumes from one moment, taken while they are in use.
//!
//! A snapshot's copies are Incoming, then Automatic or Kept, and then Expired or Discarded. Only an Incoming copy is
//! written to, and a copy expires only in the log entry that completes a newer one.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use roster_model::{
    id::{NodeId, VolumeName},
    node::Availability,
    report::CopyRole,
    spec::SnapshotPolicy,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

use super::{ClusterState, CopyReason, VolumeCopy};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotStep {
    /// Creates the incoming copies.
    Begin { volumes: BTreeSet<VolumeName>, node: NodeId, reason: CopyReason, label: Option<String> },
    /// These copies have their volumes' present data, with these fingerprints. For a snapshot that is already complete,
    /// this means that nothing has changed.
    Complete { copies: BTreeMap<VolumeName, Option<String>>, revision: Option<Timestamp> },
    /// Gives up incoming copies. Others are skipped.
    Abort { copies: BTreeSet<VolumeName> },
    /// A scheduled snapshot has failed.
    Miss { volume: VolumeName, cause: String },
    /// The volume's data is older than its last snapshot, so its snapshots must not expire.
    KeepAll { volume: VolumeName },
}

/// The scheduled attempts that have failed since a volume's last snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissedSnapshots {
    pub count: u32,
    pub cause: String,
}

impl MissedSnapshots {
    /// Fewer are normal while a host restarts.
    pub const WARNING_COUNT: u32 = 3;
}

impl ClusterState {
    pub fn snapshot_policy(&self, volume: &VolumeName) -> Option<SnapshotPolicy> {
        self.volumes.get(volume)?.spec.snapshots
    }

    /// The nodes that may store snapshots of a volume on `owner`: the others that are in use, or else only that one.
    pub fn snapshot_nodes<'a>(&'a self, owner: &'a NodeId) -> Vec<&'a NodeId> {
        let in_use = self.nodes.values().filter(|node| !node.off && node.availability != Availability::Drain);
        let others: Vec<&NodeId> = in_use.map(|node| &node.id).filter(|node| *node != owner).collect();
        if others.is_empty() { vec![owner] } else { others }
    }

    /// Whether the snapshot is being taken or is automatic, and its volume has not been moved, reverted or removed since.
    pub fn is_current_snapshot(&self, copy: &VolumeCopy) -> bool {
        matches!(copy.role, CopyRole::Incoming | CopyRole::Automatic)
            && self.move_of(&copy.of).is_none()
            && self.owner_of(&copy.of).is_ok_and(|(_, epoch)| epoch < copy.epoch)
    }

    /// Newest first.
    pub fn automatic_snapshots(&self, volume: &VolumeName) -> Vec<&Arc<VolumeCopy>> {
        let mut snapshots: Vec<_> = self.copies_of(volume).filter(|copy| copy.role == CopyRole::Automatic).collect();
        snapshots.sort_by_key(|copy| Reverse(copy.order()));
        snapshots
    }

    /// The automatic snapshots beyond the newest `keep` of each kind. Two more stay if necessary: the one that a
    /// rollback would use, however many repairs were tried since, and the newest that survives the volume's node.
    pub(super) fn surplus_snapshots(&self, volume: &VolumeName, keep: u32) -> Vec<Arc<VolumeCopy>> {
        let snapshots = self.automatic_snapshots(volume);
        let owner = self.owner_of(volume).ok().map(|(node, _)| node);
        let targets: BTreeSet<_> =
            self.history.values().filter_map(|history| Some(history.data_rollback_target()?.at)).collect();
        let mut retained = Vec::new();
        retained.extend(snapshots.iter().filter(|copy| copy.reason == CopyReason::Schedule).take(keep as usize));
        retained.extend(snapshots.iter().filter(|copy| !copy.revisions.is_empty()).take(keep as usize));
        retained.extend(snapshots.iter().filter(|copy| !copy.revisions.is_disjoint(&targets)));
        retained.extend(snapshots.iter().find(|copy| Some(&copy.node) != owner));
        snapshots.iter().filter(|copy| !retained.contains(copy)).map(|copy| Arc::clone(copy)).collect()
    }
}
