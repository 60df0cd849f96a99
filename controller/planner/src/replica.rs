//! Facts about single replicas, derived from their tasks. Nothing here changes a plan.

pub(crate) mod brake;
pub(crate) mod condition;
pub(crate) mod desired_slots;
pub(crate) mod fallback;
pub(crate) mod former_writers;
pub(crate) mod history;
pub(crate) mod lost;
pub(crate) mod partner;
pub(crate) mod record;
pub(crate) mod replacement;
pub(crate) mod restart;
