//! Rules for a service as a whole: what may stop, and which volumes move together. Nothing here changes a plan.

pub(crate) mod budget;
mod quorum;
pub(crate) mod revert;
pub(crate) mod volume_group;
