//! How long things took on this host, for those who look into failures.
//!
//! By the time since boot, which nobody sets. What this agent did not see itself it does not tell.

use std::time::Duration;

use roster_model::{
    task::{Health, TaskStatus},
    time::Timestamp,
};

use crate::clock::BootTime;

/// Of one task.
#[derive(Clone, Debug, Default)]
pub(super) struct Pace {
    pub(super) pull: Option<Duration>,
    pub(super) start: Option<Duration>,
    /// Its program runs.
    pub(super) began: Option<BootTime>,
    /// From then until it was reported to be up.
    ready: Option<Duration>,
    up: Option<BootTime>,
    /// Since the first of the probes that found it unhealthy.
    pub(super) unwell: Option<BootTime>,
    ended: Option<BootTime>,
}

/// What is told with a status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Times {
    /// Since when it is as the status says.
    pub since: Option<BootTime>,
    pub pull: Option<Duration>,
    pub start: Option<Duration>,
    pub ready: Option<Duration>,
}

impl Pace {
    /// The runtime dates the end by the wall clock: this is called as soon as it is heard of.
    pub(super) fn ended(&mut self, at: Timestamp, wall: Timestamp, now: BootTime) {
        self.ended = Some(BootTime(now.0.saturating_sub(wall.since(at))));
    }

    /// For a status that is about to be reported.
    pub(super) fn times(&mut self, status: &TaskStatus, now: BootTime) -> Times {
        if status.is_up() && self.up.is_none() {
            self.up = Some(now);
            self.ready = self.began.map(|began| now.since(began));
        }
        let since = match status.health {
            _ if status.state.is_terminal() => self.ended,
            Health::Unhealthy => self.unwell,
            _ if status.is_up() => self.up,
            _ => None,
        };
        Times { since, pull: self.pull, start: self.start, ready: self.ready }
    }
}

#[cfg(test)]
mod tests {
    use roster_model::task::TaskState;

    use super::*;

    #[test]
    fn what_was_seen_is_told_and_nothing_else() {
        let at = |millis| BootTime(Duration::from_millis(millis));
        let status = |state, health| TaskStatus { health, ..TaskStatus::new(state, Timestamp(0)) };
        let mut pace = Pace::default();
        assert_eq!(pace.times(&status(TaskState::Preparing, Health::None), at(1)), Times::default());
        (pace.pull, pace.start) = (Some(Duration::from_millis(30)), Some(Duration::from_millis(8)));
        pace.began = Some(at(40));
        assert_eq!(pace.times(&status(TaskState::Running, Health::Starting), at(41)).since, None);
        let up = pace.times(&status(TaskState::Running, Health::Healthy), at(100));
        assert_eq!((up.since, up.ready, up.pull), (Some(at(100)), Some(Duration::from_millis(60)), pace.pull));
        // Said again later, it is since then all the same.
        assert_eq!(pace.times(&status(TaskState::Running, Health::Healthy), at(500)), up);
        pace.unwell = Some(at(700));
        assert_eq!(pace.times(&status(TaskState::Running, Health::Unhealthy), at(900)).since, Some(at(700)));
        // By the wall clock it ended 20 ms ago.
        pace.ended(Timestamp(1_000_000), Timestamp(1_020_000), at(1_000));
        assert_eq!(pace.times(&status(TaskState::Failed, Health::Unhealthy), at(1_001)).since, Some(at(980)));
        assert_eq!(Pace::default().times(&status(TaskState::Failed, Health::None), at(1)).since, None);
    }
}
