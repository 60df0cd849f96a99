//! The agent's own metrics, recorded as they occur. [`crate::scrape`] exposes them.

use std::{collections::BTreeMap, fmt, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use prometheus_client::{
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::{Registry, Unit},
};
use roster_model::{
    id::TaskId,
    task::{TaskState, TaskStatus},
};

type Label = [(&'static str, &'static str); 1];

pub struct Metrics {
    registry: Registry,
    tasks: Family<Label, Gauge>,
    /// The last reported status of each task.
    statuses: Mutex<BTreeMap<TaskId, TaskStatus>>,
    starts: Family<Label, Counter>,
    start_duration: Histogram,
    exposure_duration: Histogram,
    failed_steps: Family<Label, Counter>,
    probes: Family<Label, Counter>,
    session_up: Gauge,
    has_leader: Gauge,
    sessions: Counter,
    generation: Gauge,
}

impl Default for Metrics {
    fn default() -> Self {
        let mut metrics = Self {
            registry: Registry::with_prefix("roster_agent"),
            tasks: Family::default(),
            statuses: Mutex::default(),
            starts: Family::default(),
            start_duration: Histogram::new(exponential_buckets(0.001, 2.0, 14)),
            exposure_duration: Histogram::new(exponential_buckets(0.001, 2.0, 14)),
            failed_steps: Family::default(),
            probes: Family::default(),
            session_up: Gauge::default(),
            has_leader: Gauge::default(),
            sessions: Counter::default(),
            generation: Gauge::default(),
        };
        let registry = &mut metrics.registry;
        registry.register("tasks", "Tasks of the assignment set by the state last reported", metrics.tasks.clone());
        registry.register("starts", "Container starts by result", metrics.starts.clone());
        registry.register_with_unit(
            "start_duration",
            "Time from requesting a container from the runtime until its process runs",
            Unit::Seconds,
            metrics.start_duration.clone(),
        );
        registry.register_with_unit(
            "exposure_duration",
            "Time from a container change on any host until DNS and published ports reflect it",
            Unit::Seconds,
            metrics.exposure_duration.clone(),
        );
        registry.register("failed_steps", "Steps that failed and are retried", metrics.failed_steps.clone());
        registry.register("probes", "Health probes by result", metrics.probes.clone());
        registry.register("session_up", "1 while a controller is connected", metrics.session_up.clone());
        registry.register("has_leader", "1 while that controller is the leader", metrics.has_leader.clone());
        registry.register("sessions", "Sessions opened", metrics.sessions.clone());
        registry.register("generation", "Generation of the current assignment set", metrics.generation.clone());
        metrics
    }
}

impl Metrics {
    /// `None`: the task is no longer reported.
    pub fn task_reported(&self, task: &TaskId, status: Option<&TaskStatus>) {
        let count = |status: &TaskStatus, change| {
            self.tasks.get_or_create(&[("state", state_label(status.state))]).inc_by(change);
        };
        let before = match status {
            Some(status) => self.statuses().insert(task.clone(), status.clone()),
            None => self.statuses().remove(task),
        };
        before.inspect(|before| count(before, -1));
        status.inspect(|status| count(status, 1));
    }

    pub(crate) fn statuses(&self) -> MutexGuard<'_, BTreeMap<TaskId, TaskStatus>> {
        self.statuses.lock()
    }

    pub fn start_ended(&self, took: Duration, succeeded: bool) {
        self.starts.get_or_create(&[("result", if succeeded { "ok" } else { "failed" })]).inc();
        if succeeded {
            self.start_duration.observe(took.as_secs_f64());
        }
    }

    pub fn exposed(&self, took: Duration) {
        self.exposure_duration.observe(took.as_secs_f64());
    }

    pub fn step_failed(&self, verb: &'static str) {
        self.failed_steps.get_or_create(&[("step", verb)]).inc();
    }

    pub fn probed(&self, result: &'static str) {
        self.probes.get_or_create(&[("result", result)]).inc();
    }

    pub fn session_opened(&self) {
        self.sessions.inc();
        self.session_up.set(1);
    }

    pub fn leader_found(&self) {
        self.has_leader.set(1);
    }

    pub fn session_closed(&self) {
        self.session_up.set(0);
        self.has_leader.set(0);
    }

    pub fn generation(&self, generation: u64) {
        self.generation.set(i64::try_from(generation).unwrap_or(i64::MAX));
    }

    pub(crate) fn registry(&self) -> &Registry {
        &self.registry
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Metrics")
    }
}

fn state_label(state: TaskState) -> &'static str {
    match state {
        TaskState::New => "new",
        TaskState::Pending => "pending",
        TaskState::Assigned => "assigned",
        TaskState::Preparing => "preparing",
        TaskState::Starting => "starting",
        TaskState::Running => "running",
        TaskState::Complete => "complete",
        TaskState::Failed => "failed",
        TaskState::Rejected => "rejected",
        TaskState::Shutdown => "shutdown",
        TaskState::Orphaned => "orphaned",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_metrics_are_exported() {
        let metrics = Metrics::default();
        for state in [TaskState::Starting, TaskState::Running] {
            let status = TaskStatus::new(state, roster_model::time::Timestamp(1));
            metrics.task_reported(&"task".parse().unwrap(), Some(&status));
        }
        metrics.start_ended(Duration::from_millis(3), true);
        metrics.probed("failed");
        metrics.session_opened();
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, metrics.registry()).unwrap();
        for line in [
            "roster_agent_tasks{state=\"running\"} 1",
            "roster_agent_tasks{state=\"starting\"} 0",
            "roster_agent_starts_total{result=\"ok\"} 1",
            "roster_agent_start_duration_seconds_count 1",
            "roster_agent_probes_total{result=\"failed\"} 1",
            "roster_agent_session_up 1",
        ] {
            assert!(text.contains(line), "{line} is missing in:\n{text}");
        }
    }
}
