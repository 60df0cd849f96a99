//! Detects, when an agent connects, that the controllers have lost changes or that the agent has lost its ledger.
//!
//! A node's *generation* is the version of the cluster state at which its assignment set last changed. The agent stores
//! the set in its ledger, and reports the generation in its Hello. *Lost changes* are those that an agent has seen, but
//! the controllers no longer have. There are two signs of them:
//!
//! - The agent's generation is higher than the node's in the state, as after a controller's VM snapshot was reverted.
//! - The agent's generation is among the versions that a restore or a recovery of the cluster has skipped.
//!
//! For example, node A has received generation 90, and the controller is reverted to a state in which A has 70. Before
//! A connects, new changes raise its generation to 95. A's 90 would now look merely outdated, so it is compared with
//! the 70 that the leader recorded at the start of its term.
//!
//! The finding is committed as `Command::NoteFindings`. For lost changes, that warns the users, aborts restores and
//! cancels the deletion of volume copies, any of which may now be the only copy of its data.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use roster_controller_core::state::command::{Command, DataInventory};
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, Version},
};

use super::Dispatcher;
use crate::cluster::{ChangeError, Cluster};

/// This leader's Raft term, and the generation that each node had at the start of that term. A node's entry is removed
/// when it first connects, because from then on it receives newer generations from this leader.
#[derive(Debug, Default)]
pub(crate) struct InitialGenerations(Mutex<(u64, BTreeMap<NodeId, Version>)>);

impl InitialGenerations {
    /// Records the generations at the start of each term in which this controller leads, until the store stops.
    pub(crate) async fn record(self: Arc<Self>, cluster: Cluster) {
        let mut leadership = cluster.leadership();
        leadership.mark_changed();
        while leadership.changed().await.is_ok() {
            drop(self.current(&cluster));
        }
    }

    /// Locks the term and its generations, and first records them if the term is new. `None` unless this controller
    /// leads.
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
    /// Commits a finding if `seen`, the generation in the agent's Hello, shows lost changes or a lost ledger.
    ///
    /// Call this after the node's registration, which confirms that this controller's state is current. Call it before
    /// the session opens, because through the session the node could be told to delete data.
    pub(super) async fn detect_lost_changes(&self, id: &NodeId, seen: Version) -> Result<(), ChangeError> {
        let recorded = || self.initial_generations.current(&self.cluster);
        let initial = recorded().and_then(|recorded| recorded.1.get(id).copied());
        self.commit_findings(id, seen, initial).await?;
        // After a failed commit, the agent connects again, and must be compared with the same generation.
        if let Some(mut recorded) = recorded() {
            recorded.1.remove(id);
        }
        Ok(())
    }

    /// `initial` is the node's generation at the start of the term, unless it has connected since.
    async fn commit_findings(&self, id: &NodeId, seen: Version, initial: Option<Version>) -> Result<(), ChangeError> {
        let state = self.cluster.read();
        // `since` equals `joined` until the node first becomes Ready. Until then, its agent may still have the
        // assignment set of another cluster, whose generation means nothing here.
        let Some(node) = state.nodes.get(id).filter(|node| node.since != node.joined) else { return Ok(()) };
        // Generation 0 means that the agent has no ledger, so its disk may have been replaced. The replicas of global
        // services would then start with empty volumes instead of waiting for their data, so the users get a warning.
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
