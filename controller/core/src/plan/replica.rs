//! Facts about single replicas, derived from their tasks. Nothing here changes a plan.

pub(super) mod brake;
pub(super) mod condition;
pub(super) mod desired_slots;
pub(super) mod former_writers;
pub(super) mod history;
pub(super) mod lost;
pub(super) mod partner;
pub(super) mod replacement;
pub(super) mod restart;
