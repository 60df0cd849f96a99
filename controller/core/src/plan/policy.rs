//! Rules for a service as a whole: what may start, with which version, and what may stop. Nothing here changes a plan.

pub(super) mod budget;
pub(super) mod depends_on;
mod quorum;
pub(super) mod removal;
pub(super) mod spec_version;
pub(super) mod update;
pub(super) mod volume_group;
pub(super) mod wait;
