//! Recent resource usage that agents report for their hosts and for some tasks. Kept in memory only.
//!
//! A new leader starts without data, and stale data is ignored: a metric is available only if fresh samples cover its
//! whole window.

mod proxy;

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use parking_lot::Mutex;
use roster_controller_autoscaler::TASK_WINDOW;
use roster_model::{
    collect::CollectBTree,
    id::{NodeId, ServiceId, TaskId},
    spec::MILLI,
};
use roster_proto::wire::{self, metric_sample::Outcome, task_figure};
use tokio::time::Instant;

use self::proxy::ProxySamples;
pub(crate) use self::proxy::Traffic;

pub(crate) const HOST_WINDOW: Duration = Duration::from_secs(30);
/// Tolerance for jitter: agents report every second, but not to the millisecond.
const SLACK: Duration = Duration::from_millis(600);
/// A node's samples are stale after this long without a report.
const STALE_AFTER: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub struct UsageStore(Mutex<BTreeMap<NodeId, NodeSamples>>);

/// The samples from one node.
#[derive(Debug)]
struct NodeSamples {
    received_at: Instant,
    cpu: Series,
    memory: Series,
    tasks: BTreeMap<TaskId, Result<Series, String>>,
    /// Refused connections.
    refused: BTreeMap<ServiceId, Series>,
    /// Requests in flight, by task.
    in_flight: BTreeMap<String, u64>,
    in_flight_from_hosts: BTreeMap<String, u64>,
    proxy: ProxySamples,
    /// Custom metrics, by task and name.
    metrics: BTreeMap<(String, String), Outcome>,
}

/// Time series of one metric: the time since the host's boot, with the usage up to then.
#[derive(Clone, Debug, Default)]
struct Series<T = u64>(VecDeque<(Duration, T)>);

/// What is known about one task's usage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum UsageSample {
    Measured(WindowUsage),
    /// No samples yet, or no fresh ones.
    Unknown,
    /// The metric is unavailable, for this reason.
    Missing(String),
}

/// Usage over a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WindowUsage {
    /// Increase per second, in thousandths.
    pub(crate) rate: u64,
    /// The latest value.
    pub(crate) last: u64,
}

impl UsageStore {
    pub fn record(&self, node: &NodeId, report: wire::Figures) {
        self.record_at(node, report, Instant::now());
    }

    fn record_at(&self, node: &NodeId, report: wire::Figures, now: Instant) {
        let mut all = self.0.lock();
        all.retain(|_, reported| reported.received_at + HOST_WINDOW > now);
        let at = Duration::from_micros(report.at);
        let samples = all.entry(node.clone()).or_insert_with(|| NodeSamples {
            received_at: now,
            cpu: Series::default(),
            memory: Series::default(),
            tasks: BTreeMap::new(),
            refused: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            in_flight_from_hosts: BTreeMap::new(),
            proxy: ProxySamples::default(),
            metrics: BTreeMap::new(),
        });
        samples.received_at = now;
        samples.in_flight = report.in_flight;
        samples.in_flight_from_hosts = report.in_flight_from_hosts;
        samples.proxy.record(at, report.proxy);
        samples.metrics = report
            .metrics
            .into_iter()
            .filter_map(|sample| Some(((sample.task, sample.name), sample.outcome?)))
            .collect_map();
        for (series, figure) in [(&mut samples.cpu, report.cpu), (&mut samples.memory, report.memory)] {
            match figure {
                Some(figure) => series.push(at, figure, HOST_WINDOW),
                None => *series = Series::default(),
            }
        }
        samples.record_tasks(at, report.tasks);
        let mut before = std::mem::take(&mut samples.refused);
        for (service, count) in report.refused {
            let Ok(service) = service.parse() else { continue };
            let mut series = before.remove(&service).unwrap_or_default();
            series.push(at, count, TASK_WINDOW);
            samples.refused.insert(service, series);
        }
    }

