//! Turns the counters of the nodes' HTTP proxies into a service's request rate, error rate and latency.

use std::{collections::BTreeMap, time::Duration};

use roster_controller_autoscaler::Rates;
use roster_proto::wire::{self, proxy_figures::Service as Counters};

use super::{Series, TASK_WINDOW, rate};

/// The recent reports of one node's proxy.
#[derive(Debug, Default)]
pub(super) struct ProxySamples(Series<wire::ProxyFigures>);

/// A service's requests through one or more proxies. Rates are per second, in thousandths.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Traffic {
    pub(crate) requests: u64,
    pub(crate) errors: u64,
    pub(crate) refused: u64,
    /// The latest count.
    pub(crate) in_flight: u64,
    /// The rate of responses by their bucket's upper bound in microseconds. The last bucket has `u64::MAX`.
    latencies: BTreeMap<u64, u64>,
    /// The rate at which the sum of the latencies grows, in microseconds.
    latency_sum: u64,
}

impl ProxySamples {
    pub(super) fn record(&mut self, at: Duration, report: Option<wire::ProxyFigures>) {
        // The counters of two processes cannot be compared.
        if self.0.0.back().map(|(_, last)| last.instance) != report.as_ref().map(|report| report.instance) {
            self.0.0.clear();
        }
        if let Some(report) = report {
            self.0.push(at, report, TASK_WINDOW);
        }
    }

    /// Adds this proxy's part to `traffic`. Returns false if the samples do not cover the window.
    pub(super) fn add_to(&self, traffic: &mut Traffic, service: &str) -> bool {
        let Some((first, last, elapsed)) = self.0.window(TASK_WINDOW) else { return false };
        let Some(latest) = last.services.get(service) else { return true };
        let unused = Counters::default();
        let before = first.services.get(service).unwrap_or(&unused);
        let add = |total: &mut u64, before, latest| *total = total.saturating_add(rate(before, latest, elapsed));
        add(&mut traffic.requests, before.requests, latest.requests);
        add(&mut traffic.errors, before.errors, latest.errors);
        add(&mut traffic.refused, before.refused, latest.refused);
        add(&mut traffic.latency_sum, before.latency_sum, latest.latency_sum);
        for (index, (bound, count)) in last.latency_bounds.iter().zip(&latest.latencies).enumerate() {
            add(
                traffic.latencies.entry(*bound).or_default(),
                before.latencies.get(index).copied().unwrap_or(0),
                *count,
            );
        }
        traffic.in_flight = traffic.in_flight.saturating_add(latest.in_flight);
        true
    }
}

impl Traffic {
    fn responses(&self) -> f64 {
        self.latencies.values().map(|count| *count as f64).sum()
    }

    /// `None` if no request passes the proxies.
    pub(crate) fn rates(&self) -> Option<Rates> {
        let (requests, errors) = (self.requests, self.errors);
        let successes = (self.responses() as u64).saturating_sub(errors);
        (requests > 0 || self.in_flight > 0).then_some(Rates { requests, successes, errors })
    }

    /// In milliseconds. `None` without responses.
    pub(crate) fn mean_latency(&self) -> Option<f64> {
        (self.responses() > 0.0).then(|| self.latency_sum as f64 / self.responses() / 1e3)
    }

    /// In milliseconds, interpolated within its bucket as by Prometheus's `histogram_quantile`. `None` without
    /// responses.
    pub(crate) fn latency_quantile(&self, quantile: f64) -> Option<f64> {
        let (mut rank, mut lower) = (quantile * self.responses(), 0.0);
        for (&bound, &count) in &self.latencies {
            let (upper, count) = (if bound == u64::MAX { lower } else { bound as f64 / 1e3 }, count as f64);
            if count > 0.0 && rank <= count {
                return Some(lower + (upper - lower) * rank / count);
            }
            (rank, lower) = (rank - count, upper);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After `second` seconds with 9 responses of 5 ms and one error of 55 ms in each.
    fn report_after(instance: u64, second: u64) -> wire::ProxyFigures {
        let counters = Counters {
            requests: 10 * second,
            errors: second,
            refused: 0,
            in_flight: 3,
            latencies: vec![9 * second, second, 0],
            latency_sum: 100_000 * second,
        };
        let services = (second > 0).then(|| ("s/web".to_owned(), counters)).into_iter().collect();
        wire::ProxyFigures { instance, services, latency_bounds: vec![10_000, 100_000, u64::MAX] }
    }

    #[test]
    fn the_traffic_of_several_proxies_is_summed() {
        let mut samples = ProxySamples::default();
        for second in 0..3 {
            samples.record(Duration::from_secs(100 + second), Some(report_after(1, second)));
        }
        let mut traffic = Traffic::default();
        assert!(samples.add_to(&mut traffic, "s/idle"));
        assert_eq!(
            (&traffic, traffic.mean_latency(), traffic.latency_quantile(0.99)),
            (&Traffic::default(), None, None)
        );

        assert!(samples.add_to(&mut traffic, "s/web") && samples.add_to(&mut traffic, "s/web"));
        assert_eq!((traffic.requests, traffic.errors, traffic.in_flight), (20_000, 2_000, 6));
        assert_eq!(traffic.rates(), Some(Rates { requests: 20_000, successes: 18_000, errors: 2_000 }));
        assert_eq!(Traffic::default().rates(), None);
        assert_eq!((traffic.mean_latency(), traffic.latency_quantile(0.99)), (Some(10.0), Some(91.0)));
        traffic.latencies.insert(u64::MAX, 5_000);
        assert_eq!(traffic.latency_quantile(0.99), Some(100.0), "the last bucket has no upper bound");
    }

    #[test]
    fn a_new_process_or_a_missing_report_makes_the_rate_unknown_for_one_window() {
        let mut samples = ProxySamples::default();
        let reports = [Some((1, 50)), Some((1, 51)), Some((1, 52)), Some((2, 1)), Some((2, 2)), Some((2, 3)), None];
        let mut rates = Vec::new();
        for (at, report) in (100..).zip(reports) {
            samples.record(Duration::from_secs(at), report.map(|(instance, second)| report_after(instance, second)));
            let mut traffic = Traffic::default();
            rates.push(samples.add_to(&mut traffic, "s/web").then_some(traffic.requests));
        }
        assert_eq!(rates, [None, None, Some(10_000), None, None, Some(10_000), None]);
    }
}
