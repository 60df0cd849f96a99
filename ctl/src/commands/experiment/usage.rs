//! Samples the stack's resource usage and its number of replicas while a step is running.

use std::{collections::BTreeMap, time::Duration};

use roster_client::{Client, ConnectOptions, Transport, all, lookup};
use roster_experiment::{NodeUsage, ReplicaUsage, Usage};
use roster_model::{
    spec::{Resources, StackSpec},
    task::{Desired, Task},
};
use roster_proto::wire::{self, containers_client::ContainersClient};
use tokio::time::{Instant, sleep_until, timeout};

use super::cells::GENERATORS;
use crate::error::Error;

/// About how long the generators take to start. The first sample is taken then.
const START_DELAY: Duration = Duration::from_millis(400);
const INTERVAL: Duration = Duration::from_secs(1);
/// A sample is skipped after this long, as when a fault has cut off a node.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(3);
/// The CFS period in microseconds, unless the spec sets one.
const CPU_PERIOD: u64 = 100_000;

pub(super) struct Sampler<'a> {
    client: Client,
    containers: ContainersClient<Transport>,
    stack: &'a StackSpec,
}

impl<'a> Sampler<'a> {
    pub(super) async fn new(options: &ConnectOptions, stack: &'a StackSpec) -> Result<Self, Error> {
        let (containers, client) = roster_client::containers(options).await?;
        Ok(Self { client, containers, stack })
    }

    /// The usage during the next `length`. Fails only if there is none at all, with the last sample's error.
    pub(super) async fn usage(&self, length: Duration) -> Result<Usage, String> {
        let (start, mut containers) = (Instant::now(), self.containers.clone());
        let (mut spans, mut error) = (BTreeMap::new(), "the step was too short".to_owned());
        let mut next = Some(start + START_DELAY.min(length / 2));
        while let Some(at) = next {
            sleep_until(at).await;
            let request = wire::StatsRequest { targets: vec![self.stack.name.to_string()] };
            match timeout(SAMPLE_TIMEOUT, containers.stats(request)).await {
                Ok(Ok(response)) => {
                    let wire::StatsResponse { tasks, mut failures } = response.into_inner();
                    error = failures.pop().unwrap_or(error);
                    tasks.into_iter().for_each(|task| Span::note(&mut spans, task));
                }
                Ok(Err(status)) => error = status.message().to_owned(),
                Err(_) => error = "the nodes did not respond in time".to_owned(),
            }
            let end = start + length;
            next = (Instant::now() < end).then(|| (Instant::now() + INTERVAL).min(end));
        }
        let usage = summarize(&spans.into_values().collect::<Vec<_>>(), self.stack);
        if usage.replicas.is_empty() { Err(error) } else { Ok(usage) }
    }

    /// For each service, the replicas that are up in each second of the next `length`. `None`: no controller responded
    /// within that second.
    pub(super) async fn replicas(&self, length: Duration) -> BTreeMap<String, Vec<Option<u32>>> {
        let services = self.stack.services.keys().filter(|service| service.as_str() != GENERATORS);
        let mut counts: BTreeMap<String, Vec<_>> = services.map(|service| (service.to_string(), Vec::new())).collect();
        let start = Instant::now() + START_DELAY;
        for second in 0..length.as_secs() {
            sleep_until(start + Duration::from_secs(second)).await;
            let request = wire::ListTasksRequest {
                filter: Some(lookup::by_stack(Some(self.stack.name.to_string()))),
                all: false,
            };
            let listed = timeout(INTERVAL, roster_client::tasks(&self.client, request)).await;
            let tasks: Option<Vec<Task>> = listed.ok().and_then(Result::ok).and_then(|listed| all(listed.tasks).ok());
            for (service, counts) in &mut counts {
                let serves = |task: &&Task| {
                    task.service.name.as_str() == service
                        && task.desired == Desired::Run
                        && task.is_up()
                        && !task.is_unknown()
                };
                counts.push(tasks.as_ref().map(|tasks| tasks.iter().filter(serves).count() as u32));
            }
        }
        counts
    }
}

