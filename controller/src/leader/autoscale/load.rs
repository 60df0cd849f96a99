//! Adds up the agents' samples to a service's load and custom metrics.
//!
//! With `x-balance` or `x-route`, requests are counted by the proxies on the clients' nodes, and those that bypass them
//! at the replicas. The replicas' rates leave out the proxies' packets, so the two are added. A replica's sockets show
//! only that a connection comes from a host, so the higher of that part and the proxies' requests in flight counts.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use roster_controller_autoscaler::{Load, less_busy_half};
use roster_controller_core::state::{ClusterState, Service};
use roster_controller_planner::Clock;
use roster_model::{
    cause::Cause,
    id::{NodeId, ServiceId},
    spec::{Autoscale, MILLI, Measure, MetricRef},
    task::{Desired, Task},
};
use roster_proto::wire::metric_sample::Outcome;
use tokio::time::Instant;

use crate::nodes::usage::{Traffic, UsageSample, UsageStore, WindowUsage};

/// The largest value whose thousandths still fit in a [`Load`].
const MAX_METRIC: f64 = 1e15;
/// Replicas read a shared queue at different times, so their values differ by up to this fraction.
const SHARED_TOLERANCE: f64 = 0.1;

/// The cluster at one point in time.
pub(super) struct Sampler<'a> {
    pub(super) state: &'a ClusterState,
    pub(super) usage: &'a UsageStore,
    pub(super) clock: &'a Clock,
    pub(super) now: Instant,
}

pub(super) struct Measurement {
    /// `None`: the count must not change.
    pub(super) load: Option<Load>,
    /// The total for display, or why there is none.
    pub(super) value: Result<f64, String>,
    /// Why all or part of the load cannot be measured. It is stored, so it must not change from sample to sample.
    pub(super) problem: Option<String>,
    pub(super) warning: Option<String>,
}

/// A custom metric of one service.
pub(super) struct MetricValues {
    pub(super) sum: f64,
    /// One for each replica that has reported. Never empty.
    values: Vec<f64>,
    /// Whether every replica has reported.
    is_complete: bool,
}

/// A service's requests through all nodes' proxies.
#[derive(Default)]
pub(super) struct Proxied<'a> {
    pub(super) traffic: Traffic,
    /// The nodes whose part is unknown.
    pub(super) missing: Vec<&'a NodeId>,
}

