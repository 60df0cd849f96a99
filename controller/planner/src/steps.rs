//! The steps of a pass. Each adds changes to the [`Draft`](super::draft::Draft).

pub(crate) mod cron;
pub(crate) mod drain;
pub(crate) mod hold;
pub(crate) mod project_directories;
pub(crate) mod reap;
pub(crate) mod rebalance;
pub(crate) mod removal;
pub(crate) mod rollout;
pub(crate) mod sharing;
pub(crate) mod slot;
pub(crate) mod succession;
pub(crate) mod verdict;
