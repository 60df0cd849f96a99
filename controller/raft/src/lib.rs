//! The Raft log that replicates the cluster state: raft-rs on a write-ahead `journal` and sled (`sled_disk`).
//!
//! Callers hold a [`Store`] handle. One `driver` behind it owns raft's `RawNode`, the log and the only mutable state.
//! It has no threads, clocks or randomness, so the tests can simulate it; `serve` gives it a task and, if there are
//! peers, a tick every 50 ms. Entries and hard state are flushed in one atomic batch (`log`) on the disk's thread
//! (`writer`), and only then applied and acknowledged. A leader sends its messages first, so voters flush in parallel,
//! and whatever arrives during a flush shares the next one (group commit). Snapshots are encoded on another thread and
//! stored in parts. A peer that needs deleted entries is sent the current state.
//!
//! Guarantees:
//! - A command that [`Store::propose`] acknowledged is applied and on disk on a quorum of voters. It survives any crash
//!   of any peers, or else opening a store fails and reports what is missing. A proposal gets exactly one response.
//! - A reader sees a complete state between two commands, and versions never decrease. [`Store::read`] may be stale;
//!   [`Store::read_index`] includes everything that was acknowledged before the call.
//! - Membership changes happen one at a time, by joint consensus, and are refused if they would lose the quorum.
//! - A peer whose `history` is found to differ from the leader's keeps its log, and takes no further part.
//! - A failed write or flush stops the driver. The kernel reports a failed write-back only once, so only reopening the
//!   store can tell what is on disk.
//!
//! Deliberately absent: the network (see [`Transport`]), peers' names and addresses, and the membership policy.
//! Proposals are not forwarded: a follower returns its leader's id.

mod checkpoint;
mod codec;
mod disk;
mod driver;
mod error;
mod file_attributes;
mod history;
mod jitter;
mod journal;
mod log;
mod logger;
mod members;
mod open;
mod record;
mod reserve;
mod serve;
#[cfg(feature = "test-support")]
pub mod simulated;
mod sled_disk;
mod status;
mod storage;
mod store;
mod tail;
mod transport;
mod witness;
mod writer;

#[cfg(test)]
mod tests;

pub use ::raft::eraftpb::Message;
pub use roster_model::machine::Undecodable;

pub use self::{
    codec::{decode, encode},
    error::{Damage, DiskError, Fault, MembersError, NO_LEADER, OpenError, ProposeError, ReadError, StepError},
    members::MemberChange,
    open::{Begin, Edit, EditError, StoreConfig, recover, restore},
    status::{Leadership, PeerProgress, RaftStatus},
    store::{Store, StoreTask},
    transport::{Alone, EncodedMachine, Transport},
};

/// The largest command, in encoded bytes, that can be proposed.
pub const MAX_COMMAND_BYTES: usize = 4 << 20;
