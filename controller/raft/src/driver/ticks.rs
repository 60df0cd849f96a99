//! The driver's handling of ticks.

use ::raft::{INVALID_ID, StateRole, eraftpb::ConfState};
use roster_model::machine::Machine;

use super::Driver;
use crate::{disk::Disk, jitter::ELECTION_TICKS};

/// Ticks between two pre-vote attempts.
const PRE_VOTE_RETRY_TICKS: usize = 2;

impl<M: Machine, D: Disk> Driver<M, D> {
    /// Makes a learner forget a silent leader. Voters notice that through elections, in which a learner takes no part;
    /// after two election timeouts they have.
    fn forget_silent_leader(&mut self) {
        let raft = &mut self.node.raft;
        let is_learner = raft.state == StateRole::Follower && !raft.promotable();
        if is_learner && raft.leader_id != INVALID_ID && raft.election_elapsed >= 2 * ELECTION_TICKS {
            raft.become_follower(raft.term, INVALID_ID);
        }
    }

    /// Advances raft's clock by one tick; call [`Self::settle`] afterwards.
    pub(crate) fn tick(&mut self) {
        self.now += 1;
        self.node.tick();
        self.forget_silent_leader();
        self.ask_again_for_votes();
        let commit = self.node.raft.raft_log.committed;
        if self.reported < commit {
            self.reported = commit;
            self.node.ping();
        }
        self.reads.expire(self.now);
        self.drop_offer_when_idle();
        self.status_due = true;
        self.after_input();
    }

    /// Retries a pre-vote. A voter whose clock is slightly behind still trusts the dead leader and ignores the request.
    /// A pre-vote commits no peer to anything, so it is retried soon instead of after a whole election timeout.
    fn ask_again_for_votes(&mut self) {
        let raft = &mut self.node.raft;
        if raft.state == StateRole::PreCandidate && raft.election_elapsed >= PRE_VOTE_RETRY_TICKS {
            raft.election_elapsed = 0;
            // An error here recurs with the next message and is reported then; raft's own tick ignores it too.
            let _ = self.node.campaign();
        }
    }

    /// Whether the driver needs ticks: there are other members, or this peer is alone and has yet to campaign, or a
    /// read is pending.
    pub(crate) fn needs_ticks(&self) -> bool {
        let ConfState { voters, learners, voters_outgoing, .. } = &self.conf;
        let is_other = |peer: &u64| *peer != self.id();
        let knows_others = voters.iter().chain(learners).chain(voters_outgoing).any(is_other);
        // A joining peer knows only its leader, and votes for another candidate only after that leader has timed out.
        let may_stand = !self.is_leader() && (!voters.is_empty() || self.leader().is_some());
        knows_others || may_stand || self.reads.are_awaited()
    }
}
