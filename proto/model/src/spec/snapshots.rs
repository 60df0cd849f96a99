//! `x-snapshots`: how often a volume is copied to another node.

use std::{fmt, ops::RangeInclusive, time::Duration};

use serde::{Deserialize, Serialize};

use crate::units::HumanDuration;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotPolicy {
    pub every: Duration,
    /// How many scheduled snapshots are kept, and how many from before a change.
    pub keep: u32,
    /// How long the writers may be frozen.
    pub max_pause: Duration,
}

impl SnapshotPolicy {
    pub const DEFAULT_KEEP: u32 = 2;
    pub const DEFAULT_MAX_PAUSE: Duration = Duration::from_secs(10);
    pub const KEEP: RangeInclusive<u64> = 1..=100;

    pub fn new(every: Duration) -> Self {
        Self { every, keep: Self::DEFAULT_KEEP, max_pause: Self::DEFAULT_MAX_PAUSE }
    }

    pub fn check(&self) -> Result<(), &'static str> {
        if self.every < Duration::from_secs(1) {
            return Err("the interval must be at least 1s");
        }
        if !Self::KEEP.contains(&self.keep.into()) {
            return Err("`keep` must be from 1 to 100");
        }
        Self::check_max_pause(self.max_pause)
    }

    pub fn check_max_pause(max_pause: Duration) -> Result<(), &'static str> {
        let allowed = Duration::from_millis(1)..=Duration::from_secs(3600);
        if allowed.contains(&max_pause) { Ok(()) } else { Err("the maximum pause must be from 1ms to 1h") }
    }
}

impl fmt::Display for SnapshotPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (every, max_pause) = (HumanDuration(self.every), HumanDuration(self.max_pause));
        write!(f, "every {every}, keep {}, max_pause {max_pause}", self.keep)
    }
}
