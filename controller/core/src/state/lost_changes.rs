//! The record that this state lacks changes which agents have seen, after a revert to a VM snapshot or a restore.

use std::time::Duration;

use roster_model::{id::Version, time::Timestamp};
use serde::{Deserialize, Serialize};

const WARNING_PERIOD: Duration = Duration::from_secs(3600);

/// What is known about changes that the state has lost. No command's outcome depends on this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostChanges {
    /// The versions before and after the last restore or recovery.
    pub(super) skipped: Option<(Version, Version)>,
    /// When an agent was last found to have seen a newer state.
    pub(super) detected: Option<Timestamp>,
}

impl LostChanges {
    /// Whether a restore or a recovery skipped the version, which therefore belongs to a lost change.
    pub fn is_skipped(&self, version: Version) -> bool {
        self.skipped.is_some_and(|(before, after)| before < version && version < after)
    }

    /// The warning for users, while the detection is recent. Setting the clock far back ends it too.
    pub fn warning(&self, now: Timestamp) -> Option<&'static str> {
        self.detected.filter(|at| now.since(*at).max(at.since(now)) < WARNING_PERIOD).map(|_| {
            "the controllers' state is older than what the agents have seen: it was reverted or restored, and later \
             changes are lost. Volumes keep their data. Apply newer stacks again, and check `rctl user ls` and `rctl \
             volume ls`. This warning ends after an hour"
        })
    }
}
