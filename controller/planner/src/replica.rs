//! Judges replicas and updates, from the state's tasks and the clock. Nothing here changes a plan.
//!
//! Other modules cannot construct a record or count failures. They get a service's records, with the [`verdict`] on its
//! update, from [`verdict::judge`].
//!
//! | question | module |
//! |---|---|
//! | Which replicas should exist? | [`desired_slots`] |
//! | Does a replica work now, and has it worked before? | [`condition`], [`history`], [`record`] |
//! | Must a new replica last for the monitor period? | [`stability`] |
//! | Is a terminated task restarted, and when? | [`restart`] |
//! | Is an unhealthy task restarted, and when? | [`impaired`] |
//! | Is a task on an unreachable node replaced? | [`lost`], [`brake`] |
//! | Which spec does the next task run? | [`spec_version`], [`fallback`] |
//! | What does the next task wait for? | [`depends_on`], [`former_writers`], [`partner`], [`replacement`] |
//! | Does an update continue, go on hold or roll back? | [`update`], [`verdict`], [`peers`] |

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
pub(crate) mod stability;
pub(crate) mod update;
pub(crate) mod verdict;
