//! The ratio of two capacities, with a confidence interval.

use super::{Interval, middle, ranks, sorted};

/// Significance level: the fraction of comparisons of equal systems that report a difference.
const SIGNIFICANCE: f64 = 0.05;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Ratio {
    /// The ratio of the medians.
    pub value: f64,
    /// `None` if there are too few runs; each side needs four.
    pub interval: Option<Interval>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    More,
    Less,
    CannotTell,
}

impl Ratio {
    pub fn verdict(&self) -> Difference {
        match self.interval {
            Some(Interval { low, .. }) if low > 1.0 => Difference::More,
            Some(Interval { high, .. }) if high < 1.0 => Difference::Less,
            _ => Difference::CannotTell,
        }
    }
}

/// Returns `None` if either sample is empty or the baseline's median is zero.
///
/// The interval is the Hodges-Lehmann one: from the sorted ratios of all pairs, it drops as many at each end as the
/// rank test allows. This keeps the error rate for any distribution and needs no random numbers.
pub fn ratio(of: &[f64], to: &[f64]) -> Option<Ratio> {
    let (of, to) = (sorted(of), sorted(to));
    if of.is_empty() || to.is_empty() || middle(&to) <= 0.0 {
        return None;
    }
    let value = middle(&of) / middle(&to);
    let interval = ranks::tail(of.len(), to.len(), SIGNIFICANCE).map(|left_out| {
        let mut pairs: Vec<f64> = of.iter().flat_map(|of| to.iter().map(|to| of_pair(*of, *to))).collect();
        pairs.sort_by(f64::total_cmp);
        // With many runs, the ratio of the medians may lie just outside the interval.
        Interval { low: pairs[left_out].min(value), high: pairs[pairs.len() - 1 - left_out].max(value) }
    });
    Some(Ratio { value, interval })
}

/// The ratio of one pair. Runs with zero capacity count too, so 0/0 is 1.
fn of_pair(of: f64, to: f64) -> f64 {
    if of == to { 1.0 } else { of / to }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    /// Realistic capacities: mostly close to the best, occasionally far below it.
    fn capacities(random: &mut StdRng, best: f64) -> Vec<f64> {
        (0..6).map(|_| best * (1.0 + 0.05 * random.random::<f64>().max(1e-9).ln())).collect()
    }

    fn called_different(random: &mut StdRng, times: usize, better: f64) -> usize {
        let different = |_: &usize| {
            let ratio = ratio(&capacities(random, 1000.0 * better), &capacities(random, 1000.0)).unwrap();
            ratio.verdict() != Difference::CannotTell
        };
        (0..times).filter(different).count()
    }

    #[test]
    fn equal_systems_are_seldom_called_different() {
        let mut random = StdRng::seed_from_u64(1);
        assert!(called_different(&mut random, 20, 1.0) <= 2);
        let of_many = called_different(&mut random, 2000, 1.0);
        assert!(of_many <= 2000 / 20, "{of_many} of 2000");
    }

    #[test]
    fn what_differs_is_found() {
        let found = called_different(&mut StdRng::seed_from_u64(2), 200, 1.2);
        assert!(found >= 170, "{found} of 200");
    }

    #[test]
    fn few_runs_are_inconclusive() {
        let few = ratio(&[20.0, 21.0], &[10.0, 10.0, 10.0]).unwrap();
        assert_eq!((few.value, few.interval, few.verdict()), (2.05, None, Difference::CannotTell));
        assert_eq!(ratio(&[1.0], &[0.0]), None);
    }

    #[test]
    fn runs_with_zero_capacity_count() {
        let half = [0.0, 0.0, 0.0, 20.0, 20.0, 20.0];
        assert_eq!(ratio(&half, &[10.0; 6]).unwrap().verdict(), Difference::CannotTell);
        assert_eq!(ratio(&[10.0; 6], &half).unwrap().interval, Some(Interval { low: 0.5, high: f64::INFINITY }));
    }
}
