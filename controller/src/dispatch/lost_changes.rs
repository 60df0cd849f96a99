//! Detects an agent whose assignment set comes from changes that the controllers no longer have, or that has lost its set.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use roster_controller_core::state::command::{Command, DataInventory};
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, Version},
};

use super::Dispatcher;
use crate::cluster::{ChangeError, Cluster};

/// This leader's term, and the generations at its start of the nodes that have not connected since. By the time that a
/// node boots, its current generation may have overtaken a lost one.
#[derive(Debug, Default)]
pub(crate) struct InitialGenerations(Mutex<(u64, BTreeMap<NodeId, Version>)>);

impl InitialGenerations {
    /// Records them at the start of each term, until the store stops.
    pub(crate) async fn record(self: Arc<Self>, cluster: Cluster) {
        let mut leadership = cluster.leadership();
        leadership.mark_changed();
        while leadership.changed().await.is_ok() {
            drop(self.current(&cluster));
        }
    }

    /// `None` unless this controller leads.
    fn current(&self, cluster: &Cluster) -> Option<MutexGuard<'_, (u64, BTreeMap<NodeId, Version>)>> {
        let mut recorded = self.0.lock();
        let term = Some(*cluster.leadership().borrow()).filter(|it| it.is_self)?.term;
        if recorded.0 != term {
            *recorded =
                (term, cluster.read().nodes.values().map(|node| (node.id.clone(), node.generation)).collect_map());
        }
        Some(recorded)
    }
}

impl Dispatcher {
    /// `seen` is the generation in the agent's Hello. Call this after the registration, which confirms that the local
    /// state is current, and before the session opens, through which the node could be told to delete data.
    pub(super) async fn detect_lost_changes(&self, id: &NodeId, seen: Version) -> Result<(), ChangeError> {
        let state = self.cluster.read();
        let initial = self.initial_generations.current(&self.cluster).and_then(|mut recorded| recorded.1.remove(id));
        // A node that was never Ready may still have the set of another cluster.
        let Some(node) = state.nodes.get(id).filter(|node| node.since != node.joined) else { return Ok(()) };
        let has_global_volumes = || state.volumes.values().any(|volume| volume.per_node.contains(id));
        if seen == Version(0) && has_global_volumes() {
            let found = DataInventory { without_ledger: [id.clone()].into(), ..DataInventory::default() };
            return self.commit(id, Command::NoteFindings { found }).await;
        }
        let is_lost = seen > initial.unwrap_or(node.generation) || state.lost_changes.is_skipped(seen);
        if !is_lost {
            return Ok(());
        }
        let found = DataInventory {
            lost_generations: [(id.clone(), seen)].into_iter().collect_map(),
            ..DataInventory::default()
        };
        self.commit(id, Command::NoteFindings { found }).await
    }
}
