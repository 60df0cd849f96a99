//! Rules for a service as a whole: what may start, with which version, and what may stop. Nothing here changes a plan.

pub(crate) mod budget;
pub(crate) mod depends_on;
mod quorum;
pub(crate) mod revert;
pub(crate) mod spec_version;
pub(crate) mod update;
pub(crate) mod volume_group;
pub(crate) mod wait;
