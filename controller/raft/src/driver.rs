//! The driver: owns raft's `RawNode`, the state machine and the pending requests. It waits only for the disk and has no
//! clock: [`super::serve`] gives it a task and ticks, and the simulation drives it directly. All its randomness comes
//! from a seed.
//!
//! Its futures are not cancellation-safe: after one is dropped halfway, the driver must not be called again.
//!
//! Guarantees: within one `Ready`, a leader's messages may be sent first (Raft thesis, 10.2.1: the followers flush in
//! parallel with the leader), and all other messages only after the disk write. Then entries are applied, the state is
//! published to readers, and responses are sent. A proposal is identified by the randomly seeded id in its entry's
//! context, so an entry from another peer or an earlier run never completes a local proposal.

mod divergence;
pub(crate) mod reads;
pub(crate) mod reconfigure;
pub(crate) mod snapshots;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use ::raft::{
    Config, RawNode, SnapshotStatus, StateRole,
    eraftpb::{ConfState, Entry, EntryType, HardState, Message, MessageType},
};
use roster_model::{
    id::{PeerId, Version},
    machine::Machine,
};
use tokio::sync::{oneshot, watch};

pub(super) use self::snapshots::SnapshotPolicy;
use self::{
    reads::Reads,
    reconfigure::Reconfiguration,
    snapshots::{Received, Snapshots},
};
use super::{
    disk::Disk,
    error::{End, Fault, MembersError, ProposeError},
    jitter::{election_timeout, mix},
    log::Log,
    logger,
    status::RaftStatus,
    transport::Transport,
};
use crate::{jitter::ELECTION_TICKS, status::Leadership};

pub(super) const HEARTBEAT_TICKS: usize = 2;

/// Ticks between two pre-vote attempts.
const PRE_VOTE_RETRY_TICKS: usize = 2;

/// Maximum size of an append message, which always carries at least one entry.
const MESSAGE_BYTES: u64 = 1 << 20;
/// Maximum number of append messages in flight to one peer.
const INFLIGHT_MESSAGES: usize = 64;
/// Limit on logged but uncommitted bytes. The limit on pending proposals is far lower, but callers may stop waiting.
const UNCOMMITTED_BYTES: u64 = 64 << 20;

pub(super) type Answer<M> = oneshot::Sender<Result<(Version, <M as Machine>::Output), ProposeError>>;

pub(super) struct Driver<M: Machine, D: Disk> {
    pub(super) node: RawNode<Log<D>>,
    pub(super) transport: Box<dyn Transport>,
    pub(super) machine: M,
    pub(super) applied: u64,
    /// The members as of `applied`.
    pub(super) conf: ConfState,
    /// Proposals to pass to raft before the next `Ready`.
    proposed: Vec<Entry>,
    /// The pending proposals of the current leadership, by id.
    waiting: BTreeMap<u64, Answer<M>>,
    /// The term of that leadership.
    leading_term: u64,
    /// The tick at which that leadership began.
    pub(super) leading_since: u64,
    pub(super) reads: Reads<M>,
    pub(super) reconfiguration: Reconfiguration,
    next_id: u64,
    seed: u64,
    /// The current time, in ticks.
    pub(super) now: u64,
    /// The tick of the last message from each member.
    pub(super) heard: HashMap<u64, u64>,
    /// The members whose last message showed a different history.
    differing: BTreeSet<u64>,
    differing_leader: Option<divergence::DifferingLeader>,
    /// The commit index sent to the followers at the last tick.
    pub(super) announced_commit: u64,
    pub(super) published: watch::Sender<Arc<M>>,
    leadership: watch::Sender<Leadership>,
    pub(super) status: watch::Sender<RaftStatus>,
    pub(super) status_due: bool,
    snapshots: Snapshots<M>,
}

