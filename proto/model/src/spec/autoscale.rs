//! Autoscaling: how a service's replica count follows its load (`x-autoscale`).

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use super::{MetricRef, Mode, ServiceSpec, rules::RuleError};

/// The scale of [`Autoscale::target`].
pub const MILLI: u64 = 1_000;
/// Default delay before scaling down.
pub const DOWN_AFTER: Duration = Duration::from_secs(60);
pub const MAX_DOWN_AFTER: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Autoscale {
    pub min: u32,
    pub max: u32,
    pub measure: Measure,
    /// The target per replica, in thousandths of the measure's unit.
    pub target: u64,
    /// How long the load must stay low enough before scaling down.
    pub down_after: Duration,
    /// Set exactly with [`Measure::Metric`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metric: Option<MetricRef>,
}

/// The metric that is measured for each replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Measure {
    /// Percent of its CPU reservation, or else of its limit, or else of one core.
    Cpu,
    /// Percent of its memory reservation, or else of its limit.
    Memory,
    /// Percent of the time in which at least one of its processes waited for a CPU (PSI).
    Pressure,
    /// Requests per second.
    Requests,
    /// Requests in flight.
    Concurrency,
    /// The custom metric [`Autoscale::metric`].
    Metric,
}

impl Measure {
    pub const ALL: [Self; 6] =
        [Self::Cpu, Self::Memory, Self::Pressure, Self::Requests, Self::Concurrency, Self::Metric];

    /// Whether it is measured from the clients' connections.
    pub fn counts_requests(self) -> bool {
        matches!(self, Self::Requests | Self::Concurrency)
    }

    /// The key that has the target in a Compose file.
    pub fn target_key(self) -> &'static str {
        if self == Self::Metric { "target" } else { self.as_str() }
    }

    /// The key in a Compose file.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::Pressure => "pressure",
            Self::Requests => "requests",
            Self::Concurrency => "concurrency",
            Self::Metric => "metric",
        }
    }
}

impl Autoscale {
    /// What is measured, as a label: `requests in flight`, `redis/queue`.
    pub fn load_name(&self) -> String {
        match self.measure {
            Measure::Cpu => "% cpu".to_owned(),
            Measure::Memory => "% memory".to_owned(),
            Measure::Pressure => "% cpu pressure".to_owned(),
            Measure::Requests => "requests per second".to_owned(),
            Measure::Concurrency => "requests in flight".to_owned(),
            Measure::Metric => self.metric.as_ref().map(MetricRef::to_string).unwrap_or_default(),
        }
    }

    /// A load with its unit: `1 request in flight`, `20 of redis/queue`.
    pub fn load_text(&self, thousandths: u64) -> String {
        let (value, name) = (Thousandths(thousandths), self.load_name());
        match self.measure {
            Measure::Requests if thousandths == MILLI => "1 request per second".to_owned(),
            Measure::Concurrency if thousandths == MILLI => "1 request in flight".to_owned(),
            Measure::Metric => format!("{value} of {name}"),
            _ => format!("{value} {name}"),
        }
    }

