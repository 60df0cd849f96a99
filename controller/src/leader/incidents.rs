//! Times failures: from when a replica failed until it was up again.
//!
//! Hosts' clocks differ, so their moments are never compared. Agents say how long ago something was and how long it took;
//! all else this controller sees itself, by a time that nobody sets. What is over goes through the log. What is not over
//! is known to the leader alone: one that takes the lead in the middle leaves out the steps that it did not see.

mod notes;
mod watch;

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use roster_model::{id::NodeId, incident::Incident, task::TaskReport};
use roster_proto::wire;
use tokio::time::Instant;

use self::{
    notes::Notes,
    watch::{Look, Watch},
};
use super::{Stopped, liveness::Liveness, one_term};
use crate::{
    cluster::Cluster,
    protocol::FEATURES,
    state::{ClusterState, command::Command},
    status::chain,
};

/// Before trying again to write down what could not be written.
const RETRY: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct Incidents {
    cluster: Cluster,
    liveness: Arc<Liveness>,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    notes: Notes,
    watch: Watch,
}

type Writing = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Incidents {
    pub fn new(cluster: Cluster, liveness: Arc<Liveness>) -> Self {
        Self { cluster, liveness, inner: Mutex::default() }
    }

    /// What an agent said with its reports, which have just come.
    pub fn note(&self, reports: &[TaskReport], timings: &BTreeMap<String, wire::Timing>) {
        let (now, state) = (Instant::now(), self.cluster.read());
        let notes = &mut self.lock().notes;
        for report in reports.iter().filter(|report| state.tasks.contains_key(&report.task)) {
            if let Some(timing) = timings.get(report.task.as_str()) {
                notes.note(report, timing, now);
            }
        }
    }

    /// Those that are not over, as far as this controller leads.
    pub fn open(&self) -> Vec<Incident> {
        self.lock().watch.open()
    }

    /// For as long as the store runs, whenever this controller leads.
    pub async fn run(&self) {
        let mut leadership = self.cluster.leadership();
        while one_term(&mut leadership, self.keep()).await.is_ok() {
            *self.lock() = Inner::default();
        }
    }

    /// Looks at every state as soon as it is there, also while something is written down.
    async fn keep(&self) -> Result<(), Stopped> {
        let mut states = self.cluster.watch();
        states.mark_changed();
        let mut over: Vec<Incident> = Vec::new();
        let mut writing: Option<Writing> = None;
        loop {
            tokio::select! {
                changed = states.changed() => {
                    changed.map_err(|_| Stopped)?;
                    let state = states.borrow_and_update().clone();
                    over.extend(self.look(&state));
                    if state.controllers.values().any(|controller| controller.protocol < FEATURES) {
                        // They could not keep them.
                        over.clear();
                    }
                }
                () = async { if let Some(writing) = &mut writing { writing.await } }, if writing.is_some() => {
                    writing = None;
                }
            }
            if writing.is_none() && !over.is_empty() {
                writing = Some(Box::pin(write_down(self.cluster.clone(), std::mem::take(&mut over))));
            }
        }
    }

    fn look(&self, state: &ClusterState) -> Vec<Incident> {
        let heard = |node: &NodeId| self.liveness.last_heard(node);
        let look = Look { state, now: Instant::now(), wall: self.cluster.now(), heard: &heard };
        let Inner { notes, watch } = &mut *self.lock();
        watch.look(look, notes)
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        // No code that holds the lock can panic half-way through a change.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn write_down(cluster: Cluster, incidents: Vec<Incident>) {
    loop {
        match cluster.change(Command::KeepIncidents { incidents: incidents.clone() }).await {
            Ok(_) => return,
            Err(error) => tracing::warn!(error = chain(&error), "failures could not be written down; trying again"),
        }
        tokio::time::sleep(RETRY).await;
    }
}
