//! The autoscaler loop: adjusts the replica count to the load, for services with `x-autoscale`.
//!
//! It samples the agents' metrics every second and proposes the result of [`decide`]. A new leader starts without
//! samples, so the count stays until there are metrics again. A load that cannot be measured is recorded with the
//! reason and never guessed.

mod decide;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use roster_controller_core::state::{ClusterState, Service, command::Command};
use roster_controller_planner::Clock;
use roster_model::{
    cause::Cause,
    feature::Feature,
    id::ServiceId,
    spec::{Autoscale, MILLI, Measure},
    task::{Desired, Task},
};
use roster_util::error::chain;
use tokio::time::{Instant, MissedTickBehavior};

use self::decide::{Decision, Load, SAMPLE_INTERVAL, Samples};
use super::{
    Stopped,
    usage::{UsageSample, UsageStore, Use},
    whenever_leading,
};
use crate::cluster::Cluster;

/// Consecutive samples that must agree before users are told that a load cannot be measured, or can be again.
const STABLE_SAMPLES: u32 = 5;

#[derive(Debug)]
pub struct Autoscaler {
    cluster: Cluster,
    usage: Arc<UsageStore>,
}

/// The current leader's observations of a service.
#[derive(Debug)]
struct Watched {
    /// The policy under which the samples were taken.
    autoscale: Autoscale,
    looks: Samples,
    /// Why the load cannot be measured, and for how many consecutive samples that has been the result.
    problem: (Option<String>, u32),
}

impl Autoscaler {
    pub fn new(cluster: Cluster, usage: Arc<UsageStore>) -> Self {
        Self { cluster, usage }
    }

    /// Runs whenever this controller is the leader, until the store stops.
    pub async fn run(self) {
        whenever_leading(&self.cluster, || self.lead()).await;
    }

    async fn lead(&self) -> Result<(), Stopped> {
        let mut states = self.cluster.watch();
        let autoscales = |state: &ClusterState| state.services.values().any(|it| it.spec.autoscale.is_some());
        let mut ticks = tokio::time::interval(SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let begun = Instant::now();
        let mut watched: BTreeMap<ServiceId, Watched> = BTreeMap::new();
        loop {
            let state = states.wait_for(|state| autoscales(state)).await.map_err(|_| Stopped)?.clone();
            ticks.tick().await;
            let clock = self.cluster.clock(&state);
            watched.retain(|id, _| state.services.contains_key(id));
            for service in state.services.values().filter(|service| !service.removing && !service.stopped) {
                let Some(autoscale) = &service.spec.autoscale else { continue };
                let watched = watched.entry(service.id.clone()).or_insert_with(|| Watched::new(*autoscale));
                if watched.autoscale != *autoscale {
                    *watched = Watched::new(*autoscale);
                }
                let now = Instant::now();
                let (load, problem) = self.measure(&state, service, autoscale, &clock, now);
                for command in watched.look(service, load, problem, now.duration_since(begun)) {
                    if let Err(error) = self.cluster.change(command).await {
                        tracing::warn!(service = %service.id, error = chain(&error), "could not store the autoscaled replica count; trying again");
                    }
                }
            }
        }
    }

    /// The service's measured load, and the reason if part of it cannot be measured.
    fn measure(
        &self,
        state: &ClusterState,
        service: &Service,
        autoscale: &Autoscale,
        clock: &Clock,
        now: Instant,
    ) -> (Load, Option<String>) {
        let (mut load, mut problem) = (Load::default(), None);
        let monitor = service.update_policy().monitor;
        // A replica that has stopped being ready or healthy still counts, or an overloaded service would never be scaled up.
        let counts = |task: &&Arc<Task>| {
            let has_lasted = task.status.has_come_up() && clock.since_transition(task) >= monitor;
            task.desired == Desired::Run
                && (has_lasted || task.status.impairment.is_some())
                && task.node.as_ref().is_some_and(|node| state.node_is_ready(node))
        };
        for task in state.tasks_of(&service.id).filter(counts) {
            let Some(node) = &task.node else { continue };
            let figure = match state.node_knows(node, Feature::Autoscale) {
                true => self.usage.of_task(node, &task.id, now),
                false => {
                    UsageSample::Missing("its node's agent is too old to report this metric: upgrade it".to_owned())
                }
            };
            match figure {
                UsageSample::Known(used) => {
                    load.total = load.total.saturating_add(replica_load(service, autoscale.measure, used));
                    load.measured += 1;
                }
                UsageSample::Missing(why) => {
                    problem = problem.or_else(|| Some(format!("{} on {node}: {why}", task.name())))
                }
                UsageSample::Unknown => {}
            }
        }
        if autoscale.measure == Measure::Requests {
            load.total = load.total.saturating_add(self.usage.refusal_rate(&service.id, now));
        }
        let fits_nowhere =
            |task: &&Arc<Task>| task.desired == Desired::Run && matches!(task.status.cause, Some(Cause::NoNode { .. }));
        load.unplaced = state.tasks_of(&service.id).filter(fits_nowhere).count().try_into().unwrap_or(u32::MAX);
        (load, problem)
    }
}

impl Watched {
    fn new(autoscale: Autoscale) -> Self {
        Self { autoscale, looks: Samples::default(), problem: (None, 0) }
    }

    fn look(&mut self, service: &Service, load: Load, problem: Option<String>, now: Duration) -> Vec<Command> {
        let mut commands = Vec::new();
        let id = || service.id.clone();
        if self.problem.0 != problem {
            self.problem = (problem, 0);
        }
        self.problem.1 = self.problem.1.saturating_add(1);
        if self.problem.1 >= STABLE_SAMPLES && self.problem.0 != service.unmeasured {
            commands.push(Command::SetUnmeasured { service: id(), why: self.problem.0.clone() });
        }
        let Some(from) = service.replicas() else { return commands };
        if let Some(Decision { to, why }) = self.looks.decide(&self.autoscale, from, load, now) {
            commands.push(Command::Autoscale { service: id(), from, to, why });
        }
        commands
    }
}

/// One replica's load, in thousandths like the target.
fn replica_load(service: &Service, measure: Measure, used: Use) -> u64 {
    let percent =
        |thousandths: u128, whole: u64| u64::try_from(thousandths * 100 / u128::from(whole.max(1))).unwrap_or(u64::MAX);
    match measure {
        // CPU nanoseconds per second are billionths of a core.
        Measure::Cpu => percent(used.rate.into(), service.spec.cpu_share()),
        Measure::Memory => {
            let bytes = u128::from(used.last) * u128::from(MILLI);
            service.spec.memory_share().map_or(0, |share| percent(bytes, share))
        }
        // Microseconds per second.
        Measure::Pressure => percent(used.rate.into(), 1_000_000),
        Measure::Requests => used.rate,
    }
}