    /// Returns the conflicts with the rest of the service's spec, each with the key that it concerns. `on_networks`:
    /// the service is attached to networks, and sets no `network_mode`.
    pub fn problems(&self, name: &str, spec: &ServiceSpec, on_networks: bool) -> Vec<(&'static str, RuleError)> {
        let mut found = Vec::new();
        let mut refuse = |key, what: &str, help: &str| found.push((key, RuleError::new(what, help)));
        if self.metric.is_some() != (self.measure == Measure::Metric) {
            refuse("metric", "`metric` does not match the measure", "name a metric only to scale on it");
        }
        if self.max == 0 && self.min == 0 {
            refuse("max", "`max` cannot be 0", "write 1 or more");
        }
        if self.min == 0 && self.metric.as_ref().is_none_or(|metric| metric.service.as_str() == name) {
            refuse(
                "min",
                "`min`: without a replica there is nothing to measure",
                "write 1 or more, or scale on another service's `metric`",
            );
        }
        if self.max < self.min {
            refuse("max", "`max` is less than `min`", "write the larger number as `max`");
        }
        if self.target == 0 {
            refuse(self.measure.target_key(), "the target cannot be 0", "write the target load per replica");
        }
        if self.down_after > MAX_DOWN_AFTER {
            refuse("down_after", "`down_after` is longer than an hour", "write at most 1h");
        }
        let all = "x-autoscale";
        if spec.mode == Mode::Global {
            let what = "`x-autoscale` has no meaning in global mode: one task runs on every node";
            refuse(all, what, "remove `x-autoscale`, or `mode: global`");
        }
        if spec.schedule.is_some() {
            let what = "`x-autoscale` has no meaning for a job: between its runs there is no load";
            refuse(all, what, "remove `x-autoscale`, or `x-schedule`");
        }
        if spec.task.singleton {
            refuse(all, "`x-singleton` allows one replica, but `x-autoscale` adds more", "remove one of the two");
        }
        if self.measure == Measure::Memory && spec.memory_share().is_none() {
            let what = "`memory` is a percentage of the memory reservation or limit, and the service sets neither";
            refuse("memory", what, "set `deploy.resources.limits.memory`");
        }
        if self.measure.counts_requests() && !on_networks {
            let what = "requests are only counted on networks, not with `network_mode`";
            refuse(self.measure.as_str(), what, "remove `network_mode`, or measure `cpu`");
        }
        found
    }
}

impl ServiceSpec {
    /// The custom metric that it is autoscaled on.
    pub fn scaling_metric(&self) -> Option<&MetricRef> {
        self.autoscale.as_ref()?.metric.as_ref()
    }

    /// Whether it has custom metrics, or scales on one or on requests in flight.
    pub fn uses_metrics(&self) -> bool {
        let measure = self.autoscale.as_ref().map(|autoscale| autoscale.measure);
        !self.metrics.is_empty() || matches!(measure, Some(Measure::Concurrency | Measure::Metric))
    }

    /// The amount of CPU that counts as 100%, in billionths of a core.
    pub fn cpu_share(&self) -> u64 {
        let resources = &self.task.resources;
        resources.reservations.nano_cpus.or(resources.limits.nano_cpus).unwrap_or(1_000_000_000)
    }

    /// The amount of memory that counts as 100%, in bytes.
    pub fn memory_share(&self) -> Option<u64> {
        let resources = &self.task.resources;
        resources.reservations.memory.or(resources.limits.memory)
    }

    /// The maximum replica count that this spec allows. `None`: one per node.
    pub fn max_replicas(&self) -> Option<u32> {
        match (self.mode, &self.autoscale) {
            (Mode::Global, _) => None,
            (Mode::Replicated { .. }, Some(autoscale)) => Some(autoscale.max),
            (Mode::Replicated { replicas }, None) => Some(replicas),
        }
    }
}

/// Formats thousandths as a decimal number: `50`, `0.5`.
#[derive(Clone, Copy, Debug)]
pub struct Thousandths(pub u64);

impl fmt::Display for Thousandths {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format!("{}.{:03}", self.0 / MILLI, self.0 % MILLI);
        f.write_str(text.trim_end_matches('0').trim_end_matches('.'))
    }
}

/// `2 to 10 replicas, 50 requests per second per replica`
impl fmt::Display for Autoscale {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {} replicas, {} per replica", self.min, self.max, self.load_text(self.target))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_request_is_singular() {
        let measure = Measure::Concurrency;
        let autoscale = Autoscale { min: 1, max: 3, measure, target: MILLI, down_after: DOWN_AFTER, metric: None };
        assert_eq!(autoscale.to_string(), "1 to 3 replicas, 1 request in flight per replica");
        assert_eq!(autoscale.load_text(1_500), "1.5 requests in flight");
    }
}
