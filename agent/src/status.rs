//! The queue of task statuses for the controller.
//!
//! The queue holds each task's latest status that the controller has not acknowledged. A newer status replaces an older
//! one, because states only move forward. So its size is bounded by the number of tasks, however long no controller is
//! reachable.
//!
//! Batching is automatic: while the stream is busy or the maximum number of batches is unacknowledged, statuses
//! accumulate and are then sent together. No timer delays them.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use parking_lot::Mutex;
use roster_model::{
    id::TaskId,
    task::{TaskReport, TaskStatus},
};
use roster_proto::wire;
use roster_shim::clock::BootTime;
use tokio::sync::Notify;

/// Maximum number of unacknowledged batches. More than one, so that a status need not wait for the controller's disk.
const UNACKNOWLEDGED_BATCHES: usize = 8;
/// Maximum number of reports per batch. Keeps a message well below the size limit of both sides.
const BATCH_REPORTS: usize = 1000;

#[derive(Debug, Default)]
pub struct StatusQueue {
    inner: Mutex<Inner>,
    ready: Notify,
    acknowledged: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    entries: BTreeMap<TaskId, Entry>,
    unsent: BTreeSet<TaskId>,
    /// For each batch in flight, the tasks and status numbers that it carries.
    batches: BTreeMap<u64, Vec<(TaskId, u64)>>,
    last_batch: u64,
    last_entry: u64,
    confirmed: BTreeSet<TaskId>,
    gathering: bool,
}

#[derive(Debug)]
struct Entry {
    status: TaskStatus,
    times: Times,
    number: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Batch {
    pub number: u64,
    pub reports: Vec<TaskReport>,
    /// Timings by task, for the tasks that have any.
    pub timings: BTreeMap<String, wire::Timing>,
}

/// A guard that holds back all statuses while it exists.
#[derive(Debug)]
pub struct BatchGuard<'a>(&'a StatusQueue);

impl Drop for BatchGuard<'_> {
    fn drop(&mut self) {
        self.0.inner.lock().gathering = false;
        self.0.ready.notify_one();
    }
}

impl StatusQueue {
    /// Statuses reported while the guard exists are sent together. A task that depends on an exited container must not
    /// be replaced before the controller knows of that exit.
    pub fn gather(&self) -> BatchGuard<'_> {
        self.inner.lock().gathering = true;
        BatchGuard(self)
    }

    pub fn report(&self, task: &TaskId, status: TaskStatus, times: Times) {
        let mut inner = self.inner.lock();
        inner.last_entry += 1;
        let number = inner.last_entry;
        inner.entries.insert(task.clone(), Entry { status, times, number });
        inner.unsent.insert(task.clone());
        inner.confirmed.remove(task);
        drop(inner);
        self.ready.notify_one();
    }

    /// Drops the status of a task that has left the set, or whose outcome is withdrawn.
    pub fn forget(&self, task: &TaskId) {
        let mut inner = self.inner.lock();
        inner.entries.remove(task);
        inner.unsent.remove(task);
        inner.confirmed.remove(task);
    }

    /// Requeues all unacknowledged statuses, for a new session.
    pub fn rewind(&self) {
        let mut inner = self.inner.lock();
        inner.batches.clear();
        let all: Vec<TaskId> = inner.entries.keys().cloned().collect();
        inner.unsent.extend(all);
        drop(inner);
        self.ready.notify_one();
    }

    /// Resolves when [`StatusQueue::take`] would return a batch. Supports one waiter. Cancel-safe.
    pub async fn ready(&self) {
        while !self.inner.lock().can_send() {
            self.ready.notified().await;
        }
    }

    pub fn take(&self) -> Option<Batch> {
        let mut inner = self.inner.lock();
        if !inner.can_send() {
            return None;
        }
        let mut reports = Vec::new();
        let mut carried = Vec::new();
        let (mut timings, now) = (BTreeMap::new(), BootTime::now());
        while reports.len() < BATCH_REPORTS {
            let Some(task) = inner.unsent.pop_first() else { break };
            let Some(entry) = inner.entries.get(&task) else { continue };
            reports.push(TaskReport { task: task.clone(), status: entry.status.clone() });
            if entry.times != Times::default() {
                timings.insert(task.to_string(), timing(&entry.times, now));
            }
            carried.push((task, entry.number));
        }
        inner.last_batch += 1;
        let number = inner.last_batch;
        inner.batches.insert(number, carried);
        Some(Batch { number, reports, timings })
    }

    /// Records that the controller has the batch on disk.
    pub fn acknowledge(&self, number: u64) {
        let mut inner = self.inner.lock();
        for (task, number) in inner.batches.remove(&number).unwrap_or_default() {
            if inner.entries.get(&task).is_some_and(|entry| entry.number == number) {
                let entry = inner.entries.remove(&task);
                if entry.is_some_and(|entry| entry.status.state.is_terminal()) {
                    inner.confirmed.insert(task);
                }
            }
        }
        drop(inner);
        self.ready.notify_one();
        self.acknowledged.notify_one();
    }

    /// The tasks whose final status the controller has persisted since the last call. Waits until there are any.
    /// Supports one waiter. Cancel-safe.
    pub async fn confirmed(&self) -> BTreeSet<TaskId> {
        loop {
            let confirmed = std::mem::take(&mut self.inner.lock().confirmed);
            if !confirmed.is_empty() {
                return confirmed;
            }
            self.acknowledged.notified().await;
        }
    }
}

