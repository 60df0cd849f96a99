//! Cumulative resource usage of the host and selected containers, which the controller compares from second to second.
//!
//! For example, `web` is autoscaled by its requests. The controller's [`wire::Measure`] then names its tasks on this
//! node, and each report has their request counters and the time. The controller divides the differences.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use roster_agent_containers::linux::{LinuxRuntime, RunningContainer};
use roster_agent_network::Destinations;
use roster_model::{collect::CollectBTree, id::TaskId};
use roster_proto::wire::{self, autoscale::Measure, task_figure::Figure};
use roster_shim::clock::BootTime;
use roster_util::error::Chain;
use roster_util::task::blocking;

use super::{
    host::{CpuTimes, Memory},
    in_flight::InFlightCounter,
    proxy, stats,
};
use crate::health::metric::MetricProbes;

/// Reads the counters that the controller has asked for.
pub(super) async fn measure_usage(
    runtime: &Arc<LinuxRuntime>,
    probes: &MetricProbes,
    counter: &InFlightCounter,
    measure: &wire::Measure,
) -> wire::Figures {
    // The proxy may be slow to respond, so it comes before the other counters, which must match the report's time.
    let proxy = if measure.proxy { proxy::figures(runtime).await } else { None };
    let requested =
        measure.tasks.iter().filter_map(|task| Some((TaskId::new(task.task.as_str()).ok()?, task.measure())));
    let requested: BTreeMap<TaskId, Measure> = requested.collect_map();
    let counted: BTreeSet<TaskId> = requested
        .iter()
        .filter(|(_, measure)| **measure == Measure::Requests)
        .map(|(task, _)| task.clone())
        .collect_set();
    let requests = runtime.count_requests(&counted).await;
    let requests = requests.map_err(|error| format!("requests cannot be counted: {}", Chain(&error)));
    let refused = count_refused_connections(runtime, &measure.services).await;
    // A task that is not running has no measurement, which is not an error.
    let running =
        requested.into_iter().filter_map(|(task, measure)| Some((runtime.find_running(&task).ok()??, measure)));
    let running: Vec<(RunningContainer, Measure)> = running.collect();
    let servers = running.iter().filter(|(_, measure)| matches!(measure, Measure::Requests | Measure::Concurrency));
    let servers = servers.map(|(container, _)| container.task.clone()).collect();
    let in_flight = counter.count(&**runtime, servers).await;
    let mut running_metrics = measure.metrics.clone();
    running_metrics.retain(|metric| {
        TaskId::new(metric.task.as_str()).is_ok_and(|task| matches!(runtime.find_running(&task), Ok(Some(_))))
    });
    let metrics = probes.poll(runtime, &running_metrics);
    blocking(move || {
        let figure = |(container, measure): &(RunningContainer, Measure)| {
            let figure = match measure {
                Measure::Requests => match &requests {
                    Ok(counts) => counts.get(&container.task).copied().map(Figure::Value),
                    Err(error) => Some(Figure::Missing(error.clone())),
                },
                Measure::Concurrency => Some(match in_flight.get(container.task.as_str())? {
                    Ok(count) => Figure::Value(count.all),
                    Err(error) => Figure::Missing(format!("its connections cannot be read: {error}")),
                }),
                measure => Some(read_container_counter(container, *measure)),
            };
            figure.map(|figure| wire::TaskFigure { task: container.task.to_string(), figure: Some(figure) })
        };
        let tasks = running.iter().filter_map(figure).collect();
        let at = u64::try_from(BootTime::now().0.as_micros()).unwrap_or(u64::MAX);
        let counts = in_flight.iter().filter_map(|(task, count)| Some((task.clone(), *count.as_ref().ok()?)));
        let from_hosts = counts.clone().filter(|(_, count)| count.from_hosts > 0);
        wire::Figures {
            at,
            cpu: CpuTimes::read().map(|times| times.busy),
            memory: Memory::read().map(|memory| memory.used),
            tasks,
            refused,
            in_flight: counts.map(|(task, count)| (task, count.all)).collect_map(),
            in_flight_from_hosts: from_hosts.map(|(task, count)| (task, count.from_hosts)).collect_map(),
            proxy,
            metrics,
        }
    })
    .await
}

/// Without these counts, the autoscaler still has those of the replicas.
async fn count_refused_connections(
    runtime: &LinuxRuntime,
    services: &[wire::measure::Service],
) -> BTreeMap<String, u64> {
    let mut counted = BTreeMap::new();
    for wire::measure::Service { service, addresses, ports } in services {
        let addresses = addresses.iter().flat_map(|address| address.parse()).collect();
        let ports = ports.iter().flat_map(|port| u16::try_from(*port)).collect();
        if let Ok(service) = service.parse() {
            counted.insert(service, Destinations { addresses, ports });
        }
    }
    match runtime.count_refusals(&counted).await {
        Ok(totals) => totals.into_iter().map(|(service, total)| (service.to_string(), total)).collect_map(),
        Err(error) => {
            tracing::debug!("{}", Chain(&error));
            BTreeMap::new()
        }
    }
}

fn read_container_counter(container: &RunningContainer, measure: Measure) -> Figure {
    let (value, missing) = match measure {
        Measure::Cpu => (stats::cpu_time(container).ok(), "its processes cannot be read"),
        Measure::Memory => {
            (stats::used(&container.cgroup.basic_stats()), "this host's kernel does not count containers' memory")
        }
        Measure::Pressure => {
            let waited = container.cgroup.basic_stats().cpu.psi.map(|psi| psi.some.total);
            (
                waited,
                "this host's kernel does not report CPU pressure (PSI): boot it with psi=1 and cgroup v2, or measure cpu",
            )
        }
        Measure::Requests | Measure::Concurrency | Measure::Metric | Measure::Unspecified => {
            (None, "this agent does not support this metric: update it")
        }
    };
    value.map_or_else(|| Figure::Missing(missing.to_owned()), Figure::Value)
}