    /// The connections per second that all hosts refuse for the service, in thousandths.
    pub(crate) fn refusal_rate(&self, service: &ServiceId, now: Instant) -> u64 {
        let all = self.0.lock();
        let fresh = all.values().filter(|samples| samples.is_fresh(now));
        let usage = fresh.filter_map(|samples| samples.refused.get(service)?.over(TASK_WINDOW));
        usage.map(|usage| usage.rate).fold(0, u64::saturating_add)
    }

    pub(crate) fn task_usage(&self, node: &NodeId, task: &TaskId, now: Instant) -> UsageSample {
        let all = self.0.lock();
        match all.get(node).filter(|samples| samples.is_fresh(now)).and_then(|reported| reported.tasks.get(task)) {
            Some(Ok(series)) => series.over(TASK_WINDOW).map_or(UsageSample::Unknown, UsageSample::Measured),
            Some(Err(reason)) => UsageSample::Missing(reason.clone()),
            None => UsageSample::Unknown,
        }
    }

    /// A task's requests in flight according to its sockets: all, and those that may have come from a proxy.
    pub(crate) fn in_flight(&self, node: &NodeId, task: &TaskId, now: Instant) -> [u64; 2] {
        let all = self.0.lock();
        let Some(samples) = all.get(node).filter(|samples| samples.is_fresh(now)) else { return [0, 0] };
        [&samples.in_flight, &samples.in_flight_from_hosts].map(|counts| counts.get(task.as_str()).map_or(0, |n| *n))
    }

    /// The service's requests through the proxies of these nodes, and the nodes that lack fresh samples.
    pub(crate) fn traffic<'a>(
        &self,
        service: &ServiceId,
        nodes: impl Iterator<Item = &'a NodeId>,
        now: Instant,
    ) -> (Traffic, Vec<&'a NodeId>) {
        let (all, service) = (self.0.lock(), service.to_string());
        let (mut traffic, mut missing) = (Traffic::default(), Vec::new());
        for node in nodes {
            match all.get(node) {
                Some(samples) if samples.is_fresh(now) && samples.proxy.add_to(&mut traffic, &service) => {}
                _ => missing.push(node),
            }
        }
        (traffic, missing)
    }

    pub(crate) fn metric(&self, node: &NodeId, task: &TaskId, name: &str, now: Instant) -> Option<Outcome> {
        let key = (task.to_string(), name.to_owned());
        self.0.lock().get(node).filter(|samples| samples.is_fresh(now))?.metrics.get(&key).cloned()
    }

    /// A host's CPU usage, in nanoseconds, and its memory usage.
    pub(crate) fn host_usage(&self, node: &NodeId, now: Instant) -> Option<(WindowUsage, WindowUsage)> {
        let all = self.0.lock();
        let reported = all.get(node).filter(|samples| samples.is_fresh(now))?;
        Some((reported.cpu.over(HOST_WINDOW)?, reported.memory.over(HOST_WINDOW)?))
    }
}

impl NodeSamples {
    fn is_fresh(&self, now: Instant) -> bool {
        self.received_at + STALE_AFTER > now
    }

    /// Continues the series of the reported tasks, and drops those of all others.
    fn record_tasks(&mut self, at: Duration, reports: Vec<wire::TaskFigure>) {
        let mut previous = std::mem::take(&mut self.tasks);
        for report in reports {
            let (Ok(task), Some(sample)) = (TaskId::new(report.task), report.figure) else { continue };
            let series = match sample {
                task_figure::Figure::Missing(reason) => Err(reason),
                task_figure::Figure::Value(value) => {
                    let mut series = previous.remove(&task).and_then(Result::ok).unwrap_or_default();
                    series.push(at, value, TASK_WINDOW);
                    Ok(series)
                }
            };
            self.tasks.insert(task, series);
        }
    }
}

impl<T> Series<T> {
    fn push(&mut self, at: Duration, value: T, window: Duration) {
        // The host has rebooted, or another host reports for the node.
        if self.0.back().is_some_and(|(last, _)| *last >= at) {
            self.0.clear();
        }
        self.0.push_back((at, value));
        while self.0.get(1).is_some_and(|(second, _)| *second + window <= at) {
            self.0.pop_front();
        }
    }

