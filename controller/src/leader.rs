//! What only the leader does: the loop that plans and proposes, and the watch over the nodes' heartbeats.
//!
//! Level-triggered: a change of the state, a moment the last plan named, or leadership itself only wakes the loop; it
//! then plans against everything there is. While a plan is on its way to the disk, changes gather and the next pass
//! sees them all. Idle, nothing runs. Absent: any decision, which is [`crate::plan`]'s.

pub mod autoscale;
pub mod busy;
pub mod data;
pub mod faults;
pub mod figures;
pub mod images;
pub mod incidents;
pub mod liveness;
pub mod membership;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::watch;

use crate::{
    cluster::{ChangeError, Cluster},
    metrics::Metrics,
    plan::Memory,
    raft::Leadership,
    state::{
        ClusterState,
        command::{Command, Refusal},
    },
    status::chain,
};

/// Between a failed pass and the next: the first, and the longest.
const RETRY: std::ops::RangeInclusive<Duration> = Duration::from_millis(20)..=Duration::from_secs(5);

/// Plans and proposes for as long as the store runs, whenever this controller leads.
#[derive(Debug)]
pub struct Reconciler {
    cluster: Cluster,
    metrics: Arc<Metrics>,
    states: watch::Receiver<Arc<ClusterState>>,
    memory: Memory,
}

/// The store stopped; there is nothing left to reconcile.
struct Stopped;

/// When a pass left nothing to do.
struct Settled {
    next_wake: Option<Instant>,
}

impl Reconciler {
    pub fn new(cluster: Cluster, metrics: Arc<Metrics>) -> Self {
        let states = cluster.watch();
        Self { cluster, metrics, states, memory: Memory::default() }
    }

    pub async fn run(self) {
        let cluster = self.cluster.clone();
        tokio::join!(cluster.keep_time(), self.lead());
    }

    async fn lead(mut self) {
        let mut leadership = self.cluster.leadership();
        while one_term(&mut leadership, self.reconcile()).await.is_ok() {}
    }

    /// Passes, one after the other, until the store stops.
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
                    tracing::warn!(error = chain(&error), again_in = ?retry, "a pass failed");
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

    /// Plans and proposes until a plan is empty or applied. What an applied plan leaves to do wakes the next pass.
    async fn pass(&mut self) -> Result<Settled, ChangeError> {
        loop {
            let state = self.states.borrow_and_update().clone();
            let begun = Instant::now();
            let clock = self.cluster.clock(&state);
            let now = clock.now;
            // Over thousands of tasks it takes long enough to hold up everybody else.
            let mut memory = self.memory.clone();
            let planned = tokio::task::spawn_blocking(move || {
                let plan = memory.plan(&state, &clock, rand::random());
                (plan, memory)
            });
            let plan;
            (plan, self.memory) =
                planned.await.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()));
            self.metrics.planned(begun.elapsed());
            // By the time that has passed: the wall clock may be set meanwhile.
            let next_wake = plan.next_wake.map(|moment| begun + moment.since(now));
            if plan.changes.is_empty() {
                return Ok(Settled { next_wake });
            }
            tracing::debug!(base = %plan.base, changes = plan.changes.len(), "proposing a plan");
            let command = Command::ApplyPlan { base: plan.base, changes: plan.changes };
            match self.cluster.change_at(plan.at, command).await {
                Ok(_) => return Ok(Settled { next_wake }),
                Err(ChangeError::Refused(Refusal::Stale { .. })) => self.metrics.stale_plan(),
                Err(error) => return Err(error),
            }
        }
    }
}

/// Does a duty for as long as the store runs, whenever this controller leads.
async fn whenever_leading<F>(cluster: &Cluster, duty: impl Fn() -> F)
where
    F: Future<Output = Result<(), Stopped>>,
{
    let mut leadership = cluster.leadership();
    while one_term(&mut leadership, duty()).await.is_ok() {}
}

/// Waits until this controller leads, and does its duty until it leads no longer. The duty begins only then.
async fn one_term(
    leadership: &mut watch::Receiver<Leadership>,
    duty: impl Future<Output = Result<(), Stopped>>,
) -> Result<(), Stopped> {
    leads(leadership).await?;
    tokio::select! {
        biased;
        lost = deposed(leadership.clone()) => lost,
        stopped = duty => stopped,
    }
}

/// Returns once this controller leads.
async fn leads(leadership: &mut watch::Receiver<Leadership>) -> Result<(), Stopped> {
    leadership.wait_for(|now| now.is_self).await.map(|_| ()).map_err(|_| Stopped)
}

/// Returns once this controller leads no longer.
async fn deposed(mut leadership: watch::Receiver<Leadership>) -> Result<(), Stopped> {
    leadership.wait_for(|now| !now.is_self).await.map(|_| ()).map_err(|_| Stopped)
}

async fn sleep_until(moment: Option<Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment.into()).await,
        None => std::future::pending().await,
    }
}
