//! Commands for images, networks, volumes and secrets.

pub(super) mod build;
pub(super) mod commit;
pub(super) mod image;
pub(super) mod network;
pub(super) mod pull;
pub(super) mod registry;
pub(super) mod secret;
pub(super) mod volume;
