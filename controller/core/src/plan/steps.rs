//! The steps of a pass. Each adds changes to the [`Draft`](super::draft::Draft).

pub(super) mod cron;
pub(super) mod drain;
pub(super) mod failed_update;
pub(super) mod hold;
pub(super) mod reap;
pub(super) mod rebalance;
pub(super) mod rollback;
pub(super) mod rollout;
pub(super) mod sharing;
pub(super) mod slot;
