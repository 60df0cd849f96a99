//! Merges the measurements of several generators and checks them against a limit.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;

use crate::{
    Latency, Limit, Second,
    line::{End, SATURATED_GENERATOR},
    statistics::percentile,
};

/// Sums the generators' results second by second. Merges histograms, because percentiles cannot be combined.
pub fn merged(generators: &[Vec<Second>]) -> Vec<Second> {
    let longest = generators.iter().map(Vec::len).max().unwrap_or_default();
    let of = |at: usize| generators.iter().filter_map(move |seconds| seconds.get(at));
    (0..longest).map(|at| sum(of(at))).collect()
}

fn sum<'s>(seconds: impl Iterator<Item = &'s Second>) -> Second {
    let (mut sent, mut errors, mut latency) = (0, BTreeMap::new(), empty());
    let mut failing: Option<(u16, u16)> = None;
    for second in seconds {
        failing = failing.into_iter().chain(second.failing).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
        sent += second.sent;
        for (reason, count) in &second.errors {
            *errors.entry(reason.clone()).or_default() += count;
        }
        latency.add(second.latency.histogram()).expect("it grows as needed");
    }
    Second { sent, errors, latency: latency.into(), failing }
}

fn empty() -> Histogram<u64> {
    Histogram::new(3).expect("three digits are few enough")
}

impl Limit {
    /// Whether the requests of these seconds, taken together, meet the limit.
    pub fn is_kept(&self, seconds: &[Second]) -> bool {
        self.is_kept_with(seconds, |_| 0)
    }

    /// Whether a generator's lateness may be the only reason why these seconds missed the limit.
    ///
    /// A generator that is late in sending is as late in reading responses, so each bound is relaxed by twice its delay.
    /// That is the delay of the slower half of the requests above the bound's percentile: p75 for p50, p99.5 for p99.
    pub fn may_be_missed_by(&self, seconds: &[Second], generator: &End) -> bool {
        let delays = generator.delays.as_ref().map(Latency::histogram);
        let delay = |percentile: f64| {
            delays.as_ref().map_or(generator.late, |delays| delays.value_at_percentile(50.0 + percentile / 2.0))
        };
        generator.busy > SATURATED_GENERATOR || self.is_kept_with(seconds, |percentile| 2 * delay(percentile))
    }

    /// `slack` gives the microseconds to add to the bound of a percentile.
    fn is_kept_with(&self, seconds: &[Second], slack: impl Fn(f64) -> u64) -> bool {
        let whole = sum(seconds.iter());
        let failed: u64 = whole.errors.values().sum();
        let latency = whole.latency.histogram();
        whole.sent > 0
            && failed as f64 <= self.errors * whole.sent as f64
            && !latency.is_empty()
            && self.latency.iter().all(|bound| {
                latency.value_at_percentile(bound.percentile) <= bound.micros.saturating_add(slack(bound.percentile))
            })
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
        Second {
            sent: latencies.len() as u64 + errors.values().sum::<u64>(),
            errors,
            latency: latency.into(),
            failing: None,
        }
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
    fn lateness_counts_only_if_it_could_have_decided_the_step() {
        let limit = Limit { latency: vec![Bound { percentile: 50.0, micros: 1000 }], errors: 0.0 };
        let generator = |delays: &[u64], busy| {
            let delays = Some(second(delays, &[]).latency);
            End { end: true, late: 0, delays, busy, completed: 0, connections: 1, limited: None }
        };
        let slow = [second(&[1500; 36], &[])];
        let one_was_late = [[10; 35].as_slice(), &[10_100]].concat();
        assert!(!limit.may_be_missed_by(&slow, &generator(&one_was_late, 0.01)));
        assert!(limit.may_be_missed_by(&slow, &generator(&[300; 36], 0.01)));
        assert!(limit.may_be_missed_by(&slow, &generator(&[10; 36], 0.9)), "its thread was saturated");
        let failing = [second(&[1500], &[("refused", 1)])];
        assert!(!limit.may_be_missed_by(&failing, &generator(&[300; 36], 0.01)), "lateness refuses no connection");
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
