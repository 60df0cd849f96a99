//! The autoscaler loop: adjusts the replica count to the load, for services with `x-autoscale`.
//!
//! It samples the agents' metrics every second and proposes the result of [`Samples::decide`]. A new leader starts
//! without samples, so the count stays until there are metrics again. A load that cannot be measured is recorded with
//! the reason and never guessed. The loop also records the loads, all custom metrics and the proxies' traffic in the
//! [`MetricHistory`].

mod load;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use roster_controller_autoscaler::{Decision, SAMPLE_INTERVAL, Samples};
use roster_controller_core::state::{ClusterState, Service, command::Command};
use roster_model::{
    id::ServiceId,
    spec::{Autoscale, MILLI},
    task::Desired,
    time::Timestamp,
};
use roster_proto::wire::metric_series::Kind;
use roster_util::error::chain;
use tokio::time::{Instant, MissedTickBehavior};

use self::load::{Measurement, Proxied, Sampler};
use super::metric_history::{MetricHistory, Reading};
use crate::{
    cluster::{
        Cluster,
        leadership::{Stopped, whenever_leading},
    },
    nodes::usage::UsageStore,
};

/// Consecutive samples that must agree before users are told that a load cannot be measured, or can be again.
const STABLE_SAMPLES: u32 = 5;

#[derive(Debug)]
pub struct Autoscaler {
    cluster: Cluster,
    usage: Arc<UsageStore>,
    history: Arc<MetricHistory>,
}

/// The current leader's observations of a service.
#[derive(Debug)]
struct ScaledService {
    /// The policy under which the samples were taken.
    autoscale: Autoscale,
    /// When the service was created, because one that is removed and created again between two samples has the same ID.
    created: Timestamp,
    samples: Samples,
    /// Why the load cannot be measured, according to the last sample.
    problem: Option<String>,
    /// The number of consecutive samples with that `problem`, or without one.
    agreeing_samples: u32,
}

impl Autoscaler {
    pub fn new(cluster: Cluster, usage: Arc<UsageStore>, history: Arc<MetricHistory>) -> Self {
        Self { cluster, usage, history }
    }

    /// Runs whenever this controller is the leader, until the store stops.
    pub async fn run(self) {
        whenever_leading(&self.cluster, || self.lead()).await;
    }