impl Inner {
    fn can_send(&self) -> bool {
        !self.gathering && !self.unsent.is_empty() && self.batches.len() < UNACKNOWLEDGED_BATCHES
    }
}

/// Converts timings for sending. Times are relative to now, because hosts' clocks differ.
fn timing(times: &Times, now: BootTime) -> wire::Timing {
    let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    wire::Timing {
        ago: times.since.map(|since| micros(now.since(since))),
        pull: times.pull.map(micros),
        start: times.start.map(micros),
        ready: times.ready.map(micros),
    }
}

/// The timings that are sent with a status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Times {
    /// When the task entered the reported state.
    pub since: Option<BootTime>,
    pub pull: Option<Duration>,
    pub start: Option<Duration>,
    pub ready: Option<Duration>,
}

#[cfg(test)]
mod tests {
    use roster_model::{task::TaskState, time::Timestamp};

    use super::*;

    fn id(name: &str) -> TaskId {
        TaskId::new(name).unwrap()
    }

    fn status(state: TaskState) -> TaskStatus {
        TaskStatus::new(state, Timestamp(1))
    }

    fn states(batch: &Batch) -> Vec<(String, TaskState)> {
        batch.reports.iter().map(|report| (report.task.to_string(), report.status.state)).collect()
    }

    #[test]
    fn the_latest_status_of_a_task_wins() {
        let statuses = StatusQueue::default();
        statuses.report(&id("a"), status(TaskState::Starting), Times::default());
        statuses.report(&id("b"), status(TaskState::Running), Times::default());
        statuses.report(&id("a"), status(TaskState::Running), Times::default());
        let batch = statuses.take().unwrap();
        assert_eq!(states(&batch), [("a".into(), TaskState::Running), ("b".into(), TaskState::Running)]);
        assert_eq!(statuses.take(), None);
    }

    #[test]
    fn what_is_not_acknowledged_is_sent_again_after_a_reconnect() {
        let statuses = StatusQueue::default();
        statuses.report(&id("a"), status(TaskState::Running), Times::default());
        let first = statuses.take().unwrap();
        statuses.report(&id("b"), status(TaskState::Running), Times::default());
        let second = statuses.take().unwrap();
        statuses.acknowledge(first.number);
        statuses.rewind();
        let again = statuses.take().unwrap();
        assert_eq!(states(&again), [("b".into(), TaskState::Running)]);
        assert!(again.number > second.number);
        // An acknowledgement from the previous session is ignored.
        statuses.acknowledge(second.number);
        statuses.rewind();
        assert_eq!(states(&statuses.take().unwrap()), [("b".into(), TaskState::Running)]);
    }

    #[test]
    fn acknowledging_an_older_status_does_not_confirm_the_newer() {
        let statuses = StatusQueue::default();
        statuses.report(&id("a"), status(TaskState::Running), Times::default());
        let first = statuses.take().unwrap();
        statuses.report(&id("a"), status(TaskState::Failed), Times::default());
        statuses.acknowledge(first.number);
        let second = statuses.take().unwrap();
        assert_eq!(states(&second), [("a".into(), TaskState::Failed)]);
        assert!(statuses.inner.lock().confirmed.is_empty());
        statuses.acknowledge(second.number);
        assert_eq!(statuses.inner.lock().confirmed, BTreeSet::from([id("a")]));
    }

    #[test]
    fn statuses_from_one_pass_are_sent_together() {
        let statuses = StatusQueue::default();
        let gathering = statuses.gather();
        statuses.report(&id("a"), status(TaskState::Failed), Times::default());
        assert_eq!(statuses.take(), None);
        statuses.report(&id("b"), status(TaskState::Failed), Times::default());
        drop(gathering);
        assert_eq!(statuses.take().unwrap().reports.len(), 2);
    }

    #[test]
    fn too_many_batches_under_way_hold_the_next_back() {
        let statuses = StatusQueue::default();
        let mut last = 0;
        for round in 0..UNACKNOWLEDGED_BATCHES {
            statuses.report(&id(&format!("t{round}")), status(TaskState::Running), Times::default());
            last = statuses.take().unwrap().number;
        }
        statuses.report(&id("late-1"), status(TaskState::Running), Times::default());
        statuses.report(&id("late-2"), status(TaskState::Running), Times::default());
        assert_eq!(statuses.take(), None);
        statuses.acknowledge(last);
        assert_eq!(statuses.take().unwrap().reports.len(), 2);
    }
}
