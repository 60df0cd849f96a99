//! The driver's handling of membership changes and leadership transfers.
//!
//! Guarantees: one change at a time. A change is acknowledged once it is in effect (for several at once, when the joint
//! configuration has been left) and a quorum of voters has persisted its commit. Removed peers may then be destroyed,
//! because their votes are no longer needed. A leader that removes its own vote cannot wait for that: it transfers the
//! leadership to the most up-to-date voter, steps down at once, and responds that it lost the leadership. A caller that
//! needs confirmation transfers the leadership first and sends the change to the new leader.

use std::collections::BTreeMap;

use ::raft::{
    INVALID_ID,
    eraftpb::{ConfChangeV2, Entry, EntryType},
};
use roster_model::{collect::CollectBTree, id::PeerId, machine::Machine};
use tokio::sync::oneshot;

use super::{Driver, send};
use crate::{
    codec,
    disk::Disk,
    error::{End, Fault, MembersError},
    jitter::ELECTION_TICKS,
    members::{MemberChange, Members},
    status::{PeerProgress, RaftStatus, peers},
};

pub(crate) type MembersAnswer = oneshot::Sender<Result<(), MembersError>>;

/// Raft aborts a transfer after one election timeout; a message from the new leader may take longer to arrive.
const TRANSFER_TICKS: u64 = 3 * ELECTION_TICKS as u64;

/// After this time a new leader has received a message from every reachable peer.
const NEW_LEADER_TICKS: u64 = 2 * ELECTION_TICKS as u64;

#[derive(Default)]
pub(crate) struct Reconfiguration {
    change: Option<Change>,
    /// The index of the entry that set the current members, until a quorum is known to have committed it.
    settling: Option<u64>,
    transfer: Option<Transfer>,
}

struct Change {
    /// The id stored in the context of the change's entry.
    id: u64,
    /// The entry is applied; only leaving the joint configuration remains.
    is_entered: bool,
    answer: MembersAnswer,
}

struct Transfer {
    to: PeerId,
    until: u64,
    answer: MembersAnswer,
}

impl Reconfiguration {
    /// Fails the change in progress.
    pub(crate) fn fail(&mut self, error: &MembersError) {
        if let Some(change) = self.change.take() {
            send(change.answer, Err(error.clone()));
        }
    }

    pub(crate) fn end(&mut self, end: &End) {
        self.fail(&end.clone().into());
        if let Some(transfer) = self.transfer.take() {
            send(transfer.answer, Err(end.clone().into()));
        }
    }
}

