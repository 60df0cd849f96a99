//! Cluster membership: the changes that can be requested, and their validation.
//!
//! Pure: the driver proposes the changes that pass, and reports when they take effect.

use std::collections::{BTreeMap, BTreeSet};

use ::raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState};
use roster_model::{collect::CollectBTree, id::PeerId};

use super::{error::MembersError, status::PeerProgress};

/// How many entries a learner may lag behind when it is promoted. A voter further behind would delay every command
/// until it caught up. The limit is not zero, because on a busy log a learner always lacks the entries in flight.
const PROMOTION_LAG: u64 = 8192;

/// A membership change for one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a peer that receives the log and has no vote.
    AddLearner(PeerId),
    /// A learner becomes a voter.
    Promote(PeerId),
    /// A voter becomes a learner.
    Demote(PeerId),
    /// Removes a peer, which may be dead. A leader that removes itself transfers the leadership.
    Remove(PeerId),
}

impl MemberChange {
    fn peer(self) -> PeerId {
        match self {
            Self::AddLearner(peer) | Self::Promote(peer) | Self::Demote(peer) | Self::Remove(peer) => peer,
        }
    }

    fn kind(self) -> ConfChangeType {
        match self {
            Self::AddLearner(_) | Self::Demote(_) => ConfChangeType::AddLearnerNode,
            Self::Promote(_) => ConfChangeType::AddNode,
            Self::Remove(_) => ConfChangeType::RemoveNode,
        }
    }
}

/// The members as their leader sees them.
pub(super) struct Members<'a> {
    pub(super) leader: PeerId,
    /// Never a joint configuration.
    pub(super) conf: &'a ConfState,
    pub(super) progress: &'a BTreeMap<PeerId, PeerProgress>,
    pub(super) commit: u64,
}

impl Members<'_> {
    /// Validates the changes and converts them for raft. Several changes at once go through a joint configuration.
    pub(super) fn check(&self, changes: &[MemberChange]) -> Result<ConfChangeV2, MembersError> {
        let mut voters = self.conf.voters.iter().copied().map(PeerId).collect_set();
        let before = voters.clone();
        let mut named = BTreeSet::new();
        let mut singles = Vec::new();
        for change in changes {
            let peer = change.peer();
            if !named.insert(peer) {
                return Err(MembersError::Twice { peer });
            }
            self.check_one(*change)?;
            if matches!(change, MemberChange::Promote(_)) {
                voters.insert(peer);
            } else {
                voters.remove(&peer);
            }
            let mut single = ConfChangeSingle { node_id: peer.0, ..ConfChangeSingle::default() };
            single.set_change_type(change.kind());
            singles.push(single);
        }
        // The old voters need a quorum to commit the change, and the new ones to commit anything afterwards.
        for voters in [&before, &voters] {
            self.check_quorum(voters)?;
        }
        Ok(ConfChangeV2 { changes: singles.into(), ..ConfChangeV2::default() })
    }

    fn check_one(&self, change: MemberChange) -> Result<(), MembersError> {
        let peer = change.peer();
        let is_voter = self.conf.voters.contains(&peer.0);
        let role = match () {
            () if is_voter => Some("voter"),
            () if self.conf.learners.contains(&peer.0) => Some("learner"),
            () => None,
        };
        match (change, role) {
            (MemberChange::AddLearner(_), Some(role)) => Err(MembersError::AlreadySo { peer, role }),
            (MemberChange::Promote(_), Some(role)) if is_voter => Err(MembersError::AlreadySo { peer, role }),
            (MemberChange::Demote(_), Some(role)) if !is_voter => Err(MembersError::AlreadySo { peer, role }),
            (MemberChange::AddLearner(_), None) if peer.0 == 0 => Err(MembersError::Unknown { peer }),
            (MemberChange::AddLearner(_), None) => Ok(()),
            (_, None) => Err(MembersError::Unknown { peer }),
            (MemberChange::Promote(_), Some(_)) => {
                let progress = self.progress.get(&peer);
                let behind = self.commit.saturating_sub(progress.map_or(0, |progress| progress.matched));
                // A learner with no entries yet has not caught up, however short the log is.
                let ready = progress.is_some_and(|pr| pr.active && !pr.snapshotting && pr.matched > 0);
                if ready && behind <= PROMOTION_LAG { Ok(()) } else { Err(MembersError::NotCaughtUp { peer, behind }) }
            }
            (MemberChange::Demote(_) | MemberChange::Remove(_), Some(_)) => Ok(()),
        }
    }

    fn check_quorum(&self, voters: &BTreeSet<PeerId>) -> Result<(), MembersError> {
        let is_alive =
            |peer: &&PeerId| **peer == self.leader || self.progress.get(*peer).is_some_and(|progress| progress.active);
        let (alive, voters) = (voters.iter().filter(is_alive).count(), voters.len());
        if 2 * alive > voters { Ok(()) } else { Err(MembersError::LosesQuorum { voters, alive }) }
    }
}
