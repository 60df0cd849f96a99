//! A peer's view of its Raft cluster, for monitoring and membership management.

use std::collections::BTreeMap;

use ::raft::ProgressState;
use roster_model::id::PeerId;

/// Current as of the last change of roles or members; indexes and progress are at most one tick old.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    /// This peer.
    pub id: PeerId,
    pub term: u64,
    pub leader: Option<PeerId>,
    pub commit: u64,
    pub applied: u64,
    /// Sorted, like the other lists. Empty while this peer waits to be contacted by a leader.
    pub voters: Vec<PeerId>,
    /// The old voters of a joint configuration, whose quorum is needed too. Empty if no change is in progress.
    pub outgoing: Vec<PeerId>,
    pub learners: Vec<PeerId>,
    /// This peer has been the leader for less than about a second, so a peer's silence means nothing yet.
    pub new_to_lead: bool,
    /// The replication progress of the other peers; empty unless this peer is the leader.
    pub progress: BTreeMap<PeerId, PeerProgress>,
    /// The members whose history differs from this peer's; or only this peer, if its own differs from a leader's.
    pub diverged: Vec<PeerId>,
}

impl RaftStatus {
    /// The best voter to transfer the leadership to: active and most up to date. Meaningful only on the leader.
    pub fn successor(&self) -> Option<PeerId> {
        let others = self.voters.iter().filter(|voter| **voter != self.id);
        others.max_by_key(|peer| self.progress.get(peer).map(|peer| (peer.active, peer.matched))).copied()
    }

    /// The initial status, before anything is known.
    pub(super) fn unknown(id: PeerId) -> Self {
        let (voters, outgoing, learners) = (Vec::new(), Vec::new(), Vec::new());
        let progress = BTreeMap::new();
        let (leader, new_to_lead) = (None, false);
        Self {
            id,
            term: 0,
            leader,
            commit: 0,
            applied: 0,
            voters,
            outgoing,
            learners,
            new_to_lead,
            progress,
            diverged: Vec::new(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerProgress {
    /// The last entry that the peer is known to have on disk.
    pub matched: u64,
    /// A message from the peer arrived within the shortest election timeout.
    pub active: bool,
    /// The peer is being sent a snapshot.
    pub snapshotting: bool,
}

impl PeerProgress {
    pub(super) fn new(progress: &::raft::Progress, active: bool) -> Self {
        let snapshotting = progress.state == ProgressState::Snapshot;
        Self { matched: progress.matched, active, snapshotting }
    }
}

/// Converts the ids, sorted.
pub(super) fn peers(ids: &[u64]) -> Vec<PeerId> {
    let mut peers: Vec<_> = ids.iter().copied().map(PeerId).collect();
    peers.sort();
    peers
}

/// The current leader, as far as this peer knows. A leader names itself only once it is ready to serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    pub leader: Option<PeerId>,
    pub term: u64,
    /// This peer is the leader, and has applied everything that was acknowledged before its term.
    pub is_self: bool,
}
