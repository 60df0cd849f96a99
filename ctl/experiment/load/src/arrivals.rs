//! Request arrival times.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, VecDeque},
    time::{Duration, Instant},
};

use rand::RngExt;
use rand_chacha::{ChaCha8Rng, rand_core::SeedableRng};
use roster_experiment::Stage;

/// A ramp changes the number of users at most this often, which bounds the memory.
const MAX_CHANGES_PER_RAMP: f64 = 1000.0;

/// Ascending offsets from the start: a Poisson process conditioned on an exact request count in each stage, as if many
/// independent users sent the requests. The same seed gives the same times.
#[derive(Clone, Debug)]
pub(super) struct Arrivals {
    rng: ChaCha8Rng,
    /// The current stage and those after it.
    stages: VecDeque<Stage>,
    /// The start of the current stage, in seconds.
    start: f64,
    /// Fraction of the stage's expected requests that remains, from 1 to 0.
    rest: f64,
    left: u64,
}

/// The number of requests in a stage.
pub(super) fn count(stage: &Stage) -> u64 {
    (stage.from.midpoint(stage.to) * stage.seconds).round() as u64
}

impl Arrivals {
    pub(super) fn new(stages: &[Stage], seed: u64) -> Self {
        let (rng, left) = (ChaCha8Rng::seed_from_u64(seed), stages.first().map_or(0, count));
        Self { rng, stages: stages.iter().copied().collect(), start: 0.0, rest: 1.0, left }
    }
}

impl Iterator for Arrivals {
    type Item = Duration;

    /// The fraction left after the first of N uniformly distributed arrivals is distributed like the maximum of N
    /// uniform samples, that is, like the N-th root of one sample.
    fn next(&mut self) -> Option<Duration> {
        while self.left == 0 {
            self.start += self.stages.pop_front()?.seconds;
            (self.rest, self.left) = (1.0, count(self.stages.front()?));
        }
        self.rest *= self.rng.random::<f64>().powf(1.0 / self.left as f64);
        self.left -= 1;
        let (Stage { from, to, seconds }, done) = (*self.stages.front()?, 1.0 - self.rest);
        // In a ramp, the square of the rate is linear in the number of requests so far.
        let rate = (from * from + (to * to - from * from) * done).sqrt();
        let elapsed = if from == to { done } else { ((rate - from) / (to - from)).clamp(0.0, 1.0) };
        Some(Duration::from_secs_f64(self.start + seconds * elapsed))
    }
}

/// Closed-loop users: each waits for its response, thinks, and then sends its next request.
#[derive(Clone, Debug)]
pub(super) struct Users {
    rng: ChaCha8Rng,
    /// The mean of the exponentially distributed think time.
    think: Duration,
    /// When each user who is thinking sends again.
    thinking: BinaryHeap<Reverse<Instant>>,
    /// The future values of `wanted`, each with its start.
    changes: VecDeque<(Instant, u32)>,
    wanted: u32,
    /// Includes the users above `wanted`, who leave instead of sending.
    present: u32,
}

impl Users {
    /// The stages give numbers of users.
    pub(super) fn new(stages: &[Stage], think: Duration, mut start: Instant, seed: u64) -> Self {
        let mut changes = VecDeque::new();
        for Stage { from, to, seconds } in stages {
            let steps = (to - from).abs().min(MAX_CHANGES_PER_RAMP);
            for step in (0..=steps as u32).map(f64::from) {
                let count = from + (to - from) * step / steps.max(1.0);
                changes
                    .push_back((start + Duration::from_secs_f64(seconds * step / (steps + 1.0)), count.round() as u32));
            }
            start += Duration::from_secs_f64(*seconds);
        }
        Self {
            rng: ChaCha8Rng::seed_from_u64(seed),
            think,
            thinking: BinaryHeap::new(),
            changes,
            wanted: 0,
            present: 0,
        }
    }

    pub(super) fn think_from(&mut self, now: Instant) {
        let time = self.think.mul_f64(-(1.0 - self.rng.random::<f64>()).ln());
        self.thinking.push(Reverse(now + time));
    }

    /// When a user next stops thinking, or the number of users changes.
    pub(super) fn next(&self) -> Option<Instant> {
        let change = self.changes.front().map(|(at, _)| *at);
        self.thinking.peek().map(|Reverse(at)| *at).into_iter().chain(change).min()
    }

