//! A project's mount has the checkout's files, plus what containers wrote. This crate is that model, for rctl and agents.
//!
//! - [`listing`] describes files, and [`merge`] decides what becomes of each. Both are pure.
//! - On a node, `stored` merges an image into a stored directory, and `serve` responds to rctl's requests.
//! - In rctl, [`layer`] packs a checkout, [`preview`] predicts the node's merge, and [`fetch`] merges in the other
//!   direction. Both reach the node through [`remote`]. [`additions`] does so for a source that Git ignores.
//!
//! Guarantees: a merge deletes only content that its source has had. What a container wrote is replaced only if a
//! checkout's [`history`] allows that, so never by a rollback, and the node then keeps that version. No symlink in a
//! target is followed.

pub mod additions;
mod error;
pub mod fetch;
pub mod history;
pub mod identity;
pub mod layer;
pub mod listing;
#[cfg(target_os = "linux")]
mod manifest;
pub mod merge;
mod messages;
pub mod preview;
pub mod remote;
#[cfg(target_os = "linux")]
pub mod serve;
#[cfg(target_os = "linux")]
pub mod stored;
mod sync_batch;
#[cfg(all(test, target_os = "linux"))]
mod tests;
pub mod tree;

pub use self::error::Error;
