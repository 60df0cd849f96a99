//! Migrates the state once the last controller supports [`crate::protocol::DATA`]: gives each volume an epoch, and
//! decides from the stored tasks which of its nodes really have its data.

use std::{collections::BTreeSet, sync::Arc};

use roster_model::{
    collect::CollectBTree,
    id::{NodeId, Slot, Version},
    spec::Mode,
    time::Timestamp,
};

use super::Edit;
use crate::state::{ClusterState, Volume};

/// The epoch of volumes from earlier releases. It is constant so that their on-disk marks also match a backup from
/// before the upgrade.
const FIRST_EPOCH: Version = Version(0);

impl ClusterState {
    /// Migrates a state that was restored from a backup taken before the upgrade. Does nothing if it is already
    /// migrated.
    ///
    /// Normally the migration runs with the command after which all controllers support [`crate::protocol::DATA`].
    /// [`ClusterState::restored`] replaces the controllers without a command, so it calls this function instead.
    pub(in crate::state) fn migrate(&mut self, at: Timestamp) {
        let version = self.version;
        if self.tracks_data() && self.volumes.values().any(|volume| volume.epoch.is_none()) {
            Edit::new(self, version, at).begin_tracking_data();
        }
    }
}

impl Edit<'_> {
    pub(super) fn begin_tracking_data(&mut self) {
        let volumes: Vec<Arc<Volume>> = self.state.volumes.values().cloned().collect();
        for volume in volumes.iter().filter(|volume| volume.epoch.is_none()) {
            let mut next = Volume { epoch: Some(FIRST_EPOCH), ..Volume::clone(volume) };
            if let Some(holders) = nodes_with_data(self.state, volume) {
                // The other nodes move from `nodes` to `per_node`. Each may have separate data under the volume's name,
                // as a global service creates it. That data stays recorded, but no replica waits for those nodes.
                next.per_node = next.nodes.keys().filter(|node| !holders.contains(*node)).cloned().collect_set();
                next.nodes.retain(|node, _| holders.contains(node));
            }
            self.put_volume(next);
        }
        // A revision that cannot be read is reported by `rctl history`, and leaves its volumes as they were.
        let stacks: Vec<_> =
            self.state.history.values().filter_map(|history| history.revisions.last()?.stack().ok()).collect();
        stacks.iter().for_each(|stack| self.note_kept_volumes(stack));
        // From now on, assignments include `depends_on`, which orders the stopping of services when a host shuts down.
        // Raising each node's generation makes the leader send its assignments again, so that its agent gets the field.
        let nodes: Vec<NodeId> = self.state.nodes.keys().cloned().collect();
        nodes.iter().for_each(|node| self.raise_generation(node));
    }
}

/// The nodes that really hold the volume's data; earlier releases counted every node of a global service. `None` if the
/// tasks do not show which, or if the volume has fewer than two nodes. The volume then keeps all of its nodes.
///
/// An empty set means that only global services mount the volume. No node then holds the data for a replica, and all of
/// the volume's nodes move to [`Volume::per_node`].
fn nodes_with_data(state: &ClusterState, volume: &Volume) -> Option<BTreeSet<NodeId>> {
    if volume.nodes.len() < 2 {
        return None;
    }
    let users: Vec<_> = state.services_mounting(&volume.name).filter_map(|id| state.services.get(id)).collect();
    let mut holders = BTreeSet::new();
    for service in &users {
        for slot in state.slots_of(&service.id).filter(|slot| matches!(slot, Slot::Replica(_))) {
            let last_started = state.tasks_in(&service.id, slot).rfind(|task| task.status.started.is_some());
            let node = last_started.and_then(|task| task.node.clone());
            holders.extend(node.filter(|node| volume.nodes.contains_key(node)));
        }
    }
    let only_global = !users.is_empty() && users.iter().all(|service| service.spec.mode == Mode::Global);
    (only_global || !holders.is_empty()).then_some(holders)
}
