//! Copies directory trees to another host in repeated passes, while they are in use. All calls block.
//!
//! A [`Sender`] runs [`Pass::Live`] passes while the trees are written to, and one [`Pass::Final`] pass after the
//! writers have stopped or are frozen. [`receive`] serves them.
//! Both need root's privileges to preserve other users' files.
//!
//! # Protocol
//!
//! The sender begins with its protocol version. The receiver answers with the hashes of the files that it already has,
//! from which the sender builds its index of the receiver's state. Each pass then lists every directory, with only the
//! data that differs from the index, and without waiting for replies about single files. The receiver removes what is
//! not listed. A pass ends with a digest of the listing, which the receiver compares with one that it computed from its
//! own file system before it syncs and confirms.
//!
//! A file is skipped without being read only under the conditions in [`stamp`].
//!
//! # Guarantees
//!
//! - Preserved: numeric owners, modes, times in nanoseconds, hard links within a root, holes, extended attributes
//!   (including ACLs and capabilities), symlinks, pipes, devices, any bytes in names, and the roots' own attributes.
//! - Left out: sockets, inode flags, and the extended attributes that belong to a host or a type of file system.
//! - Nothing outside the roots is read or written, whatever the peer sends and however the trees change. Symlinks are
//!   never followed, only regular files and directories are opened, and a mount point inside a root is an error.
//! - Neither the stack nor the number of open files grows with the depth of a tree.
//!
//! The sender's memory grows by about 50 bytes per entry, 24 bytes per 64 KiB of larger files, and a name per file with
//! several links. The receiver's grows only with the number of entries in one directory.

mod attributes;
mod channel;
mod error;
mod fingerprint;
mod hash;
mod inventory;
mod link;
mod message;
mod node;
mod receiver;
mod segments;
mod sender;
mod stamp;
mod usage;
mod walk;

#[cfg(test)]
mod tests;

pub use self::{
    channel::{Incoming, MAX_MESSAGE, Outgoing},
    error::SyncError,
    fingerprint::fingerprint,
    inventory::inventory,
    link::link_tree,
    receiver::receive,
    sender::{
        Sender,
        pass::{Pass, PassReport, Progress},
    },
    usage::disk_usage,
};