/// The first and the last sample of one container.
#[derive(Debug)]
struct Span {
    service: String,
    name: String,
    node: String,
    first: wire::Usage,
    last: wire::Usage,
    memory: Option<u64>,
    host_memory: u64,
}

impl Span {
    fn note(spans: &mut BTreeMap<String, Self>, sample: wire::TaskUsage) {
        let wire::TaskUsage { task: Some(task), service, node, usage: Some(usage) } = sample else { return };
        let service = service.rsplit('/').next().unwrap_or_default().to_owned();
        let new = || Self { service, name: task.name, node, first: usage, last: usage, memory: None, host_memory: 0 };
        let span = spans.entry(task.task).or_insert_with(new);
        span.last = usage;
        span.memory = span.memory.max(usage.memory);
        span.host_memory = span.host_memory.max(usage.host.map_or(0, |host| host.memory));
    }

    /// The growth of a counter.
    fn growth(&self, counter: fn(&wire::Usage) -> Option<u64>) -> Option<f64> {
        Some(counter(&self.last)?.saturating_sub(counter(&self.first)?) as f64)
    }

    fn ratio(&self, counter: fn(&wire::Usage) -> Option<u64>, per: fn(&wire::Usage) -> Option<u64>) -> Option<f64> {
        Some(rounded(self.growth(counter)? / self.growth(per).filter(|growth| *growth > 0.0)?))
    }
}

fn rounded(value: f64) -> f64 {
    (value * 10_000.0).round() / 10_000.0
}

fn summarize(spans: &[Span], stack: &StackSpec) -> Usage {
    let replica = |span: &Span| {
        let (_, spec) =
            stack.services.iter().find(|(name, _)| name.as_str() == span.service && span.service != GENERATORS)?;
        Some(ReplicaUsage {
            service: span.service.clone(),
            name: span.name.clone(),
            node: span.node.clone(),
            cpus: span.ratio(|usage| usage.cpu, |usage| usage.at.checked_mul(1000))?,
            cpu_limit: cpu_limit(&spec.task.resources),
            throttled: span.ratio(|usage| Some(usage.throttling?.throttled), |usage| Some(usage.throttling?.periods)),
            memory: span.memory,
            memory_limit: spec.task.resources.limits.memory,
        })
    };
    let mut by_node: BTreeMap<&str, Vec<&Span>> = BTreeMap::new();
    spans.iter().for_each(|span| by_node.entry(&span.node).or_default().push(span));
    let node = |(name, spans): (&str, Vec<&Span>)| {
        let total = |usage: &wire::Usage| Some(usage.host?.cpu_total);
        let longest = spans.iter().max_by_key(|span| span.last.at.saturating_sub(span.first.at))?;
        let own: f64 = spans.iter().filter_map(|span| span.growth(|usage| usage.cpu)).sum();
        Some(NodeUsage {
            name: name.to_owned(),
            busy: longest.ratio(|usage| Some(usage.host?.cpu_unavailable), total)?,
            own: rounded(own / longest.growth(total)?),
            memory: longest.host_memory,
            memory_total: longest.last.host?.memory_total,
        })
    };
    let mut replicas: Vec<ReplicaUsage> = spans.iter().filter_map(replica).collect();
    replicas.sort_by(|a, b| a.name.cmp(&b.name));
    Usage { replicas, nodes: by_node.into_iter().filter_map(node).collect() }
}

/// In CPUs.
fn cpu_limit(Resources { limits, controls, .. }: &Resources) -> Option<f64> {
    let quota = controls.cpu_quota.map(|quota| quota as f64 / controls.cpu_period.unwrap_or(CPU_PERIOD) as f64);
    limits.nano_cpus.map(|nanos| nanos as f64 / 1e9).or(quota)
}
