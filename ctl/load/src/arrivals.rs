//! Request arrival times.

use std::time::Duration;

use rand::Rng;
use rand_chacha::{ChaCha8Rng, rand_core::SeedableRng};

/// Ascending offsets from the start: a Poisson process conditioned on an exact request count, as if many independent
/// users sent the requests. Inter-arrival times are exponential, and the same seed gives the same times.
#[derive(Clone, Debug)]
pub(super) struct Arrivals {
    rng: ChaCha8Rng,
    span: Duration,
    /// Fraction of the time span that remains, from 1 to 0.
    rest: f64,
    left: u64,
}

impl Arrivals {
    pub(super) fn new(count: u64, span: Duration, seed: u64) -> Self {
        Self { rng: ChaCha8Rng::seed_from_u64(seed), span, rest: 1.0, left: count }
    }
}

impl Iterator for Arrivals {
    type Item = Duration;

    /// The fraction of time left after the first of N uniformly distributed arrivals is distributed like the maximum of
    /// N uniform samples, that is, like the N-th root of one sample.
    fn next(&mut self) -> Option<Duration> {
        if self.left == 0 {
            return None;
        }
        self.rest *= self.rng.random::<f64>().powf(1.0 / self.left as f64);
        self.left -= 1;
        Some(self.span.mul_f64(1.0 - self.rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_kept_and_the_gaps_are_random() {
        const SPAN: Duration = Duration::from_secs(10);
        let moments: Vec<Duration> = Arrivals::new(10_000, SPAN, 7).collect();
        assert_eq!(moments.len(), 10_000);
        assert!(moments.is_sorted() && moments.iter().all(|moment| *moment <= SPAN));
        assert!(moments.iter().copied().eq(Arrivals::new(10_000, SPAN, 7)));
        assert!(moments.iter().copied().ne(Arrivals::new(10_000, SPAN, 8)));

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
