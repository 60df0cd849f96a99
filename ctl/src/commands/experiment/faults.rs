//! Injects the scheduled faults while the load is running.

use std::{cell::RefCell, collections::BTreeSet};

use futures::future::{join_all, try_join_all};
use jiff::Timestamp;
use roster_client::{Client, ConnectOptions, all, lookup};
use roster_compose::experiment::{Fault, NODE_OF, PlannedFault, Shape};
use roster_experiment::{Cell, Incident, InjectedFault, Kind, Run};
use roster_model::{incident, node::Availability, task::Task, units::HumanDuration};
use roster_proto::wire::{self, begin_fault_request::Fault as Wanted};
use tokio::time::Instant;

use super::generators::Level;
use crate::{
    cli::FaultDuration,
    commands::{fault, node_list},
    error::Error,
    render::usage::escaped_lines,
};

/// The load as a fraction of the cell's capacity: busy, with some headroom for recovery.
const SHARE: f64 = 0.7;
/// How far the leader's clock may be behind this machine's.
const CLOCK_SKEW_MICROS: u64 = 2_000_000;

/// The load of a run with faults, from the cell's approximate throughput without faults; `None` if that is unknown.
pub(super) fn level(cell: &Cell, before: &[Run], shape: &Shape) -> Option<Level> {
    let of_cell = || before.iter().filter(|run| run.cell == *cell && run.kind != Kind::Faults);
    let held = of_cell().flat_map(|run| &run.steps).filter(|step| step.held != Some(false));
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
        Shape::Stages(_) => None,
    }
}

/// The nodes that an experiment has drained. Unlike the other faults, a drain does not expire.
#[derive(Debug, Default)]
pub(super) struct Drained(RefCell<BTreeSet<String>>);

impl Drained {
    async fn drain(&self, client: &Client, node: &str) -> Result<(), Error> {
        let nodes = node_list::listed(&mut client.clone()).await?.nodes;
        if nodes.iter().any(|known| known.id.as_str() == node && known.availability != Availability::Active) {
            return Err(Error::Refused(format!(
                "cannot drain {node}, which is not active: `rctl node activate {node}`"
            )));
        }
        // Before the request, which may take effect although its response is never awaited.
        if nodes.iter().any(|known| known.id.as_str() == node) {
            self.0.borrow_mut().insert(node.to_owned());
        }
        set_availability(client, node, wire::node::Availability::Drain).await
    }

    async fn activate(&self, client: &Client, node: &str) -> Result<(), Error> {
        let activated = set_availability(client, node, wire::node::Availability::Active).await;
        activated.map_err(|error| {
            Error::Refused(format!("{node} is still drained ({error}): `rctl node activate {node}`"))
        })?;
        self.0.borrow_mut().remove(node);
        Ok(())
    }

    /// Ends the drains that an interrupted run has left. Tries them all, and returns the first error.
    pub(super) async fn activate_all(&self, client: &Client) -> Result<(), Error> {
        let nodes = self.0.borrow().clone();
        join_all(nodes.iter().map(|node| self.activate(client, node))).await.into_iter().collect()
    }
}

async fn set_availability(client: &Client, node: &str, availability: wire::node::Availability) -> Result<(), Error> {
    let request = wire::SetAvailabilityRequest { node: node.to_owned(), availability: availability.into() };
    client.clone().set_availability(request).await?;
    Ok(())
}

pub(super) struct Injector<'a> {
    pub(super) client: &'a Client,
    pub(super) options: &'a ConnectOptions,
    pub(super) stack: &'a str,
    pub(super) drained: &'a Drained,
}

impl Injector<'_> {
    /// Injects each fault at its offset from now, and returns them in that order.
    pub(super) async fn inject(&self, planned: &[PlannedFault]) -> Result<Vec<InjectedFault>, Error> {
        let begun = Instant::now();
        let mut injected = try_join_all(planned.iter().map(async |fault| {
            tokio::time::sleep_until(begun + fault.at).await;
            let at = Timestamp::now();
            self.inject_one(fault).await.map(|text| InjectedFault { at, text, incidents: Vec::new() })
        }))
        .await?;
        injected.sort_by_key(|fault| fault.at);
        Ok(injected)
    }

    /// Injects one fault and returns its description. Only for a drain does this wait until the fault is over.
    async fn inject_one(&self, fault: &PlannedFault) -> Result<String, Error> {
        let Self { stack, options, .. } = *self;
        let replica = |name: &str| format!("{stack}/{name}");
        let lasts = HumanDuration(fault.lasts);
        let (what, wanted) = match &fault.what {
            Fault::Kill(name) => {
                let request = wire::KillRequest { targets: vec![replica(name)], signal: String::new() };
                let answer = roster_client::containers(options).await?.0.kill(request).await?.into_inner();
                return match &answer.failures[..] {
                    [] => Ok(format!("kill {name}")),
                    failures => Err(Error::Refused(escaped_lines(failures))),
                };
            }
            Fault::Drain(node) => {
                let node = node_of(node, stack, options).await?;
                self.drained.drain(self.client, &node).await?;
                tokio::time::sleep(fault.lasts).await;
                self.drained.activate(self.client, &node).await?;
                return Ok(format!("drain {node} for {lasts}"));
            }
            Fault::Cut(node) => {
                let node = node_of(node, stack, options).await?;
                (format!("cut {node}"), Wanted::Cut(wire::CutFault { node, from: None }))
            }
            Fault::Slow { node, delay, loss, rate } => {
                let node = node_of(node, stack, options).await?;
                let delay = delay.map_or(0, |delay| u64::try_from(delay.as_micros()).unwrap_or(u64::MAX));
                let (loss, rate) = (loss.unwrap_or_default(), rate.unwrap_or_default());
                (format!("slow {node}"), Wanted::Slow(wire::SlowFault { node, delay, loss, rate }))
            }
            Fault::Squeeze { replica: name, nano_cpus } => {
                let squeeze = wire::SqueezeFault { target: replica(name), nano_cpus: *nano_cpus, freeze: false };
                (format!("squeeze {name}"), Wanted::Squeeze(squeeze))
            }
            Fault::Freeze(name) => {
                let freeze = wire::SqueezeFault { target: replica(name), nano_cpus: 0, freeze: true };
                (format!("freeze {name}"), Wanted::Squeeze(freeze))
            }
        };
        let lasting = FaultDuration { lasts: fault.lasts, long: true };
        fault::begin(&mut roster_client::faults(options).await?, wanted, lasting).await?;
        Ok(format!("{what} for {lasts}"))
    }

    /// Adds each failure of a replica to the last fault before it.
    pub(super) async fn add_incidents(&self, faults: &mut [InjectedFault]) -> Result<(), Error> {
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

/// Resolves a node name (`vm3`) or `node of web.2`.
async fn node_of(name: &str, stack: &str, options: &ConnectOptions) -> Result<String, Error> {
    let Some(replica) = name.strip_prefix(NODE_OF) else { return Ok(name.to_owned()) };
    let filter = lookup::by_task(&format!("{stack}/{}", replica.trim()));
    let request = wire::ListTasksRequest { filter: Some(filter), all: false };
    let tasks: Vec<Task> = all(roster_client::tasks(&roster_client::control(options).await?, request).await?.tasks)?;
    let node = tasks.into_iter().find_map(|task| task.node);
    node.map(|node| node.to_string())
        .ok_or_else(|| Error::Refused(format!("{replica} is not on any node at the moment")))
}