impl<M: Machine, D: Disk> Driver<M, D> {
    /// Validates the change and proposes it.
    pub(crate) fn change_members(&mut self, changes: &[MemberChange], answer: MembersAnswer) -> Result<(), Fault> {
        let change = match self.check_change(changes) {
            Ok(change) => change,
            Err(refused) => {
                send(answer, Err(refused));
                return Ok(());
            }
        };
        let id = self.mint_id();
        match self.node.propose_conf_change(id.to_be_bytes().to_vec(), change) {
            Ok(()) => self.reconfiguration.change = Some(Change { id, is_entered: false, answer }),
            // A leadership transfer is in progress.
            Err(::raft::Error::ProposalDropped) => send(answer, Err(MembersError::UnderWay)),
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn check_change(&self, changes: &[MemberChange]) -> Result<ConfChangeV2, MembersError> {
        if !self.is_leader() {
            return Err(MembersError::NotLeader { leader: self.leader() });
        }
        let is_joint = !self.conf.voters_outgoing.is_empty();
        if is_joint || self.node.raft.has_pending_conf() || self.reconfiguration.change.is_some() {
            return Err(MembersError::UnderWay);
        }
        let progress = self.progress();
        let commit = self.node.raft.raft_log.committed;
        Members { leader: PeerId(self.id()), conf: &self.conf, progress: &progress, commit }.check(changes)
    }

    /// Applies an entry that changes the members.
    pub(crate) fn apply_members(&mut self, entry: &Entry) -> Result<(), Fault> {
        let unknown = || Fault::UnknownKind { index: entry.index };
        if entry.get_entry_type() != EntryType::EntryConfChangeV2 {
            return Err(unknown());
        }
        let change = codec::decode::<ConfChangeV2>(&entry.data).map_err(|_| unknown())?;
        self.conf = self.node.apply_conf_change(&change)?;
        self.differing.retain(|peer| crate::storage::contains(&self.conf, *peer));
        self.heard.retain(|peer, _| crate::storage::contains(&self.conf, *peer));
        self.status_due = true;
        if let Some(change) = &mut self.reconfiguration.change {
            change.is_entered |= entry.context[..] == change.id.to_be_bytes();
        }
        if self.conf.voters_outgoing.is_empty() {
            if self.is_leader() && !self.conf.voters.contains(&self.id()) {
                self.step_down();
            } else {
                self.reconfiguration.settling = Some(entry.index);
                // Send the new commit index to the followers at once.
                self.node.ping();
            }
        }
        Ok(())
    }

    /// Acknowledges the change once it is in effect and a quorum of voters has persisted its commit.
    pub(crate) fn watch_change(&mut self) {
        let Some(index) = self.reconfiguration.settling.filter(|_| self.is_leader()) else { return };
        // This peer has applied the entry, and the commit index that the others report is on their disks.
        let progress = self.node.raft.prs();
        let knows = |peer: &&u64| {
            **peer == self.id() || progress.get(**peer).is_some_and(|progress| progress.committed_index >= index)
        };
        if 2 * self.conf.voters.iter().filter(knows).count() > self.conf.voters.len() {
            self.reconfiguration.settling = None;
            if let Some(change) = self.reconfiguration.change.take_if(|change| change.is_entered) {
                send(change.answer, Ok(()));
            }
        }
    }

    /// Steps down in favour of the most up-to-date voter. raft would keep this peer as leader although it is no longer
    /// a voter.
    fn step_down(&mut self) {
        let raft = &mut self.node.raft;
        // The others must know that the change is committed before they may campaign.
        raft.bcast_append();
        let voters = self.conf.voters.iter();
        let matched = |peer: &&u64| raft.prs().get(**peer).map_or(0, |progress| progress.matched);
        if let Some(best) = voters.max_by_key(matched).copied() {
            raft.send_timeout_now(best);
        }
        let term = raft.term;
        raft.become_follower(term, INVALID_ID);
    }

    /// Transfers the leadership to another voter; responds once that voter is the leader.
    pub(crate) fn transfer_leadership(&mut self, to: PeerId, answer: MembersAnswer) {
        if self.leader() == Some(to) {
            return send(answer, Ok(()));
        }
        if let Err(refused) = self.check_transfer(to) {
            return send(answer, Err(refused));
        }
        let until = self.now + TRANSFER_TICKS;
        self.reconfiguration.transfer = Some(Transfer { to, until, answer });
        self.node.transfer_leader(to.0);
    }

    fn check_transfer(&self, to: PeerId) -> Result<(), MembersError> {
        if !self.is_leader() {
            return Err(MembersError::NotLeader { leader: self.leader() });
        }
        if self.reconfiguration.transfer.is_some() {
            return Err(MembersError::UnderWay);
        }
        if !self.conf.voters.contains(&to.0) {
            return Err(MembersError::Unknown { peer: to });
        }
        if self.is_active(to.0) { Ok(()) } else { Err(MembersError::Unreachable { peer: to }) }
    }

    /// Responds to a transfer that has succeeded or failed.
    pub(crate) fn watch_transfer(&mut self) {
        let Some(Transfer { to, until, .. }) = &self.reconfiguration.transfer else { return };
        let (to, leader) = (*to, self.leader());
        let is_given_up = self.is_leader() && self.node.raft.lead_transferee != Some(to.0);
        let outcome = if leader == Some(to) {
            Ok(())
        } else if is_given_up || self.now >= *until {
            Err(MembersError::NotTaken { peer: to })
        } else {
            return;
        };
        if let Some(transfer) = self.reconfiguration.transfer.take() {
            send(transfer.answer, outcome);
        }
    }

    fn is_active(&self, peer: u64) -> bool {
        self.heard.get(&peer).is_some_and(|heard| self.now - heard < ELECTION_TICKS as u64)
    }

    /// The replication progress of the other members; empty unless this peer is the leader.
    fn progress(&self) -> BTreeMap<PeerId, PeerProgress> {
        if !self.is_leader() {
            return BTreeMap::new();
        }
        let others = self.node.raft.prs().iter().filter(|(peer, _)| **peer != self.id());
        others.map(|(peer, progress)| (PeerId(*peer), PeerProgress::new(progress, self.is_active(*peer)))).collect_map()
    }

    pub(crate) fn current_status(&self) -> RaftStatus {
        let raft = &self.node.raft;
        RaftStatus {
            id: PeerId(raft.id),
            term: raft.term,
            leader: self.leader(),
            commit: raft.raft_log.committed,
            applied: self.applied,
            voters: peers(&self.conf.voters),
            outgoing: peers(&self.conf.voters_outgoing),
            learners: peers(&[&self.conf.learners[..], &self.conf.learners_next[..]].concat()),
            new_to_lead: self.is_leader() && self.now - self.leading_since < NEW_LEADER_TICKS,
            progress: self.progress(),
            diverged: self.diverged_peers(),
        }
    }

    /// Publishes the status: at once after a change of roles or members, otherwise on each tick.
    pub(crate) fn publish_status(&mut self) {
        if !std::mem::take(&mut self.status_due) && self.needs_ticks() {
            return;
        }
        let now = self.current_status();
        self.status.send_if_modified(|before| {
            let changed = *before != now;
            *before = now;
            changed
        });
    }
}
