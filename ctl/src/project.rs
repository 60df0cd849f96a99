//! The Compose project: what its names mean, who owns its stack, and what an apply must build and send.

pub(crate) mod missing_secrets;
pub(crate) mod ownership;
pub(crate) mod service_builds;
pub(crate) mod sources;
pub(crate) mod targets;
