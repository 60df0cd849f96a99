//! Injects the scheduled faults while the load is running.

use std::{cell::RefCell, time::Duration};

use futures::future::try_join_all;
use jiff::Timestamp;
use roster_client::{Client, ConnectOptions, all, lookup};
use roster_ctl_common::{error::Error, fault_requests, program_output, text::escaped_lines};
use roster_experiment::{Cell, Incident, InjectedFault, Kind, Run};
use roster_experiment_file::{Fault, NODE_OF, PlannedFault, Shape};
use roster_model::{collect::CollectBTree, fault::Slowness, incident, task::Task, units::HumanDuration};
use roster_proto::wire::{self, begin_fault_request::Fault as FaultKind};
use tokio::time::Instant;

use crate::{generators::Level, links, undo::Undo};

/// The load as a fraction of the cell's capacity: busy, with some headroom for recovery.
const SHARE: f64 = 0.7;
/// How far the leader's clock may be behind this machine's.
const CLOCK_SKEW_MICROS: u64 = 2_000_000;
/// A run waits for its `exec` actions, so they must end.
const EXEC_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// How much of a failed command's output is shown.
const EXEC_OUTPUT_BYTES: usize = 2048;

/// The load of a run with faults, from the cell's approximate throughput without faults; `None` if that is unknown.
pub fn level(cell: &Cell, before: &[Run], shape: &Shape) -> Option<Level> {
    let of_cell =
        || before.iter().filter(|run| run.cell == *cell && run.kind != Kind::Faults && !run.has_outside_cause);
    let held = of_cell().flat_map(|run| &run.steps).filter(|step| step.held != Some(false) && !step.overloaded);
    match shape {
        Shape::Search => {
            let mut capacities: Vec<f64> = of_cell().filter_map(|run| run.capacity).collect();
            capacities.sort_by(f64::total_cmp);
            capacities.get(capacities.len() / 2).map(|capacity| Level::Rate(capacity * SHARE))
        }
        Shape::Rates(_) => held.map(|step| step.rate).max_by(f64::total_cmp).map(Level::Rate),
        Shape::Users { think, .. } => {
            held.filter_map(|step| step.users).max().map(|count| Level::Users { count, think: *think })
        }
        Shape::Stages { stages, think } => Some(Level::Stages { stages: stages.clone(), think: *think }),
    }
}

#[derive(Debug)]
pub struct Injector<'a> {
    pub client: &'a Client,
    pub options: &'a ConnectOptions,
    pub stack: &'a str,
    pub undo: &'a Undo,
}