impl<'a> Sampler<'a> {
    /// Leaves out the nodes that are Down, which would otherwise prevent scaling down for good, and agents without a
    /// proxy.
    pub(super) fn proxied(&self, service: &Service) -> Proxied<'a> {
        if !service.spec.uses_proxy() {
            return Proxied::default();
        }
        let state = self.state;
        let nodes = state.nodes.keys().filter(|node| state.node_is_ready(node));
        let (traffic, missing) = self.usage.traffic(&service.id, nodes, self.now);
        Proxied { traffic, missing }
    }

    pub(super) fn measure(&self, service: &Service, autoscale: &Autoscale, proxied: &Proxied) -> Measurement {
        match &autoscale.metric {
            Some(metric) => self.custom_load(service, metric, autoscale.target as f64 / MILLI as f64),
            None => self.built_in_load(service, autoscale, proxied),
        }
    }

    /// Fails if the command fails in any replica that has started, because the sum would be wrong.
    pub(super) fn metric(&self, service: &ServiceId, name: &str) -> Result<MetricValues, String> {
        let Some(source) = self.state.services.get(service).filter(|source| source.spec.metrics.contains_key(name))
        else {
            return Err(format!("no service {service} with this metric is deployed"));
        };
        let (mut by_slot, mut is_complete) = (BTreeMap::new(), true);
        for task in
            self.state.tasks_of(service).filter(|task| task.desired == Desired::Run && !task.status.state.is_terminal())
        {
            let Some(node) = &task.node else { continue };
            let has_started = task.status.has_come_up() || task.status.impairment.is_some();
            match self.usage.metric(node, &task.id, name, self.now).filter(|_| has_started) {
                Some(Outcome::Value(value)) => {
                    // A replica has two containers during a start-first update or a move, which may read the same
                    // queue.
                    let highest = by_slot.entry(&task.slot).or_insert(value);
                    *highest = value.max(*highest);
                }
                Some(Outcome::Error(error)) => return Err(format!("{}: {error}", task.name())),
                None => is_complete = false,
            }
        }
        let values = Vec::from_iter(by_slot.into_values());
        is_complete &= values.len() >= source.replicas().unwrap_or(0) as usize;
        let sum: f64 = values.iter().sum();
        if values.is_empty() {
            Err(format!("no replica of {} is up and has reported it", service.name))
        } else if !(-MAX_METRIC..=MAX_METRIC).contains(&sum) {
            Err(format!("{sum:e} is out of range; the limit is {MAX_METRIC:e}"))
        } else {
            Ok(MetricValues { sum, values, is_complete })
        }
    }

    fn custom_load(&self, service: &Service, metric: &MetricRef, target: f64) -> Measurement {
        let source = ServiceId::new(service.id.stack.clone(), metric.service.clone());
        let unknown = |error| Measurement {
            load: None,
            value: Err(error),
            problem: Some(format!("{metric} has no usable value")),
            warning: None,
        };
        let MetricValues { sum, values, is_complete } = match self.metric(&source, &metric.name) {
            // Scripts often print -1 for an error.
            Ok(MetricValues { sum, .. }) if sum < 0.0 => return unknown(format!("it is negative: {sum}")),
            Ok(values) => values,
            Err(error) => return unknown(error),
        };
        let mut load = Load { total: (sum * MILLI as f64).round() as u64, ..Load::default() };
        let mut warning = None;
        if source == service.id {
            (load.measured, load.unplaced) = (values.len() as u32, self.unplaced(service));
            warning = looks_shared(&values, target).then(|| {
                format!(
                    "all {} replicas report about the same {metric}. If they read one shared queue, the sum counts it \
                     once for each: move the metric to a service with one replica, such as the queue's",
                    values.len()
                )
            });
        } else if is_complete {
            // An incomplete sum leaves all replicas unmeasured, so it can add replicas, but not remove any.
            load.measured = service.replicas().unwrap_or(0);
        } else {
            warning = Some(format!("no replica is removed until all replicas of {} report {metric}", metric.service));
        }
        Measurement { load: Some(load), value: Ok(sum), problem: None, warning }
    }

    fn built_in_load(&self, service: &Service, autoscale: &Autoscale, proxied: &Proxied) -> Measurement {
        let Self { state, now, .. } = *self;
        let (mut load, mut from_hosts, mut problem) = (Load::default(), 0u64, None);
        let mut replica_loads = Vec::new();
        let monitor = service.update_policy().monitor;
        for task in state.tasks_of(&service.id).filter(|task| self.counts_toward_load(task, monitor)) {
            let Some(node) = &task.node else { continue };
            match self.usage.task_usage(node, &task.id, now) {
                UsageSample::Measured(usage) => {
                    let task_load = replica_load(service, autoscale.measure, usage);
                    replica_loads.push(task_load);
                    load.total = load.total.saturating_add(task_load);
                    load.measured += 1;
                    let in_flight = self.usage.in_flight(node, &task.id, now);
                    for (total, count) in [&mut load.in_flight, &mut from_hosts].into_iter().zip(in_flight) {
                        *total = total.saturating_add(count.saturating_mul(MILLI));
                    }
                }
                UsageSample::Missing(reason) => {
                    problem = problem.or_else(|| Some(format!("{} on {node}: {reason}", task.name())))
                }
                UsageSample::Unknown => {}
            }
        }
        (load.less_busy_half, load.rates) = (less_busy_half(&mut replica_loads), proxied.traffic.rates());
        let refusals = self.usage.refusal_rate(&service.id, now);
        if autoscale.measure == Measure::Requests {
            load.total = load.total.saturating_add(refusals);
        }
        add_proxied(&mut load, autoscale.measure, &proxied.traffic, from_hosts);
        let value = match load {
            Load { measured: 0, total: 0, .. } => Err("no replica has been measured".to_owned()),
            _ => Ok(load.total as f64 / MILLI as f64),
        };
        // Refused requests are never in flight, so the replicas do not show the demand.
        let hides_demand = autoscale.measure == Measure::Concurrency && (refusals > 0 || proxied.traffic.refused > 0);
        let lacks_proxy_reports = autoscale.measure.counts_requests() && !proxied.missing.is_empty();
        // With no replica counted as measured, the autoscaler may add replicas, but removes none.
        if hides_demand || lacks_proxy_reports {
            load.measured = 0;
        }
        load.unplaced = self.unplaced(service);
        Measurement { load: Some(load), value, problem, warning: None }
    }

    /// A replica counts once it has been up for `monitor`. One that has stopped being ready or healthy still counts, or
    /// an overloaded service would never be scaled up.
    fn counts_toward_load(&self, task: &Task, monitor: Duration) -> bool {
        let has_lasted = task.status.has_come_up() && self.clock.since_transition(task) >= monitor;
        let is_on_ready_node = task.node.as_ref().is_some_and(|node| self.state.node_is_ready(node));
        task.desired == Desired::Run && is_on_ready_node && (has_lasted || task.status.impairment.is_some())
    }

    fn unplaced(&self, service: &Service) -> u32 {
        let fits_nowhere =
            |task: &&Arc<Task>| task.desired == Desired::Run && matches!(task.status.cause, Some(Cause::NoNode { .. }));
        self.state.tasks_of(&service.id).filter(fits_nowhere).count().try_into().unwrap_or(u32::MAX)
    }
}