    /// The first and the last sample of the last `window`, and the time between them. `None` if the samples do not
    /// cover it.
    fn window(&self, window: Duration) -> Option<(&T, &T, Duration)> {
        let (end, last) = self.0.back()?;
        let (begin, first) = self.0.iter().rev().find(|(at, _)| *at + window <= *end + SLACK)?;
        (begin < end).then(|| (first, last, *end - *begin))
    }
}

impl Series {
    /// Usage over the last `window`.
    fn over(&self, window: Duration) -> Option<WindowUsage> {
        let (&first, &last, elapsed) = self.window(window)?;
        Some(WindowUsage { rate: rate(first, last, elapsed), last })
    }
}

/// A counter's increase per second, in thousandths.
fn rate(first: u64, last: u64, elapsed: Duration) -> u64 {
    // A counter that decreased was reset, so the earlier growth is unknown.
    let grown = u128::from(last.saturating_sub(first));
    u64::try_from(grown * 1_000_000 * u128::from(MILLI) / elapsed.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reported(seconds: u64, value: u64) -> wire::Figures {
        let figure = Some(task_figure::Figure::Value(value));
        let tasks = vec![wire::TaskFigure { task: "t".to_owned(), figure }];
        wire::Figures {
            at: seconds * 1_000_000,
            cpu: Some(seconds * 500_000_000),
            memory: Some(7),
            tasks,
            refused: [("s/web".to_owned(), value)].into(),
            ..wire::Figures::default()
        }
    }

    #[test]
    fn rates_use_only_fresh_samples_of_the_window() {
        let (store, start) = (UsageStore::default(), Instant::now());
        let (node, task) = ("vm1".parse().expect("a name"), "t".parse().expect("an id"));
        let usage_at = |seconds| store.task_usage(&node, &task, start + Duration::from_secs(seconds));
        for (second, value) in [(0, 0), (1, 10), (2, 20), (3, 120), (4, 220)] {
            store.record_at(&node, reported(100 + second, value), start + Duration::from_secs(second));
            let rate = match second {
                0 | 1 => UsageSample::Unknown,
                2 => UsageSample::Measured(WindowUsage { rate: 10_000, last: 20 }),
                3 => UsageSample::Measured(WindowUsage { rate: 55_000, last: 120 }),
                _ => UsageSample::Measured(WindowUsage { rate: 100_000, last: 220 }),
            };
            assert_eq!(usage_at(second), rate, "after {second} s");
        }
        let refusals = |seconds| store.refusal_rate(&"s/web".parse().unwrap(), start + Duration::from_secs(seconds));
        assert_eq!([4, 7].map(refusals), [100_000, 0]);
        assert_eq!(usage_at(7), UsageSample::Unknown, "the node is silent");
        assert_eq!(store.host_usage(&node, start + Duration::from_secs(4)), None, "not for long enough");
        // The host has rebooted.
        store.record_at(&node, reported(3, 5), start + Duration::from_secs(8));
        assert_eq!(usage_at(8), UsageSample::Unknown);
        for second in 4..40 {
            store.record_at(&node, reported(second, 5), start + Duration::from_secs(5 + second));
        }
        let (cpu, memory) = store.host_usage(&node, start + Duration::from_secs(44)).expect("for long enough");
        assert_eq!((cpu.rate, memory.last), (500_000_000 * MILLI, 7));
        store.record_at(&node, wire::Figures { cpu: None, ..reported(41, 5) }, start + Duration::from_secs(45));
        assert_eq!(store.host_usage(&node, start + Duration::from_secs(45)), None, "it cannot say");

        let figure = Some(task_figure::Figure::Missing("no PSI".to_owned()));
        let missing = wire::TaskFigure { task: "t".to_owned(), figure };
        let missing = wire::Figures { at: 50_000_000, tasks: vec![missing], ..wire::Figures::default() };
        store.record_at(&node, missing, start + Duration::from_secs(45));
        assert_eq!(usage_at(45), UsageSample::Missing("no PSI".to_owned()));
    }
}
