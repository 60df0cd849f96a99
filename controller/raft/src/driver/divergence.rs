//! The driver's handling of peers with a different history. Every message carries samples of its sender's history.
//!
//! Guarantees: raft never sees a message whose samples contradict this peer's log, so its sender gets no vote, and
//! neither its entries nor its snapshot are stored. A peer that differs from the leader has *diverged*: it records that
//! on disk, and takes no part in Raft until it is recovered or emptied.

use ::raft::{
    INVALID_ID, ProgressState,
    eraftpb::{Message, MessageType},
};
use roster_model::{id::PeerId, machine::Machine};

use super::Driver;
use crate::{
    codec::Extension,
    disk::Disk,
    error::Fault,
    history::{History, Sample, attach},
    jitter::ELECTION_TICKS,
    storage::contains,
};

/// A leader without a quorum steps down within two election timeouts.
const CONFIRMATION_TICKS: u64 = 3 * ELECTION_TICKS as u64;

/// A leader whose history differs, with the ticks of its first and its last message that showed this.
pub(super) struct DifferingLeader {
    id: u64,
    first: u64,
    last: u64,
}

impl<M: Machine, D: Disk> Driver<M, D> {
    pub(crate) fn has_diverged(&self) -> bool {
        self.node.store().has_diverged()
    }

    /// See [`crate::RaftStatus::diverged`].
    pub(crate) fn diverged_peers(&self) -> Vec<PeerId> {
        if self.has_diverged() { vec![PeerId(self.id())] } else { self.differing.iter().copied().map(PeerId).collect() }
    }

    pub(super) fn attach_history(&self, message: &mut Message) {
        let (log, kind) = (self.node.store(), message.get_msg_type());
        // Between a leader and a follower that accepts its entries, the older samples have been compared already.
        let is_replicating = match self.node.raft.prs().get(message.to) {
            Some(progress) if self.is_leader() => progress.state == ProgressState::Replicate,
            _ => self.node.raft.leader_id == message.to,
        };
        let samples = if is_replicating { log.history.recent() } else { &log.history.0 };
        // Raft compares only the term of the entry that an append follows.
        let follows_applied = kind == MessageType::MsgAppend && message.index <= self.applied;
        let previous = log.link(message.index).filter(|_| follows_applied).map(|link| Sample::new(&link.entry));
        attach(message, samples.iter().chain(&previous));
        if kind == MessageType::MsgSnapshot {
            let metadata = message.mut_snapshot().mut_metadata();
            attach(metadata, log.history.up_to(metadata.index));
        }
    }

    /// Compares the sender's history with this peer's. Returns whether raft may see the message.
    pub(super) async fn check_history(&mut self, message: &Message) -> Result<bool, Fault> {
        let (kind, from) = (message.get_msg_type(), message.from);
        let is_from_diverged = Extension::SenderDiverged.get(message).is_some();
        if self.has_diverged() {
            if !is_from_diverged {
                self.notify(from, Extension::SenderDiverged);
            }
            return Ok(false);
        }
        let is_rejected = Extension::ReceiverDiverged.get(message).is_some();
        if !is_from_diverged && !is_rejected && !History::read(message).0.iter().any(|it| self.contradicts(it)) {
            self.differing.remove(&from);
            // A longer history is detected only once this leader has committed an entry. Until then, raft must not
            // count an acknowledgement of entries that it never sent.
            let is_ack = kind == MessageType::MsgAppendResponse && !message.reject;
            return Ok(!is_ack || message.index <= self.node.raft.raft_log.last_index());
        }
        if contains(&self.conf, from) && self.differing.insert(from) {
            tracing::warn!(peer = %PeerId(from), "a controller has a different history: see `rctl cluster status`");
        }
        self.status_due = true;
        let is_from_leader = is_rejected
            || matches!(kind, MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot);
        if is_from_leader && self.leader().is_none_or(|leader| leader.0 == from) && self.confirm_leader(from) {
            tracing::error!("this controller stops serving and voting, because the leader has a different history");
            self.node.mut_store().set_diverged().await?;
            let term = self.node.raft.term;
            self.node.raft.become_follower(term, INVALID_ID);
            self.after_input();
        } else if self.is_leader() && !is_from_leader && !is_from_diverged {
            self.notify(from, Extension::ReceiverDiverged);
        }
        Ok(false)
    }

    /// Whether `id` has led for long enough to have a quorum. A resumed VM may act as the leader for a moment, and must
    /// not stop the majority.
    fn confirm_leader(&mut self, id: u64) -> bool {
        let earlier = self.differing_leader.take().filter(|it| it.id == id && self.now - it.last < CONFIRMATION_TICKS);
        let first = earlier.map_or(self.now, |it| it.first);
        self.differing_leader = Some(DifferingLeader { id, first, last: self.now });
        self.now - first >= CONFIRMATION_TICKS
    }

    /// Whether no peer with this peer's history can have committed that entry.
    fn contradicts(&self, other: &Sample) -> bool {
        let (log, raft) = (self.node.store(), &self.node.raft);
        if log.history.recent().contains(other) {
            return false;
        }
        // An uncommitted entry may be replaced, but only by one of another term.
        let own = log.link(other.index).filter(|own| other.index <= self.applied || own.entry.term == other.term);
        // A leader has created every entry of its term.
        let is_unknown = self.is_leader() && other.term == raft.term && other.index > raft.raft_log.last_index();
        is_unknown || log.history.contradicts(other) || own.is_some_and(|own| Sample::new(&own.entry) != *other)
    }

    fn notify(&mut self, to: u64, notice: Extension) {
        let mut message = Message { from: self.id(), to, ..Message::default() };
        // Earlier releases drop messages of this type.
        message.set_msg_type(MessageType::MsgTransferLeader);
        notice.add(&mut message, Vec::new());
        self.transport.send(vec![message]);
    }
}
