//! Injects the scheduled faults while the load is running.

use jiff::Timestamp;
use roster_client::{ConnectOptions, all, lookup};
use roster_compose::experiment::{Fault, PlannedFault};
use roster_experiment::{Cell, Event, Kind, Run};
use roster_model::task::Task;
use roster_proto::wire::{self, begin_fault_request::Fault as Wanted};
use tokio::time::Instant;

use crate::{
    cli::FaultDuration,
    commands::fault,
    error::Error,
    render::{self, usage::escaped_lines},
};

/// The load as a fraction of the cell's capacity: busy, with some headroom for recovery.
const SHARE: f64 = 0.7;

/// The rate for a run with faults, from the cell's approximate throughput without faults; `None` if that is unknown.
pub(super) fn rate(cell: &Cell, before: &[Run]) -> Option<f64> {
    let of_cell = || before.iter().filter(|run| run.cell == *cell);
    let mut capacities: Vec<f64> = of_cell().filter_map(|run| run.capacity).collect();
    capacities.sort_by(f64::total_cmp);
    let median = capacities.get(capacities.len() / 2).map(|capacity| capacity * SHARE);
    // With fixed rates, use the highest one that met the limit.
    let held = of_cell().filter(|run| run.kind == Kind::Rates).flat_map(|run| &run.steps);
    let held = held.filter(|step| step.held != Some(false)).map(|step| step.rate).max_by(f64::total_cmp);
    median.or(held)
}

/// Injects each fault at its offset from now. An injected fault expires automatically, even if rctl exits.
pub(super) async fn inject(
    planned: &[PlannedFault],
    stack: &str,
    options: &ConnectOptions,
) -> Result<Vec<Event>, Error> {
    let begun = Instant::now();
    let mut planned: Vec<&PlannedFault> = planned.iter().collect();
    planned.sort_by_key(|fault| fault.at);
    let mut events = Vec::new();
    for fault in planned {
        tokio::time::sleep_until(begun + fault.at).await;
        let at = Timestamp::now();
        let text = inject_one(fault, stack, options).await?;
        // The stack's own events already report the throttling or freezing of a replica.
        if !matches!(fault.what, Fault::Squeeze { .. } | Fault::Freeze(_)) {
            events.push(Event { at, text });
        }
    }
    Ok(events)
}

/// Injects one fault and returns its description.
async fn inject_one(fault: &PlannedFault, stack: &str, options: &ConnectOptions) -> Result<String, Error> {
    let replica = |name: &str| format!("{stack}/{name}");
    let wanted = match &fault.what {
        Fault::Kill(name) => {
            let request = wire::KillRequest { targets: vec![replica(name)], signal: String::new() };
            let answer = roster_client::containers(options).await?.0.kill(request).await?.into_inner();
            return match &answer.failures[..] {
                [] => Ok(format!("killed {name}")),
                failures => Err(Error::Refused(escaped_lines(failures))),
            };
        }
        Fault::Cut(node) => Wanted::Cut(wire::CutFault { node: node_of(node, stack, options).await?, from: None }),
        Fault::Slow { node, delay, loss, rate } => {
            let delay = delay.map(|delay| u64::try_from(delay.as_micros()).unwrap_or(u64::MAX));
            Wanted::Slow(wire::SlowFault {
                node: node_of(node, stack, options).await?,
                delay: delay.unwrap_or_default(),
                loss: loss.unwrap_or_default(),
                rate: rate.unwrap_or_default(),
            })
        }
        Fault::Squeeze { replica: name, nano_cpus } => {
            Wanted::Squeeze(wire::SqueezeFault { target: replica(name), nano_cpus: *nano_cpus, freeze: false })
        }
        Fault::Freeze(name) => {
            Wanted::Squeeze(wire::SqueezeFault { target: replica(name), nano_cpus: 0, freeze: true })
        }
    };
    let lasting = FaultDuration { lasts: fault.lasts, long: true };
    let begun = fault::begin(&mut roster_client::faults(options).await?, wanted, lasting).await?;
    Ok(render::fault::begun(&begun).trim_end().to_owned())
}

/// Resolves a node name (`vm3`) or `node of web.2`.
async fn node_of(name: &str, stack: &str, options: &ConnectOptions) -> Result<String, Error> {
    let Some(replica) = name.strip_prefix("node of ") else { return Ok(name.to_owned()) };
    let filter = lookup::by_task(&format!("{stack}/{}", replica.trim()));
    let request = wire::ListTasksRequest { filter: Some(filter), all: false };
    let tasks: Vec<Task> = all(roster_client::tasks(&roster_client::control(options).await?, request).await?.tasks)?;
    let node = tasks.into_iter().find_map(|task| task.node);
    node.map(|node| node.to_string())
        .ok_or_else(|| Error::Refused(format!("{replica} is not on any node at the moment")))
}
