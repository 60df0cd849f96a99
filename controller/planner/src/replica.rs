//! Judges replicas and updates by their tasks. Nothing here changes a plan.
//!
//! Other modules cannot construct a record or count failures. They get a service's records, with the [`verdict`] on its
//! update, from [`verdict::judge`].

pub(crate) mod brake;
pub(crate) mod condition;
pub(crate) mod depends_on;
pub(crate) mod desired_slots;
pub(crate) mod fallback;
pub(crate) mod former_writers;
pub(crate) mod history;
pub(crate) mod impaired;
pub(crate) mod lost;
pub(crate) mod partner;
pub(crate) mod peers;
pub(crate) mod record;
pub(crate) mod replacement;
pub(crate) mod restart;
pub(crate) mod spec_version;
pub(crate) mod update;
pub(crate) mod verdict;
