//! File trees: walking, copying, archiving, extracting and removing them. Callers supply the policies.
//!
//! - Access: [`Root`] confines paths, [`Node`] walks a tree, [`fd`] has the single system calls, [`remove`] deletes.
//! - Entries: [`read`] and [`write`](mod@write) are the tar format, [`create`] makes files with their metadata.
//! - Whole trees: [`pack()`] and [`unpack()`] for `rctl cp` and ADD, `exact` for volumes, `Copier` for local copies.
//!
//! Guarantees: nothing outside a [`Root`] is read or created, whatever the archive contains and even if the tree
//! changes concurrently. Paths are resolved as if the root were `/`, or without following any symlink (on Linux with
//! openat2(2), as containers require; elsewhere, where only rctl copies, component by component). Existing files are
//! replaced, never written to. Only regular files and directories are opened.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod copy;
pub mod create;
mod error;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub mod exact;
pub mod fd;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod hard_links;
pub mod image;
#[cfg(target_os = "linux")]
pub mod links;
mod node;
pub mod pack;
pub mod read;
pub mod remove;
mod root;
pub mod tar_split;
pub mod unpack;
pub mod write;
mod xattr_key;
mod xattrs;

#[cfg(test)]
mod tests;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use self::{copy::Copier, root::platform::open_beneath};
pub use self::{
    error::TreeError,
    node::Node,
    pack::{LeftOut, pack},
    root::{Root, platform::is_mount_point},
    unpack::{Target, unpack},
    xattrs::Xattrs,
};

/// Maximum number of components in a path.
pub const MAX_DEPTH: usize = 256;
