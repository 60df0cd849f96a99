//! The sample median and a distribution-free confidence interval for the true median.

use super::{Interval, middle, sorted};

/// Minimum confidence level: that of the range from minimum to maximum of five runs. Fewer runs give no useful
/// interval.
const MIN_CONFIDENCE: f64 = 0.9375;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Median {
    pub value: f64,
    /// `None` if there are too few runs.
    pub interval: Option<Interval>,
    /// The probability that the interval contains the true median; 0 if there is no interval.
    pub confidence: f64,
}

/// Returns `None` if there are no values.
pub fn median(values: &[f64]) -> Option<Median> {
    let sorted = sorted(values);
    let last = sorted.len().checked_sub(1)?;
    let value = middle(&sorted);
    Some(match ranks(sorted.len()) {
        Some((left_out, confidence)) => {
            let interval = Interval { low: sorted[left_out], high: sorted[last - left_out] };
            Median { value, interval: Some(interval), confidence }
        }
        None => Median { value, interval: None, confidence: 0.0 },
    })
}

/// How many values may be dropped at each end of the sorted sample, and the resulting confidence level.
///
/// Each value is below the true median with probability 1/2 for any distribution, so the number of such values is
/// binomial.
fn ranks(count: usize) -> Option<(usize, f64)> {
    let mut chance = 0.5_f64.powi(count as i32);
    let mut outside = 0.0;
    let mut found = None;
    for below in 0..count.div_ceil(2) {
        outside += 2.0 * chance;
        if 1.0 - outside < MIN_CONFIDENCE {
            break;
        }
        found = Some((below, 1.0 - outside));
        chance *= (count - below) as f64 / (below + 1) as f64;
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_are_those_of_the_binomial() {
        for (count, wanted) in [
            (1, None),
            (4, None),
            (5, Some((0, 0.9375))),
            (6, Some((0, 0.96875))),
            (8, Some((0, 0.9921875))),
            (9, Some((1, 0.9609375))),
            (20, Some((5, 0.9586105))),
        ] {
            let found = ranks(count);
            assert_eq!(found.map(|found| found.0), wanted.map(|wanted| wanted.0), "{count}");
            if let (Some(found), Some(wanted)) = (found, wanted) {
                assert!((found.1 - wanted.1).abs() < 1e-6, "{count}: {found:?}");
            }
        }
        assert!(ranks(1000).is_some_and(|(left_out, _)| left_out > 450));
    }

    #[test]
    fn median_of_small_and_larger_samples() {
        assert_eq!(median(&[]), None);
        assert_eq!(median(&[3.0, 1.0]).unwrap(), Median { value: 2.0, interval: None, confidence: 0.0 });
        let of_five = median(&[5.0, 1.0, 4.0, 2.0, 3.0]).unwrap();
        assert_eq!((of_five.value, of_five.interval), (3.0, Some(Interval { low: 1.0, high: 5.0 })));
    }
}