    async fn lead(&self) -> Result<(), Stopped> {
        let mut states = self.cluster.watch();
        let mut ticks = tokio::time::interval(SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let leader_since = Instant::now();
        let mut scaled: BTreeMap<ServiceId, ScaledService> = BTreeMap::new();
        self.history.clear();
        loop {
            ticks.tick().await;
            let state = states.borrow().clone();
            for command in self.sample(&state, &mut scaled, leader_since.elapsed()) {
                if let Err(error) = self.cluster.change(command).await {
                    tracing::warn!(error = chain(&error), "could not store an autoscaled replica count; trying again");
                }
            }
            if measured_services(&state).next().is_none() {
                drop(state);
                states.wait_for(|state| measured_services(state).next().is_some()).await.map_err(|_| Stopped)?;
            }
        }
    }

    /// Records one sample of each service, and returns the changes that follow from them.
    fn sample(
        &self,
        state: &ClusterState,
        scaled: &mut BTreeMap<ServiceId, ScaledService>,
        elapsed: Duration,
    ) -> Vec<Command> {
        let clock = self.cluster.clock(state);
        let sampler = Sampler { state, usage: &self.usage, clock: &clock, now: Instant::now() };
        let (mut commands, mut readings) = (Vec::new(), BTreeMap::new());
        let mut before = std::mem::take(scaled);
        for service in measured_services(state) {
            let mut reading = Reading::default();
            for name in service.spec.metrics.keys() {
                reading
                    .values
                    .insert((Kind::Custom, name.clone()), sampler.metric(&service.id, name).map(|metric| metric.sum));
            }
            let proxied = sampler.proxied(service);
            if service.spec.uses_proxy() {
                describe_traffic(&proxied, &mut reading);
            }
            if let Some(autoscale) = &service.spec.autoscale {
                let mut current = match before.remove(&service.id) {
                    Some(existing) if existing.autoscale == *autoscale && existing.created == service.created => {
                        existing
                    }
                    _ => ScaledService::new(autoscale.clone(), service.created),
                };
                let measurement = sampler.measure(service, autoscale, &proxied);
                commands.extend(current.observe(service, &measurement, elapsed));
                current.describe(state, service, measurement, &mut reading);
                scaled.insert(service.id.clone(), current);
            }
            readings.insert(service.id.clone(), reading);
        }
        self.history.record(self.cluster.now(), readings);
        commands
    }
}

fn measured_services(state: &ClusterState) -> impl Iterator<Item = &Arc<Service>> {
    let active = state.services.values().filter(|service| !service.removing && !service.stopped);
    active.filter(|service| {
        service.spec.autoscale.is_some() || !service.spec.metrics.is_empty() || service.spec.uses_proxy()
    })
}

fn describe_traffic(Proxied { traffic, missing }: &Proxied, reading: &mut Reading) {
    let latency = |value: Option<f64>| value.ok_or_else(|| "there were no responses".to_owned());
    let values = [
        (Kind::RequestRate, "requests per second", Ok(traffic.requests as f64 / MILLI as f64)),
        (Kind::ErrorRate, "errors per second", Ok(traffic.errors as f64 / MILLI as f64)),
        (Kind::MeanLatency, "mean latency in ms", latency(traffic.mean_latency())),
        (Kind::P99Latency, "p99 latency in ms", latency(traffic.latency_quantile(0.99))),
    ];
    reading.values.extend(values.map(|(kind, name, value)| ((kind, name.to_owned()), value)));
    if let [node, others @ ..] = &missing[..] {
        let others = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        reading
            .warnings
            .push(format!("the request counts are incomplete: there are no recent ones from {node}{others}"));
    }
}

impl ScaledService {
    fn new(autoscale: Autoscale, created: Timestamp) -> Self {
        Self { autoscale, created, samples: Samples::default(), problem: None, agreeing_samples: 0 }
    }

    /// Records one sample, and returns the commands for a new replica count or a changed measurement problem.
    fn observe(&mut self, service: &Service, measurement: &Measurement, now: Duration) -> Vec<Command> {
        let mut commands = Vec::new();
        let id = || service.id.clone();
        if self.problem != measurement.problem {
            self.problem.clone_from(&measurement.problem);
            self.agreeing_samples = 0;
        }
        self.agreeing_samples = self.agreeing_samples.saturating_add(1);
        if self.agreeing_samples >= STABLE_SAMPLES && self.problem != service.unmeasured {
            commands.push(Command::SetUnmeasured { service: id(), why: self.problem.clone() });
        }
        let (Some(from), Some(load)) = (service.replicas(), measurement.load) else { return commands };
        if let Some(Decision { to, mut why }) = self.samples.decide(&self.autoscale, from, load, now) {
            if let Some(warning) = measurement.warning.as_ref().filter(|_| to > from) {
                why = format!("{why}; {warning}");
            }
            commands.push(Command::Autoscale { service: id(), from, to, why });
        }
        commands
    }

    /// Adds the autoscaler's series and warnings to the reading.
    fn describe(&self, state: &ClusterState, service: &Service, measurement: Measurement, reading: &mut Reading) {
        let desired = f64::from(service.replicas().unwrap_or(0));
        let ready = state
            .tasks_of(&service.id)
            .filter(|task| task.desired == Desired::Run && task.is_up() && !task.is_unknown());
        let values = [
            (Kind::Load, measurement.value),
            (Kind::Target, Ok(desired * self.autoscale.target as f64 / MILLI as f64)),
            (Kind::DesiredReplicas, Ok(desired)),
            (Kind::ReadyReplicas, Ok(ready.count() as f64)),
        ];
        reading.values.extend(values.map(|(kind, value)| ((kind, self.autoscale.load_name()), value)));
        reading.warnings.extend(measurement.warning.into_iter().chain(self.samples.held_because.clone()));
    }
}
