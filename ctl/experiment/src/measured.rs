//! Merges the measurements of several generators and checks them against a limit.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;

use crate::{Limit, Second, statistics::percentile};

/// Sums the generators' results second by second. Merges histograms, because percentiles cannot be combined.
pub fn merged(generators: &[Vec<Second>]) -> Vec<Second> {
    let longest = generators.iter().map(Vec::len).max().unwrap_or_default();
    let of = |at: usize| generators.iter().filter_map(move |seconds| seconds.get(at));
    (0..longest).map(|at| sum(of(at))).collect()
}

fn sum<'s>(seconds: impl Iterator<Item = &'s Second>) -> Second {
    let (mut sent, mut errors, mut latency) = (0, BTreeMap::new(), empty());
    for second in seconds {
        sent += second.sent;
        for (reason, count) in &second.errors {
            *errors.entry(reason.clone()).or_default() += count;
        }
        latency.add(second.latency.histogram()).expect("it grows as needed");
    }
    Second { sent, errors, latency: latency.into() }
}

fn empty() -> Histogram<u64> {
    Histogram::new(3).expect("three digits are few enough")
}

impl Limit {
    /// Whether the requests of these seconds, taken together, meet the limit.
    pub fn is_kept(&self, seconds: &[Second]) -> bool {
        let whole = sum(seconds.iter());
        let failed: u64 = whole.errors.values().sum();
        let latency = whole.latency.histogram();
        whole.sent > 0
            && failed as f64 <= self.errors * whole.sent as f64
            && !latency.is_empty()
            && self.latency.iter().all(|bound| latency.value_at_percentile(bound.percentile) <= bound.micros)
    }

    /// The minimum number of requests needed to evaluate the limit.
    pub fn needed(&self) -> u64 {
        self.latency.iter().map(|bound| percentile::needed(bound.percentile)).max().unwrap_or(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Bound;

    fn second(latencies: &[u64], errors: &[(&str, u64)]) -> Second {
        let mut latency = empty();
        latencies.iter().for_each(|micros| latency.record(*micros).unwrap());
        let errors: BTreeMap<String, u64> = errors.iter().map(|(reason, count)| ((*reason).into(), *count)).collect();
        Second { sent: latencies.len() as u64 + errors.values().sum::<u64>(), errors, latency: latency.into() }
    }

    #[test]
    fn generators_are_added_up_second_by_second() {
        let (one, other) = (second(&[10, 20], &[("timeout", 1)]), second(&[900], &[("timeout", 2), ("refused", 1)]));
        let all = merged(&[vec![one.clone(), one.clone()], vec![other.clone()]]);
        assert_eq!((all.len(), all[0].sent, &all[1]), (2, 7, &one));
        assert_eq!(all[0].errors, [("refused".to_owned(), 1), ("timeout".to_owned(), 3)].into());
        assert_eq!((all[0].latency.histogram().len(), all[0].latency.histogram().max()), (3, 900));
        assert_eq!(merged(&[]), []);
    }

    #[test]
    fn a_limit_is_for_all_requests_together() {
        let limit = |micros, errors| Limit { latency: vec![Bound { percentile: 50.0, micros }], errors };
        let seconds = [second(&[10, 10, 10], &[]), second(&[500], &[("timeout", 1)])];
        assert!(limit(10, 0.2).is_kept(&seconds), "half of them are that fast, and a fifth failed");
        assert!(!limit(9, 0.2).is_kept(&seconds));
        assert!(!limit(10, 0.19).is_kept(&seconds));
        assert!(!limit(10, 1.0).is_kept(&[second(&[], &[("refused", 3)])]), "nothing was answered");
        assert!(!limit(10, 1.0).is_kept(&[]));
        assert_eq!(Limit { latency: vec![Bound { percentile: 99.0, micros: 1 }], errors: 0.0 }.needed(), 299);
    }
}