/// `from_hosts` is the part of the replicas' requests in flight that may have come from the proxies.
fn add_proxied(load: &mut Load, measure: Measure, traffic: &Traffic, from_hosts: u64) {
    let unseen = traffic.in_flight.saturating_mul(MILLI).saturating_sub(from_hosts);
    load.in_flight = load.in_flight.saturating_add(unseen);
    match measure {
        Measure::Requests => load.total = load.total.saturating_add(traffic.requests),
        Measure::Concurrency => load.total = load.total.saturating_add(unseen),
        Measure::Cpu | Measure::Memory | Measure::Pressure | Measure::Metric => {}
    }
}

/// Whether the replicas seem to report one shared value. Evenly balanced ones are similar too, but reach the target.
fn looks_shared(values: &[f64], target: f64) -> bool {
    let lowest = values.iter().copied().fold(f64::INFINITY, f64::min);
    let tolerance = if lowest > target { SHARED_TOLERANCE } else { 0.0 };
    values.len() > 1 && lowest > 0.0 && values.iter().all(|value| *value <= lowest * (1.0 + tolerance))
}

/// One replica's load, in thousandths like the target.
fn replica_load(service: &Service, measure: Measure, usage: WindowUsage) -> u64 {
    let percent =
        |thousandths: u128, whole: u64| u64::try_from(thousandths * 100 / u128::from(whole.max(1))).unwrap_or(u64::MAX);
    match measure {
        // CPU nanoseconds per second are billionths of a core.
        Measure::Cpu => percent(usage.rate.into(), service.spec.cpu_share()),
        Measure::Memory => {
            let bytes = u128::from(usage.last) * u128::from(MILLI);
            service.spec.memory_share().map_or(0, |share| percent(bytes, share))
        }
        // Microseconds per second.
        Measure::Pressure => percent(usage.rate.into(), 1_000_000),
        Measure::Requests => usage.rate,
        Measure::Concurrency | Measure::Metric => usage.last.saturating_mul(MILLI),
    }
}

#[cfg(test)]
mod tests;
