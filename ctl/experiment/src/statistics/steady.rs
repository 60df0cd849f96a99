//! Checks whether a time series is in a steady state.

use super::{middle, ranks, sorted};

/// Adjacent seconds are autocorrelated, so a long series is reduced to at most this many values.
const PARTS: usize = 20;
/// Maximum ratio between the medians of the two halves.
const MAX_DRIFT: f64 = 1.25;
const SIGNIFICANCE: f64 = 0.01;

/// Returns the medians of both halves if they differ by more than a quarter and the difference is statistically
/// significant.
pub fn halves(values: &[f64]) -> Option<(f64, f64)> {
    let parts: Vec<f64> =
        values.chunks(values.len().div_ceil(PARTS).max(1)).map(|part| middle(&sorted(part))).collect();
    let (first, second) = parts.split_at(parts.len() / 2);
    let allowed = ranks::tail(first.len(), second.len(), SIGNIFICANCE)?;
    let rises = first.iter().flat_map(|first| second.iter().map(move |second| second > first));
    let falls = first.iter().flat_map(|first| second.iter().map(move |second| second < first));
    let fewer = rises.filter(|rises| *rises).count().min(falls.filter(|falls| *falls).count());
    let (before, after) = (middle(&sorted(first)), middle(&sorted(second)));
    let differ = before.max(after) > MAX_DRIFT * before.min(after);
    (differ && fewer <= allowed).then_some((before, after))
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn a_trend_is_seen_and_noise_is_not() {
        let mut random = StdRng::seed_from_u64(3);
        for seconds in [10, 60, 600] {
            let noise: Vec<f64> = (0..seconds).map(|_| 10.0 + 8.0 * random.random::<f64>()).collect();
            assert_eq!(halves(&noise), None, "{seconds} s");
            let rising: Vec<f64> =
                noise.iter().enumerate().map(|(at, value)| value + 40.0 * at as f64 / f64::from(seconds)).collect();
            assert!(halves(&rising).is_some_and(|(before, after)| after > before), "{seconds} s");
        }
        assert_eq!(halves(&[1.0; 10]), None);
        assert_eq!(halves(&[1.0, 9.0]), None, "two values say nothing");
        assert_eq!(halves(&[]), None);
    }
}