impl<M: Machine, D: Disk> Driver<M, D> {
    /// `machine` is as of the log's snapshot; the entries after it are applied by [`Self::start`].
    pub(super) fn new(
        mut log: Log<D>,
        machine: M,
        transport: Box<dyn Transport>,
        seed: u64,
        policy: SnapshotPolicy,
    ) -> Result<Self, Fault> {
        log.tail_bytes = policy.bytes;
        let config = Config {
            id: log.head().peer,
            heartbeat_tick: HEARTBEAT_TICKS,
            election_tick: ELECTION_TICKS,
            applied: log.snapshot_index(),
            max_size_per_msg: MESSAGE_BYTES,
            max_inflight_msgs: INFLIGHT_MESSAGES,
            max_uncommitted_size: UNCOMMITTED_BYTES,
            pre_vote: true,
            check_quorum: true,
            // Followers learn the commit index with the next entries, or at the next tick.
            skip_bcast_commit: true,
            ..Config::default()
        };
        let applied = log.snapshot_index();
        let conf = log.conf_state().clone();
        let node = RawNode::new(&config, log, &logger::logger())?;
        let leadership = Leadership { leader: None, term: node.raft.term, is_self: false };
        let mut driver = Self {
            transport,
            published: watch::Sender::new(Arc::new(machine.clone())),
            machine,
            applied,
            proposed: Vec::new(),
            waiting: BTreeMap::new(),
            leading_term: 0,
            leading_since: 0,
            reads: Reads::default(),
            reconfiguration: Reconfiguration::default(),
            next_id: mix(seed),
            seed,
            now: 0,
            heard: HashMap::new(),
            differing: BTreeSet::new(),
            differing_leader: None,
            announced_commit: 0,
            leadership: watch::Sender::new(leadership),
            status: watch::Sender::new(RaftStatus::unknown(PeerId(node.raft.id))),
            status_due: true,
            node,
            conf,
            snapshots: Snapshots::new(policy),
        };
        driver.offer_current();
        driver.after_input();
        driver.publish_status();
        Ok(driver)
    }

    pub(super) fn published(&self) -> watch::Receiver<Arc<M>> {
        self.published.subscribe()
    }

    pub(super) fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    pub(super) fn status(&self) -> watch::Receiver<RaftStatus> {
        self.status.subscribe()
    }

    /// Applies the entries known to be committed. A sole voter then campaigns, wins at once, and applies the whole log,
    /// because everything that was ever acknowledged precedes the first entry of the new term.
    pub(super) async fn start(&mut self) -> Result<(), Fault> {
        self.settle().await?;
        if self.conf.voters == [self.id()] && self.conf.voters_outgoing.is_empty() {
            self.node.campaign()?;
            self.after_input();
            self.settle().await?;
        }
        Ok(())
    }

    /// Makes a learner forget a silent leader. Voters notice that through elections, in which a learner takes no part;
    /// after two election timeouts they have.
    fn forget_silent_leader(&mut self) {
        let raft = &mut self.node.raft;
        let is_learner = raft.state == StateRole::Follower && !raft.promotable();
        if is_learner && raft.leader_id != ::raft::INVALID_ID && raft.election_elapsed >= 2 * ELECTION_TICKS {
            raft.become_follower(raft.term, ::raft::INVALID_ID);
        }
    }

    /// Advances raft's clock by one tick; call [`Self::settle`] afterwards.
    pub(super) fn tick(&mut self) {
        self.now += 1;
        if !self.has_diverged() {
            self.node.tick();
        }
        self.forget_silent_leader();
        self.ask_again_for_votes();
        let commit = self.node.raft.raft_log.committed;
        if self.announced_commit < commit {
            self.announced_commit = commit;
            self.node.ping();
        }
        self.reads.expire(self.now);
        self.drop_offer_when_idle();
        self.status_due = true;
        self.after_input();
    }

