//! The Raft log that replicates the cluster state.
//!
//! Owns: the order of commands, their durability, and the only mutable copy of the state. Other modules hold a
//! [`Store`] handle. A single driver behind it owns raft's `RawNode` and the log, so nothing here is shared and nothing
//! needs a lock.
//!
//! Guarantees:
//! - A command that [`Store::propose`] acknowledged is on disk on a quorum of voters, and applied. It survives any
//!   crash of any peers, or else opening a store fails and reports what is missing: data is never lost silently.
//! - A proposal gets exactly one response: the result of applying it, or an error.
//! - A reader always sees a complete state between two commands, and versions never decrease. [`Store::read`] may be
//!   stale; [`Store::read_index`] includes everything that was acknowledged before the call.
//! - Membership changes happen one at a time, by joint consensus, and are refused if they would lose the quorum.
//! - A failed write or flush stops the driver. The unflushed data may or may not be on disk, and a retry cannot find
//!   out (the kernel reports a failed write-back only once). Only reopening the store can.
//!
//! How: per `Ready`, entries and hard state are written in one atomic batch ([`log`]), are flushed and recorded by the
//! witness ([`disk`]), and only then applied and acknowledged. A leader sends its messages before that, so that all
//! voters flush in parallel. Everything that arrives during a flush shares the next one (group commit). After enough
//! entries, the state is encoded on a separate thread and stored in parts that are added to the regular batches; then
//! the entries it covers are deleted. A peer that needs deleted entries is sent the current state, which the
//! [`Transport`] receives separately from the message.
//!
//! [`driver`], with [`disk::Disk`] and [`Transport`], implements all of this without its own threads, clocks or
//! randomness. [`serve`] gives it a task and a tick every 50 ms (none for a single peer, which sleeps until the next
//! proposal); the simulation drives it directly. Only the disk has a thread ([`writer`]): a command crosses threads for
//! its flush and nowhere else, because waking a thread costs a significant fraction of a flush.
//!
//! Deliberately absent: the network (see the transport), the names and addresses of peers, and the policy for who
//! should be a member, which belong to the state and its users. Proposals are not forwarded: a follower returns its
//! leader's id.

mod checkpoint;
mod codec;
mod disk;
mod driver;
mod error;
mod jitter;
mod journal;
mod log;
mod logger;
mod members;
mod open;
mod record;
mod serve;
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
