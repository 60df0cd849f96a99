//! The planner's clock. Every controller maintains it, because any of them may become the next leader.
//!
//! The planner gets two times. The *monotonic* one measures durations. The *wall* time is stored and shown: it advances
//! with the monotonic clock, and jumps only when the host's wall clock is *stepped*. For example, if the host's clock is
//! 20 ms ahead after a second, the planner's has advanced by exactly one second. If it is an hour ahead, so is the
//! planner's.

use std::{
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use parking_lot::Mutex;
use roster_controller_core::state::ClusterState;
use roster_controller_planner::Clock;
use roster_model::time::Timestamp;
use tokio::sync::watch;

/// How far the wall clock may drift from the monotonic clock before it counts as stepped. Within this, a timestamp that
/// is reported twice stays the same.
const TOLERANCE: Duration = Duration::from_millis(50);

/// Smaller steps of the wall clock are not worth correcting stored times for.
const LARGE_STEP: Duration = Duration::from_secs(30);

/// How often the clocks are compared, because a step causes no notification.
pub const STEP_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Both clocks at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    pub monotonic: Instant,
    pub wall: Timestamp,
}

impl Reading {
    pub fn now() -> Self {
        Self { monotonic: Instant::now(), wall: SystemTime::now().into() }
    }

    /// By how many microseconds the wall clock was stepped since `earlier`, if that is a large step.
    pub fn step_since(self, earlier: Self) -> Option<i64> {
        let expected = earlier.wall.plus(self.monotonic - earlier.monotonic);
        let step = self.wall.0.wrapping_sub(expected.0).cast_signed();
        (Duration::from_micros(step.unsigned_abs()) > LARGE_STEP).then_some(step)
    }
}

#[derive(Clone, Debug)]
pub struct Clocks {
    begun: Instant,
    origin: Timestamp,
    shared: Arc<Mutex<Shared>>,
}

#[derive(Debug)]
struct Shared {
    clock: Clock,
    last_step: Step,
}

/// Both clocks at the last detected step of the wall clock.
#[derive(Debug)]
struct Step {
    wall: Timestamp,
    monotonic: Timestamp,
}

impl Default for Clocks {
    fn default() -> Self {
        let origin = SystemTime::now().into();
        let shared = Shared { clock: Clock::default(), last_step: Step { wall: origin, monotonic: origin } };
        Self { begun: Instant::now(), origin, shared: Arc::new(Mutex::new(shared)) }
    }
}

impl Clocks {
    /// The current clock, updated with everything observed up to this state.
    pub fn at(&self, state: &ClusterState) -> Clock {
        let mut shared = self.shared.lock();
        let (monotonic, wall) = (self.origin.plus(self.begun.elapsed()), SystemTime::now().into());
        let now = shared.smooth_wall_time(monotonic, wall);
        shared.clock.observe(state, now, monotonic);
        shared.clock.clone()
    }

    /// Observes every new state until the store stops.
    pub async fn follow(self, mut states: watch::Receiver<Arc<ClusterState>>) {
        loop {
            let state = states.borrow_and_update().clone();
            self.at(&state);
            if states.changed().await.is_err() {
                return;
            }
        }
    }
}

impl Shared {
    fn smooth_wall_time(&mut self, monotonic: Timestamp, wall: Timestamp) -> Timestamp {
        let expected = self.last_step.wall.plus(monotonic.since(self.last_step.monotonic));
        if expected.since(wall).max(wall.since(expected)) <= TOLERANCE {
            return expected;
        }
        self.last_step = Step { wall, monotonic };
        wall
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_the_difference_between_the_clocks() {
        let before = Reading { monotonic: Instant::now(), wall: Timestamp(1_000_000_000) };
        let monotonic = before.monotonic + Duration::from_secs(100);
        let step = |seconds: u64| Reading { monotonic, wall: Timestamp(seconds * 1_000_000) }.step_since(before);
        assert_eq!([1_110, 1_200, 1_000].map(step), [None, Some(100_000_000), Some(-100_000_000)]);
    }

    #[test]
    fn small_drift_is_ignored_and_steps_are_followed() {
        let at = |millis: u64| Timestamp(1_000_000_000_000 + millis * 1_000);
        let mut shared = Shared { clock: Clock::default(), last_step: Step { wall: at(0), monotonic: at(0) } };
        assert_eq!(shared.smooth_wall_time(at(1_000), at(1_020)), at(1_000));
        assert_eq!(shared.smooth_wall_time(at(2_000), at(3_602_000)), at(3_602_000));
        assert_eq!(shared.smooth_wall_time(at(3_000), at(3_602_990)), at(3_603_000));
        assert_eq!(shared.smooth_wall_time(at(4_000), at(4_000)), at(4_000));
    }
}