    /// Moves past [`Self::next`], and returns whether a request is due then.
    pub(super) fn advance(&mut self) -> bool {
        if let Some(&(at, wanted)) = self.changes.front()
            && Some(at) == self.next()
        {
            self.changes.pop_front();
            self.wanted = wanted;
            // New users begin by thinking, so that they do not send at the same moment.
            while self.present < wanted {
                self.present += 1;
                self.think_from(at);
            }
            return false;
        }
        self.thinking.pop();
        // If the first users to stop thinking all left, no request would be sent for a while.
        let leaves = self.present > self.wanted && self.rng.random_range(0..self.present) >= self.wanted;
        self.present -= u32::from(leaves);
        !leaves
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_follows_ramps_steps_and_pauses() {
        let stages = [(0.0, 4000.0, 4.0), (0.0, 0.0, 1.0), (3000.0, 1000.0, 2.0), (500.0, 500.0, 1.0)];
        let stages = stages.map(|(from, to, seconds)| Stage { from, to, seconds });
        let moments: Vec<Duration> = Arrivals::new(&stages, 7).collect();
        assert!(moments.is_sorted() && moments.len() == 12_500);
        for (second, expected) in (0..).zip([500, 1500, 2500, 3500, 0, 2500, 1500, 500usize]) {
            let count = moments.iter().filter(|moment| moment.as_secs() == second).count();
            assert!(count.abs_diff(expected) <= expected / 8, "{count} in second {second}");
        }
    }

    #[test]
    fn the_users_follow_steps_pauses_and_ramps() {
        let stages = [(4000.0, 4000.0, 1.0), (1000.0, 1000.0, 1.0), (0.0, 0.0, 1.0), (0.0, 4000.0, 2.0)];
        let start = Instant::now();
        let mut users = Users::new(
            &stages.map(|(from, to, seconds)| Stage { from, to, seconds }),
            Duration::from_secs(1),
            start,
            7,
        );
        let mut requests = [0_u32; 5];
        while let Some(due) = users.next()
            && let Some(count) = requests.get_mut((due - start).as_secs() as usize)
        {
            if users.advance() {
                *count += 1;
                users.think_from(due);
            }
        }
        for (count, expected) in requests.into_iter().zip([4000, 1000, 0, 1000, 3000]) {
            assert!(count.abs_diff(expected) <= expected / 10, "{requests:?}");
        }
    }

    #[test]
    fn users_think_for_the_mean_time() {
        let start = Instant::now();
        let mut users = Users::new(&[Stage::constant(10_000.0, 1.0)], Duration::from_secs(2), start, 7);
        users.advance();
        let mean = users.thinking.iter().map(|Reverse(at)| *at - start).sum::<Duration>() / 10_000;
        assert!((mean.as_secs_f64() - 2.0).abs() < 0.1, "{mean:?}");
    }

    #[test]
    fn the_rate_is_kept_and_the_gaps_are_random() {
        const SPAN: Duration = Duration::from_secs(10);
        let moments: Vec<Duration> = Arrivals::new(&[Stage { from: 1000.0, to: 1000.0, seconds: 10.0 }], 7).collect();
        assert_eq!(moments.len(), 10_000);
        assert!(moments.is_sorted() && moments.iter().all(|moment| *moment <= SPAN));
        assert!(moments.iter().copied().eq(Arrivals::new(&[Stage { from: 1000.0, to: 1000.0, seconds: 10.0 }], 7)));
        assert!(moments.iter().copied().ne(Arrivals::new(&[Stage { from: 1000.0, to: 1000.0, seconds: 10.0 }], 8)));

        // With exponential gaps, a fraction of 1/e exceeds the mean, and 1/e³ exceeds three times the mean.
        let share_over = |times: f64| {
            let gaps = moments.windows(2).map(|pair| (pair[1] - pair[0]).as_secs_f64());
            gaps.filter(|gap| *gap > times * 0.001).count() as f64 / 9_999.0
        };
        assert!((share_over(1.0) - (-1.0f64).exp()).abs() < 0.02, "{}", share_over(1.0));
        assert!((share_over(3.0) - (-3.0f64).exp()).abs() < 0.01, "{}", share_over(3.0));
        // Each second gets an equal share, apart from random variation.
        for second in 0..10 {
            let count = moments.iter().filter(|moment| moment.as_secs() == second).count();
            assert!((850..1150).contains(&count), "{count} in second {second}");
        }
    }
}