impl Injector<'_> {
    /// Injects each fault at its offset from now. Once it has begun, adds it to `injected`, which stays sorted by time.
    pub async fn inject(&self, planned: &[PlannedFault], injected: &RefCell<Vec<InjectedFault>>) -> Result<(), Error> {
        let begun = Instant::now();
        let injections = planned.iter().map(async |fault| {
            tokio::time::sleep_until(begun + fault.at).await;
            let at = Timestamp::now();
            let record = |text: String| {
                let mut injected = injected.borrow_mut();
                injected.push(InjectedFault { at, text, incidents: Vec::new() });
                injected.sort_by_key(|fault| fault.at);
            };
            self.inject_one(fault, record).await
        });
        try_join_all(injections).await.map(drop)
    }

    /// Injects one fault and records its description. Only for `drain` and `exec` does this wait until it is over.
    async fn inject_one(&self, fault: &PlannedFault, record: impl FnOnce(String)) -> Result<(), Error> {
        let Self { client, stack, options, undo } = *self;
        let qualified = |name: &str| format!("{stack}/{name}");
        let lasts = HumanDuration(fault.lasts);
        let (what, wanted) = match &fault.what {
            Fault::Kill(name) => {
                let request = wire::KillRequest { targets: vec![qualified(name)], signal: String::new() };
                let answer = roster_client::containers(options).await?.0.kill(request).await?.into_inner();
                if !answer.failures.is_empty() {
                    return Err(Error::Refused(escaped_lines(&answer.failures)));
                }
                record(format!("kill {name}"));
                return Ok(());
            }
            Fault::Scale { service, to } => {
                client
                    .clone()
                    .scale(wire::ScaleRequest { replicas: [(qualified(service), *to)].into_iter().collect_map() })
                    .await?;
                record(format!("scale {service} to {to}"));
                return Ok(());
            }
            Fault::Exec { replica, command } => {
                record(format!("exec {replica} {}", command.join(" ")));
                return exec(options, &qualified(replica), command).await;
            }
            Fault::Drain(node) => {
                let node = node_of(node, stack, options).await?;
                let begun = || record(format!("drain {node} for {lasts}"));
                return undo.drain(options, &node, fault.lasts, begun).await;
            }
            Fault::Cut { side, other } => self.network_fault(side, other.as_deref(), None).await?,
            Fault::Slow { side, other, shaping } => match links::slowness(shaping) {
                None => {
                    record(format!("slow {side}, without effect"));
                    return Ok(());
                }
                slowness => self.network_fault(side, other.as_deref(), slowness).await?,
            },
            Fault::Squeeze { replica: name, nano_cpus } => {
                let squeeze = wire::SqueezeFault { target: qualified(name), nano_cpus: *nano_cpus, freeze: false };
                (format!("squeeze {name}"), FaultKind::Squeeze(squeeze))
            }
            Fault::Freeze(name) => {
                let freeze = wire::SqueezeFault { target: qualified(name), nano_cpus: 0, freeze: true };
                (format!("freeze {name}"), FaultKind::Squeeze(freeze))
            }
        };
        undo.begin(options, wanted, fault.lasts).await?;
        record(format!("{what} for {lasts}"));
        Ok(())
    }

    /// The description and the request of a `cut` or `slow`.
    async fn network_fault(
        &self,
        side: &str,
        other: Option<&str>,
        slowness: Option<Slowness>,
    ) -> Result<(String, FaultKind), Error> {
        let mut sides = Vec::new();
        for side in [side].into_iter().chain(other) {
            sides.push(node_of(side, self.stack, self.options).await?);
        }
        let text = format!("{} {}", if slowness.is_some() { "slow" } else { "cut" }, sides.join(" "));
        Ok((text, fault_requests::network_fault(sides.remove(0), sides.pop(), slowness)?))
    }

    /// Adds each failure of a replica to the last fault before it.
    pub async fn add_incidents(&self, faults: &mut [InjectedFault]) -> Result<(), Error> {
        let micros = |fault: &InjectedFault| u64::try_from(fault.at.as_microsecond()).unwrap_or_default();
        let Some(since) = faults.first().map(|first| micros(first).saturating_sub(CLOCK_SKEW_MICROS)) else {
            return Ok(());
        };
        let request = wire::IncidentsRequest { filter: Some(lookup::by_stack(Some(self.stack.to_owned()))), since };
        let incidents: Vec<incident::Incident> =
            all(self.client.clone().incidents(request).await?.into_inner().incidents)?;
        for incident in incidents {
            let index = faults.iter().rposition(|fault| micros(fault) <= incident.at.0).unwrap_or(0);
            faults[index].incidents.push(Incident {
                replica: format!("{}.{}", incident.service.name, incident.slot),
                phases: incident.steps.named().map(|(name, micros)| (name.to_owned(), micros)).into(),
                total: incident.sum,
            });
        }
        Ok(())
    }
}

async fn exec(options: &ConnectOptions, replica: &str, command: &[String]) -> Result<(), Error> {
    let client = roster_client::live(options).await?;
    let running = program_output::output_tail(client, replica.to_owned(), command.to_vec(), EXEC_OUTPUT_BYTES);
    let output = tokio::time::timeout(EXEC_TIMEOUT, running).await.map_err(|_| {
        Error::Refused(format!("`exec` in {replica} did not exit within {}", HumanDuration(EXEC_TIMEOUT)))
    })??;
    let Some(failure) = output.failure else { return Ok(()) };
    let text = format!("`exec` failed: {failure}\n{}", String::from_utf8_lossy(&output.stdout));
    Err(Error::Refused(escaped_lines(&text.lines().map(str::to_owned).collect::<Vec<_>>())))
}

/// Resolves `node of web.2`. Node names and labels are returned unchanged.
async fn node_of(name: &str, stack: &str, options: &ConnectOptions) -> Result<String, Error> {
    let Some(replica) = name.strip_prefix(NODE_OF) else { return Ok(name.to_owned()) };
    let filter = lookup::by_task(&format!("{stack}/{}", replica.trim()));
    let request = wire::ListTasksRequest { filter: Some(filter), all: false };
    let tasks: Vec<Task> = all(roster_client::tasks(&roster_client::control(options).await?, request).await?.tasks)?;
    let node = tasks.into_iter().find_map(|task| task.node);
    node.map(|node| node.to_string())
        .ok_or_else(|| Error::Refused(format!("{replica} is not on any node at the moment")))
}
