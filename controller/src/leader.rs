//! Leader-only work: the reconcile loop that plans and proposes, and the other loops that maintain services.
//!
//! Level-triggered: a state change, a wake-up time from the last plan, or gaining leadership only wakes the loop, which
//! then plans against the whole state. While a plan is being persisted, changes accumulate and the next pass sees them
//! all. Nothing runs when idle. Not here: the decisions, which are in [`roster_controller_planner`].

pub mod autoscale;
pub(crate) mod certificates;
mod clock_steps;
pub mod containers;
pub mod faults;
pub mod incidents;
pub mod metric_history;
mod preparations;

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use roster_controller_core::state::{
    ClusterState,
    command::{Change, Command, CommandError},
    preparation::Preparation,
};
use roster_controller_planner::PlanCache;
use roster_util::{error::chain, task::blocking};
use tokio::sync::watch;

use crate::{
    cluster::{
        ChangeError, Cluster,
        leadership::{Stopped, run_for_one_term},
        metrics::Metrics,
    },
    nodes::broker::Broker,
};

/// Backoff after a failed pass: the initial and the maximum delay.
const RETRY: std::ops::RangeInclusive<Duration> = Duration::from_millis(20)..=Duration::from_secs(5);

/// Plans and proposes whenever this controller is the leader, until the store stops.
#[derive(Debug)]
pub struct Reconciler {
    cluster: Cluster,
    metrics: Arc<Metrics>,
    states: watch::Receiver<Arc<ClusterState>>,
    plan_cache: PlanCache,
    broker: Arc<Broker>,
    /// The preparations that the latest plan waits for.
    preparations: watch::Sender<BTreeSet<Preparation>>,
}

/// The result of a pass that left nothing to do.
struct Settled {
    next_wake: Option<Instant>,
}

impl Reconciler {
    pub fn new(cluster: Cluster, broker: Arc<Broker>, metrics: Arc<Metrics>) -> Self {
        let states = cluster.watch();
        Self {
            cluster,
            metrics,
            states,
            plan_cache: PlanCache::default(),
            broker,
            preparations: watch::Sender::default(),
        }
    }

    pub async fn run(self) {
        let cluster = self.cluster.clone();
        tokio::join!(cluster.keep_time(), clock_steps::run(&cluster), self.lead());
    }

    async fn lead(mut self) {
        let mut leadership = self.cluster.leadership();
        while run_for_one_term(&mut leadership, self.reconcile_and_prepare()).await.is_ok() {}
    }

    async fn reconcile_and_prepare(&mut self) -> Result<(), Stopped> {
        self.preparations.send_replace(BTreeSet::new());
        let (cluster, broker, needed) = (self.cluster.clone(), self.broker.clone(), self.preparations.subscribe());
        tokio::try_join!(self.reconcile(), preparations::run(&cluster, &broker, needed)).map(drop)
    }

    /// Runs one pass after another until the store stops.
    async fn reconcile(&mut self) -> Result<(), Stopped> {
        let mut retry = *RETRY.start();
        self.states.mark_changed();
        let mut next_wake = None;
        loop {
            self.wake(next_wake).await?;
            match self.pass().await {
                Ok(settled) => {
                    next_wake = settled.next_wake;
                    retry = *RETRY.start();
                }
                Err(error) => {
                    tracing::warn!(error = chain(&error), again_in = ?retry, "a reconcile pass failed");
                    tokio::time::sleep(retry).await;
                    retry = (retry * 2).min(*RETRY.end());
                    self.states.mark_changed();
                }
            }
        }
    }

    async fn wake(&mut self, next_wake: Option<Instant>) -> Result<(), Stopped> {
        tokio::select! {
            changed = self.states.changed() => changed.map_err(|_| Stopped),
            () = sleep_until(next_wake) => Ok(()),
        }
    }

    /// Plans and proposes until a plan is empty or applied. An applied plan changes the state, and so wakes the next
    /// pass. The planner relies on that, because one pass may leave work for the next.
    async fn pass(&mut self) -> Result<Settled, ChangeError> {
        loop {
            let state = self.states.borrow_and_update().clone();
            let started_at = Instant::now();
            let clock = self.cluster.clock(&state);
            let now = clock.now;
            // With thousands of tasks, planning takes long enough to block the async runtime.
            let mut plan_cache = self.plan_cache.clone();
            let planned = blocking(move || {
                let plan = plan_cache.plan(&state, &clock, rand::random());
                if tracing::enabled!(tracing::Level::DEBUG) {
                    plan.changes.iter().for_each(|change| log_change(&state, change));
                }
                (plan, plan_cache)
            });
            let plan;
            (plan, self.plan_cache) = planned.await;
            self.metrics.planned(started_at.elapsed());
            self.preparations.send_replace(plan.preparations);
            // Use elapsed time, because the wall clock may be stepped in the meantime.
            let next_wake = plan.next_wake.map(|moment| started_at + moment.since(now));
            if plan.changes.is_empty() {
                return Ok(Settled { next_wake });
            }
            tracing::debug!(base = %plan.base, changes = plan.changes.len(), "proposing a plan");
            let command = Command::ApplyPlan { base: plan.base, changes: plan.changes };
            match self.cluster.change_at(plan.at, command).await {
                Ok(_) => return Ok(Settled { next_wake }),
                Err(ChangeError::Refused(CommandError::Stale { .. })) => self.metrics.stale_plan(),
                Err(error) => return Err(error),
            }
        }
    }
}

/// Links the version of a user's change, which is that of the service, to the task IDs in the agents' logs.
fn log_change(state: &ClusterState, change: &Change) {
    let version = |service| state.services.get(service).map(|service| service.version.0);
    match change {
        Change::CreateTask { task, service, .. } => {
            tracing::debug!(%task, %service, version = version(service), "creating a task");
        }
        Change::AssignTask { task, node, .. } => tracing::debug!(%task, %node, "assigning a task"),
        Change::StopTask { task, reason, .. } => {
            let version = state.tasks.get(task).and_then(|task| version(&task.service));
            tracing::debug!(%task, ?reason, version, "stopping a task");
        }
        _ => {}
    }
}

async fn sleep_until(moment: Option<Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment.into()).await,
        None => std::future::pending().await,
    }
}
