//! Linearizable reads, batched into ReadIndex rounds.
//!
//! A round proves that its leader was still the leader after the round began, and returns the commit index at that
//! time. A peer that has applied up to that index may serve the read. Readers that arrive during a round share the next
//! one. Because any message may be lost, an overdue round is followed by another; a late response still counts.
//!
//! [`Reads`] is pure except for sending responses. The driver, whose part is in this file too, calls raft and supplies
//! the time in ticks.

use std::{collections::VecDeque, sync::Arc};

use ::raft::ReadState;
use roster_model::machine::Machine;
use tokio::sync::oneshot;

use super::{Driver, send};
use crate::{disk::Disk, error::ReadError};

pub(crate) type ReadAnswer<M> = oneshot::Sender<Result<Arc<M>, ReadError>>;

/// How long a reader waits for a leader and its response: longer than an election takes.
pub(crate) const READ_TICKS: u64 = 40;
/// A round is overdue after this many ticks.
const OVERDUE_TICKS: u64 = 2;

struct Reader<M> {
    answer: ReadAnswer<M>,
    until: u64,
}

struct Round<M> {
    id: u64,
    readers: Vec<Reader<M>>,
}

pub(crate) struct Reads<M> {
    /// Readers waiting for the next round.
    queued: Vec<Reader<M>>,
    /// Rounds in progress, oldest first.
    rounds: VecDeque<Round<M>>,
    asked_at: u64,
    /// Readers whose round is confirmed, with the index that must be applied first.
    confirmed: Vec<(u64, Vec<Reader<M>>)>,
}

impl<M> Default for Reads<M> {
    fn default() -> Self {
        Self { queued: Vec::new(), rounds: VecDeque::new(), asked_at: 0, confirmed: Vec::new() }
    }
}

impl<M> Reads<M> {
    pub(crate) fn queue(&mut self, answer: ReadAnswer<M>, now: u64) {
        self.queued.push(Reader { answer, until: now + READ_TICKS });
    }

    /// Whether any reader is waiting. Ticks are needed meanwhile, so that each eventually gets a response.
    pub(crate) fn are_awaited(&self) -> bool {
        !(self.queued.is_empty() && self.rounds.is_empty() && self.confirmed.is_empty())
    }

    /// Whether it is time to start a round.
    pub(crate) fn wants_round(&self, now: u64) -> bool {
        if self.rounds.is_empty() { !self.queued.is_empty() } else { now >= self.asked_at + OVERDUE_TICKS }
    }

    /// Makes the rounds in progress overdue, because they may have been lost with the old leader.
    pub(crate) fn leader_changed(&mut self) {
        self.asked_at = 0;
    }

    pub(crate) fn begin_round(&mut self, id: u64, now: u64) {
        let readers = std::mem::take(&mut self.queued);
        self.rounds.push_back(Round { id, readers });
        self.asked_at = now;
    }

    /// Confirms round `id`, and with it all rounds that began earlier.
    pub(crate) fn confirm(&mut self, id: u64, index: u64) {
        let Some(at) = self.rounds.iter().position(|round| round.id == id) else { return };
        let readers = self.rounds.drain(..=at).flat_map(|round| round.readers).collect();
        self.confirmed.push((index, readers));
    }

    /// Responds to all readers whose index has been applied.
    pub(crate) fn answer(&mut self, applied: u64, machine: impl Fn() -> Arc<M>) {
        for (_, readers) in self.confirmed.extract_if(.., |(index, _)| *index <= applied) {
            for Reader { answer, .. } in readers {
                // The receiver may have been dropped.
                drop(answer.send(Ok(machine())));
            }
        }
    }

    /// Fails the readers that have timed out.
    pub(crate) fn expire(&mut self, now: u64) {
        let rounds = self.rounds.iter_mut().map(|round| &mut round.readers);
        let confirmed = self.confirmed.iter_mut().map(|(_, readers)| readers);
        for readers in rounds.chain(confirmed).chain([&mut self.queued]) {
            for Reader { answer, .. } in readers.extract_if(.., |reader| reader.until <= now) {
                drop(answer.send(Err(ReadError::NoLeader)));
            }
        }
        while self.rounds.front().is_some_and(|round| round.readers.is_empty()) {
            self.rounds.pop_front();
        }
        self.confirmed.retain(|(_, readers)| !readers.is_empty());
    }

    pub(crate) fn fail(&mut self, error: &ReadError) {
        let Self { queued, rounds, confirmed, .. } = std::mem::take(self);
        let rounds = rounds.into_iter().flat_map(|round| round.readers);
        let confirmed = confirmed.into_iter().flat_map(|(_, readers)| readers);
        for Reader { answer, .. } in rounds.chain(confirmed).chain(queued) {
            drop(answer.send(Err(error.clone())));
        }
    }
}

impl<M: Machine, D: Disk> Driver<M, D> {
    /// Responds with a machine that includes everything that any peer acknowledged before now.
    pub(crate) fn read_index(&mut self, answer: ReadAnswer<M>) {
        if !self.needs_ticks() && !self.is_leader() {
            return send(answer, Err(ReadError::NoLeader));
        }
        self.reads.queue(answer, self.now);
    }

    /// Begins a round of ReadIndex when one is due and raft would not drop it.
    pub(crate) fn ask_reads(&mut self) {
        let answers = match self.leader() {
            None => false,
            Some(_) => !self.is_leader() || self.node.raft.commit_to_current_term(),
        };
        if answers && self.reads.wants_round(self.now) {
            let id = self.mint_id();
            self.reads.begin_round(id, self.now);
            self.node.read_index([self.id().to_be_bytes(), id.to_be_bytes()].concat());
        }
    }

    pub(crate) fn confirm_reads(&mut self, states: &[ReadState]) {
        for ReadState { index, request_ctx } in states {
            if let Some(id) = request_ctx.last_chunk() {
                self.reads.confirm(u64::from_be_bytes(*id), *index);
            }
        }
    }
}