    /// Keeps the next tick from starting a campaign or, on the leader, a check for a quorum. Safety depends on neither.
    pub(super) fn postpone_election(&mut self) {
        // A follower still reaches the shortest timeout, after which it votes for others. Its own timeout is longer.
        let limit = if self.is_leader() { 0 } else { ELECTION_TICKS - 1 };
        self.node.raft.election_elapsed = self.node.raft.election_elapsed.min(limit);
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
    pub(super) fn needs_ticks(&self) -> bool {
        let ConfState { voters, learners, voters_outgoing, .. } = &self.conf;
        let is_other = |peer: &u64| *peer != self.id();
        let knows_others = voters.iter().chain(learners).chain(voters_outgoing).any(is_other);
        // A joining peer knows only its leader, and votes for another candidate only after that leader has timed out.
        let may_stand = !self.is_leader() && (!voters.is_empty() || self.leader().is_some());
        knows_others || may_stand || self.reads.are_awaited()
    }

    /// Handles a message from another peer; call [`Self::settle`] afterwards. Invalid messages are dropped. A
    /// MsgSnapshot either contains its data or arrives through [`Self::receive_snapshot`].
    pub(super) async fn step(&mut self, mut message: Message) -> Result<(), Fault> {
        let (kind, from) = (message.get_msg_type(), message.from);
        if message.to != self.id() || from == self.id() || from == ::raft::INVALID_ID {
            return Ok(());
        }
        // `receive_snapshot` checks snapshots.
        if kind != MessageType::MsgSnapshot && !self.check_history(&message).await? {
            return Ok(());
        }
        match kind {
            // Peers never forward these.
            MessageType::MsgPropose | MessageType::MsgTransferLeader => return Ok(()),
            MessageType::MsgSnapshot => {
                return match Received::decode(message.mut_snapshot().take_data()) {
                    Ok(received) => self.receive_snapshot(message, received).await,
                    Err(error) => {
                        tracing::warn!(
                            from,
                            error = roster_util::error::chain(&error),
                            "cannot decode a received snapshot"
                        );
                        Ok(())
                    }
                };
            }
            // Raft drops messages from an earlier term, but a rejection also carries the commit index, which is valid
            // in any term. That index may be all this peer needs to win without the sender's vote.
            MessageType::MsgRequestPreVoteResponse | MessageType::MsgRequestVoteResponse
                if message.reject && message.term < self.node.raft.term =>
            {
                message.term = self.node.raft.term;
            }
            // Apply pending entries first, or raft could refuse to campaign because they are unapplied.
            MessageType::MsgTimeoutNow => self.settle().await?,
            MessageType::MsgHeartbeat => {
                let last = self.node.raft.raft_log.last_index();
                if message.term >= self.node.raft.term && message.commit > last {
                    return Err(Fault::Forgotten { known: message.commit, last });
                }
            }
            _ => {}
        }
        self.give(message)
    }

    pub(super) fn give(&mut self, message: Message) -> Result<(), Fault> {
        let from = message.from;
        if super::storage::contains(&self.conf, from) {
            self.heard.insert(from, self.now);
        }
        match self.node.step(message) {
            Ok(()) => {}
            Err(::raft::Error::Store(error)) => return Err(::raft::Error::Store(error).into()),
            // The sender is not a member, or the message is late.
            Err(error) => tracing::debug!(from, %error, "dropped a message from a peer"),
        }
        self.after_input();
        Ok(())
    }

    /// Tells raft that the peer may have missed some messages.
    pub(super) fn report_unreachable(&mut self, peer: u64) {
        self.node.report_unreachable(peer);
        self.after_input();
    }

    /// Reports the result of a snapshot passed to [`Transport::send_snapshot`].
    pub(super) fn report_snapshot(&mut self, peer: u64, ok: bool) {
        let status = if ok { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.node.report_snapshot(peer, status);
        self.after_input();
    }

    /// Adds the command to the log's next batch.
    pub(super) fn propose(&mut self, command: Vec<u8>, answer: Answer<M>) {
        if !self.is_leader() {
            return send(answer, Err(ProposeError::NotLeader { leader: self.leader() }));
        }
        let id = self.mint_id();
        let context = id.to_be_bytes().to_vec().into();
        self.proposed.push(Entry { data: command.into(), context, ..Entry::default() });
        self.waiting.insert(id, answer);
    }

    /// Processes every pending `Ready`. Parts of a snapshot that is being stored are written with those batches, or in
    /// a batch of their own if nothing is ready.
    pub(super) async fn settle(&mut self) -> Result<(), Fault> {
        self.log_proposed()?;
        self.ask_reads();
        if !self.node.has_ready() && self.has_work() {
            self.node.mut_store().write(Vec::new(), None).await?;
        }
        while self.node.has_ready() {
            self.take_ready().await?;
            self.after_input();
            self.ask_reads();
        }
        self.publish_status();
        Ok(())
    }

    /// Whether [`Self::settle`] has work to do even without new input.
    pub(super) fn has_work(&self) -> bool {
        self.node.store().is_writing_snapshot()
    }

    /// Passes all queued proposals to raft in one message, so that each follower is sent one append.
    fn log_proposed(&mut self) -> Result<(), Fault> {
        if self.proposed.is_empty() {
            return Ok(());
        }
        let entries = std::mem::take(&mut self.proposed);
        let ids: Vec<_> = entries.iter().filter_map(id_of).collect();
        let mut message = Message { from: self.id(), entries: entries.into(), ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        match self.node.raft.step(message) {
            Ok(()) => Ok(()),
            // A leadership transfer is in progress, or too much is uncommitted.
            Err(::raft::Error::ProposalDropped) => {
                let leader = self.node.raft.lead_transferee.map(PeerId);
                for answer in ids.iter().filter_map(|id| self.waiting.remove(id)) {
                    send(answer, Err(ProposeError::NotLeader { leader }));
                }
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Processes one `Ready`, in the order that raft requires.
    async fn take_ready(&mut self) -> Result<(), Fault> {
        let mut ready = self.node.ready();
        let hard_state = ready.hs().cloned();
        let head = self.node.store().head();
        // A peer that became leader by its own vote alone must not send messages before that vote is on disk.
        let votes = hard_state.as_ref().is_some_and(|hs| (hs.term, hs.vote) != (head.term, head.vote));
        let (early, late) =
            if votes { (Vec::new(), ready.take_messages()) } else { (ready.take_messages(), Vec::new()) };
        self.send(early);
        if !ready.snapshot().is_empty() {
            self.install(ready.snapshot().get_metadata().clone(), hard_state.as_ref()).await?;
        }
        let mut committed = ready.take_committed_entries();
        let must_sync = (ready.must_sync() && ready.snapshot().is_empty()) || changes_members(&committed);
        self.persist(ready.take_entries(), hard_state, must_sync).await?;
        self.send(late);
        self.send(ready.take_persisted_messages());
        self.confirm_reads(&ready.take_read_states());
        let is_role_new = ready.ss().is_some();
        let mut light = self.node.advance_append(ready);
        if let Some(commit) = light.commit_index() {
            self.node.mut_store().set_commit(commit);
        }
        if changes_members(light.committed_entries()) {
            self.node.mut_store().write(Vec::new(), None).await?;
        }
        self.send(light.take_messages());
        committed.append(&mut light.take_committed_entries());
        self.apply(committed)?;
        let last = self.node.raft.raft_log.last_index();
        self.node.advance_apply_to(self.applied);
        // Broadcast the entry that leaves a joint configuration now; raft would wait for the next heartbeat.
        if self.is_leader() && self.node.raft.raft_log.last_index() > last {
            self.node.raft.bcast_append();
        }
        if is_role_new {
            self.reads.leader_changed();
            self.status_due = true;
        }
        self.publish_leadership();
        let published = &self.published;
        self.reads.answer(self.applied, || published.borrow().clone());
        Ok(())
    }

    async fn persist(
        &mut self,
        entries: Vec<Entry>,
        hard_state: Option<HardState>,
        must_sync: bool,
    ) -> Result<(), Fault> {
        let log = self.node.mut_store();
        match hard_state {
            hard_state if must_sync || !entries.is_empty() => log.write(entries, hard_state.as_ref()).await?,
            // Only the commit index changed. That needs no flush: raft recovers it as long as the members are the same.
            Some(hard_state) => log.set_commit(hard_state.commit),
            None => {}
        }
        Ok(())
    }

    /// Applies a batch, publishes the state once, and responds to the proposers of its commands.
    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), Fault> {
        if entries.is_empty() {
            return Ok(());
        }
        // While entries are applied, the machine does not match raft's applied index, so it cannot be a snapshot.
        self.node.mut_store().offers.current = None;
        let mut answers = Vec::new();
        for entry in entries {
            self.applied = entry.index;
            self.node.mut_store().history.push(&entry);
            if entry.get_entry_type() != EntryType::EntryNormal {
                self.apply_members(&entry)?;
                continue;
            }
            // A new leader's first entry.
            if entry.data.is_empty() && entry.context.is_empty() {
                continue;
            }
            let version = Version(entry.index);
            let output = self
                .machine
                .apply(version, &entry.data)
                .map_err(|source| Fault::Undecodable { index: entry.index, source })?;
            let answer = id_of(&entry).and_then(|id| self.waiting.remove(&id));
            answers.push((answer, Ok((version, output))));
        }
        self.offer_current();
        if answers.is_empty() {
            return Ok(());
        }
        // Publish before responding, so that a proposer can read its write. Notify watchers afterwards, or they would
        // run before the proposers.
        let mut machine = Arc::new(self.machine.clone());
        self.published.send_if_modified(|published| {
            std::mem::swap(published, &mut machine);
            false
        });
        for (answer, outcome) in answers {
            if let Some(answer) = answer {
                send(answer, outcome);
            }
        }
        self.published.send_modify(|_| {});
        Ok(())
    }

    /// Updates timeouts and pending requests after any input to raft.
    pub(super) fn after_input(&mut self) {
        let raft = &mut self.node.raft;
        // Raft picks a new random timeout at each role change, so override it again.
        let timeout = election_timeout(&self.conf, raft.id, raft.term, self.seed);
        raft.set_randomized_election_timeout(timeout);
        if !self.is_leader() || self.node.raft.term != self.leading_term {
            let leader = self.leader();
            self.proposed.clear();
            self.fail_waiting(&ProposeError::LeadershipLost { leader });
            self.reconfiguration.fail(&MembersError::Lost { leader });
            self.leading_term = self.node.raft.term;
            self.leading_since = self.now;
        }
        self.watch_transfer();
        self.watch_change();
    }

    pub(super) fn id(&self) -> u64 {
        self.node.raft.id
    }

    pub(super) fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    pub(super) fn leader(&self) -> Option<PeerId> {
        Some(self.node.raft.leader_id).filter(|leader| *leader != ::raft::INVALID_ID).map(PeerId)
    }

    pub(super) fn mint_id(&mut self) -> u64 {
        self.next_id = self.next_id.wrapping_add(1);
        self.next_id
    }

    /// A leader announces itself only after it has applied everything that was acknowledged before its term.
    fn publish_leadership(&mut self) {
        let raft = &self.node.raft;
        let is_self = raft.state == StateRole::Leader && raft.apply_to_current_term();
        let leader = self.leader().filter(|_| is_self || raft.state != StateRole::Leader);
        let now = Leadership { leader, term: raft.term, is_self };
        self.leadership.send_if_modified(|before| {
            let changed = *before != now;
            *before = now;
            changed
        });
    }

    fn fail_waiting(&mut self, error: &ProposeError) {
        while let Some((_, answer)) = self.waiting.pop_first() {
            send(answer, Err(error.clone()));
        }
    }

    /// Fails all pending requests.
    pub(super) fn end(&mut self, end: &End) {
        self.fail_waiting(&end.clone().into());
        self.reads.fail(&end.clone().into());
        self.reconfiguration.end(end);
    }

    fn send(&mut self, mut messages: Vec<Message>) {
        if messages.is_empty() {
            return;
        }
        messages.iter_mut().for_each(|message| self.attach_history(message));
        let is_snapshot = |message: &Message| message.get_msg_type() == MessageType::MsgSnapshot;
        let (snapshots, messages): (Vec<_>, Vec<_>) = messages.into_iter().partition(is_snapshot);
        if !messages.is_empty() {
            self.transport.send(messages);
        }
        for message in snapshots {
            let machine = self.offered(message.get_snapshot().get_metadata());
            self.transport.send_snapshot(message, machine);
        }
    }
}

/// Whether the entries include a membership change. Its commit must be flushed to disk, because the former members, who
/// could confirm it again, may be destroyed right afterwards.
fn changes_members(committed: &[Entry]) -> bool {
    committed.iter().any(|entry| entry.get_entry_type() != EntryType::EntryNormal)
}

/// The proposal id in the entry's context.
fn id_of(entry: &Entry) -> Option<u64> {
    <[u8; 8]>::try_from(&entry.context[..]).ok().map(u64::from_be_bytes)
}

/// Sends a response, ignoring that the receiver may have been dropped.
pub(super) fn send<T>(answer: oneshot::Sender<T>, value: T) {
    drop(answer.send(value));
}
