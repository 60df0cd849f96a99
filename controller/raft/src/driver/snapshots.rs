//! The driver's handling of snapshots: taking them to compact the log, sending them to peers that need compacted
//! entries, and installing those from a leader.
//!
//! Guarantees: a snapshot is the machine between two entries, with the members at that point. Installing one replaces
//! both log and machine completely. A peer that needs one is sent the current machine, or the previously sent snapshot
//! as long as the log still continues from it.

use std::sync::Arc;

use ::raft::eraftpb::{ConfState, HardState, Message, MessageType, SnapshotMetadata};
use bytes::Bytes;
use roster_model::machine::{Machine, Undecodable};

use super::Driver;
use crate::{disk::Disk, error::Fault, transport::EncodedMachine};

/// How long a sent snapshot is kept for a peer from which no message arrives.
const OFFER_TICKS: u64 = 200;

/// How many sent snapshots are kept: the current one and the previous one.
const OFFERS: usize = 2;

/// When to take a snapshot: at whichever limit is reached first since the last one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SnapshotPolicy {
    pub(crate) entries: u64,
    pub(crate) bytes: usize,
}

/// A machine to encode on a separate thread and pass back to [`Driver::store_snapshot`].
pub(crate) struct SnapshotWork<M> {
    pub(crate) index: u64,
    pub(crate) machine: M,
}

/// A snapshot received from another peer.
pub(crate) struct Received<M> {
    pub(crate) bytes: Bytes,
    pub(crate) machine: M,
}

impl<M: Machine> Received<M> {
    pub(crate) fn decode(bytes: Bytes) -> Result<Self, Undecodable> {
        Ok(Self { machine: M::decode(&bytes)?, bytes })
    }
}

pub(super) struct Snapshots<M> {
    policy: SnapshotPolicy,
    /// The members as of the snapshot that is being encoded.
    encoding: Option<ConfState>,
    /// The most recent snapshots sent to peers, by index.
    offers: Vec<(u64, Arc<EncodedMachine>)>,
    /// The data of the last snapshot passed to raft.
    received: Option<Received<M>>,
}

impl<M> Snapshots<M> {
    pub(super) fn new(policy: SnapshotPolicy) -> Self {
        Self { policy, encoding: None, offers: Vec::new(), received: None }
    }
}

impl<M: Machine, D: Disk> Driver<M, D> {
    /// Handles a MsgSnapshot whose machine is already decoded. On return it is installed, unless raft ignored it.
    pub(crate) async fn receive_snapshot(&mut self, message: Message, received: Received<M>) -> Result<(), Fault> {
        if message.get_msg_type() != MessageType::MsgSnapshot || message.to != self.id() {
            return Ok(());
        }
        // Finish any earlier snapshot before its data is replaced.
        self.settle().await?;
        if !self.check_history(&message).await? {
            return Ok(());
        }
        self.snapshots.received = Some(received);
        self.give(message)?;
        self.settle().await?;
        self.snapshots.received = None;
        Ok(())
    }

    /// Replaces the log and the machine with the snapshot that was just passed to raft.
    pub(crate) async fn install(
        &mut self,
        metadata: SnapshotMetadata,
        hard_state: Option<&HardState>,
    ) -> Result<(), Fault> {
        let index = metadata.index;
        let Some(Received { bytes, machine }) = self.snapshots.received.take() else {
            return Err(Fault::Undecodable {
                index,
                source: Undecodable::new("raft kept a snapshot without its data"),
            });
        };
        let head = self.node.store().head();
        let (term, vote) = hard_state.map_or((head.term, head.vote), |hs| (hs.term, hs.vote));
        self.conf = metadata.get_conf_state().clone();
        self.node.mut_store().install(metadata, bytes, term, vote).await?;
        self.machine = machine;
        self.applied = index;
        self.offer_current();
        self.published.send_replace(Arc::new(self.machine.clone()));
        self.status_due = true;
        Ok(())
    }

    /// The machine to encode, if a snapshot is due. One at a time. A large machine is encoded less often.
    pub(crate) fn snapshot_due(&mut self) -> Option<SnapshotWork<M>> {
        let log = self.node.store();
        let entries = self.applied - log.snapshot_index();
        let bytes = self.snapshots.policy.bytes.max(log.snapshot_size());
        let due = entries >= self.snapshots.policy.entries || (entries > 0 && log.size() >= bytes);
        if !due || self.snapshots.encoding.is_some() || log.is_writing_snapshot() {
            return None;
        }
        self.snapshots.encoding = Some(self.conf.clone());
        Some(SnapshotWork { index: self.applied, machine: self.machine.clone() })
    }

    /// Accepts the encoded machine; the next writes store it.
    pub(crate) fn store_snapshot(&mut self, index: u64, machine: Vec<u8>) {
        let conf = self.snapshots.encoding.take().expect("only what was due is given back");
        self.node.mut_store().take_snapshot(index, conf, machine);
    }

    /// Makes the current machine available for raft to send as a snapshot.
    pub(crate) fn offer_current(&mut self) {
        let (applied, conf) = (self.applied, self.conf.clone());
        let log = self.node.mut_store();
        let mut metadata = SnapshotMetadata { index: applied, ..SnapshotMetadata::default() };
        metadata.set_conf_state(conf);
        metadata.term = ::raft::Storage::term(log, applied).expect("what is applied is in the log");
        log.offers.current = Some(metadata);
    }

    /// The machine for a snapshot that raft sends: a previously sent one, or the current one.
    pub(crate) fn offered(&mut self, metadata: &SnapshotMetadata) -> Arc<EncodedMachine> {
        if let Some((_, machine)) = self.snapshots.offers.iter().find(|(index, _)| *index == metadata.index) {
            return machine.clone();
        }
        assert_eq!(metadata.index, self.applied, "raft is offered the machine as it is");
        let machine = self.machine.clone();
        let machine = Arc::new(EncodedMachine::new(move || machine.encode()));
        // Keep the previous snapshot too: other messages of the same batch may still refer to it.
        if self.snapshots.offers.len() == OFFERS {
            self.snapshots.offers.remove(0);
        }
        self.snapshots.offers.push((metadata.index, machine.clone()));
        self.node.mut_store().offers.sent = Some(metadata.clone());
        machine
    }

    /// Drops the sent snapshots once every responsive peer can be served from the log.
    pub(crate) fn drop_offer_when_idle(&mut self) {
        if self.snapshots.offers.is_empty() {
            return;
        }
        let reach = self.node.store().tail.before().0;
        let needs_it = |(peer, progress): (&u64, &::raft::Progress)| {
            let heard = self.heard.get(peer).is_some_and(|heard| self.now - heard < OFFER_TICKS);
            *peer != self.id() && progress.matched < reach && heard
        };
        if !self.is_leader() || !self.node.raft.prs().iter().any(needs_it) {
            self.snapshots.offers.clear();
            self.node.mut_store().offers.sent = None;
        }
    }
}
