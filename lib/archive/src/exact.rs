//! Archives of a whole directory that preserve its files exactly, for volumes.
//!
//! Preserved: numeric owners, modes, modification times in nanoseconds, hard links, holes, extended attributes
//! (including ACLs and capabilities), named pipes, devices, and the metadata of the directory itself. Deliberately
//! absent: sockets, access times, and attributes specific to a host or file system, such as SELinux labels.
//!
//! [`pack()`] writes the pax format with GNU tar's extensions. [`Staged`] extracts an archive into an empty directory
//! first, so that a failure leaves the destination unchanged.

mod merge;
mod pack;
mod staged;
#[cfg(test)]
mod tests;

pub use self::{
    pack::{STAGING_PREFIX, pack},
    staged::Staged,
};
