//! What the commands for images share: builds, registries, and the progress of transfers.

pub mod build;
pub(crate) mod distribution;
pub(crate) mod downloads;
pub(crate) mod image_transfer;
pub(crate) mod registry;
