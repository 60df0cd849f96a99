//! Measures recovery times: from a replica's failure until it is up again.
//!
//! Hosts' clocks differ, so their timestamps are never compared. Agents report ages and durations; this controller
//! measures everything else itself with a monotonic clock. Closed incidents go through the log. Open ones are known
//! only to the leader: a leader elected partway through omits the steps that it did not observe.

mod notes;
mod watch;

use std::{collections::BTreeMap, pin::Pin, sync::Arc, time::Duration};

use parking_lot::Mutex;
use roster_controller_core::state::{ClusterState, command::Command};
use roster_model::{id::NodeId, incident::Incident, task::TaskReport};
use roster_proto::wire;
use roster_util::error::chain;
use tokio::time::Instant;

use self::{
    notes::ReportedTimings,
    watch::{IncidentTracker, Observation},
};
use crate::{
    cluster::{
        Cluster,
        leadership::{Stopped, run_for_one_term},
    },
    nodes::liveness::Liveness,
};

/// Delay before retrying a failed write.
const RETRY: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct Incidents {
    cluster: Cluster,
    liveness: Arc<Liveness>,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    timings: ReportedTimings,
    tracker: IncidentTracker,
}

type PendingWrite = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Incidents {
    pub fn new(cluster: Cluster, liveness: Arc<Liveness>) -> Self {
        Self { cluster, liveness, inner: Mutex::default() }
    }

    /// Records the timings that an agent sent with the reports that just arrived.
    pub fn note(&self, reports: &[TaskReport], timings: &BTreeMap<String, wire::Timing>) {
        let (now, state) = (Instant::now(), self.cluster.read());
        let reported = &mut self.inner.lock().timings;
        for report in reports.iter().filter(|report| state.tasks.contains_key(&report.task)) {
            if let Some(timing) = timings.get(report.task.as_str()) {
                reported.record(report, timing, now);
            }
        }
    }

    /// The open incidents. Empty unless this controller is the leader.
    pub fn open(&self) -> Vec<Incident> {
        self.inner.lock().tracker.open()
    }

    /// Runs whenever this controller is the leader, until the store stops.
    pub async fn run(&self) {
        let mut leadership = self.cluster.leadership();
        while run_for_one_term(&mut leadership, self.lead()).await.is_ok() {
            *self.inner.lock() = Inner::default();
        }
    }

    /// Examines every state as soon as it appears, even while a write is in progress.
    async fn lead(&self) -> Result<(), Stopped> {
        let mut states = self.cluster.watch();
        states.mark_changed();
        let mut closed: Vec<Incident> = Vec::new();
        let mut writing: Option<PendingWrite> = None;
        loop {
            tokio::select! {
                changed = states.changed() => {
                    changed.map_err(|_| Stopped)?;
                    let state = states.borrow_and_update().clone();
                    closed.extend(self.observe(&state));
                }
                () = async { if let Some(writing) = &mut writing { writing.await } }, if writing.is_some() => {
                    writing = None;
                }
            }
            if writing.is_none() && !closed.is_empty() {
                writing = Some(Box::pin(persist(self.cluster.clone(), std::mem::take(&mut closed))));
            }
        }
    }

    /// Returns the incidents that this state closes.
    fn observe(&self, state: &ClusterState) -> Vec<Incident> {
        let last_heard = |node: &NodeId| self.liveness.last_heard(node);
        let observation = Observation { state, now: Instant::now(), wall: self.cluster.now(), last_heard: &last_heard };
        let Inner { timings, tracker } = &mut *self.inner.lock();
        tracker.observe(observation, timings)
    }
}

async fn persist(cluster: Cluster, incidents: Vec<Incident>) {
    loop {
        match cluster.change(Command::KeepIncidents { incidents: incidents.clone() }).await {
            Ok(_) => return,
            Err(error) => tracing::warn!(error = chain(&error), "could not record incidents; trying again"),
        }
        tokio::time::sleep(RETRY).await;
    }
}
