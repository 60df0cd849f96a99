//! Task timings reported by agents: event times converted to this controller's clock, and durations.

use std::{collections::BTreeMap, time::Duration};

use roster_model::{
    id::TaskId,
    task::{Health, TaskReport},
};
use roster_proto::wire;
use tokio::time::Instant;

/// Timings per task, kept until the state shows the corresponding change.
#[derive(Debug, Default)]
pub(super) struct Notes(BTreeMap<TaskId, Note>);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Note {
    /// The time of the first probe that found the task unhealthy.
    unwell: Option<Instant>,
    ended: Option<Instant>,
    pub(super) up: Option<Instant>,
    pub(super) pull: Option<Duration>,
    pub(super) start: Option<Duration>,
    pub(super) ready: Option<Duration>,
}

impl Note {
    pub(super) fn failed(&self) -> Option<Instant> {
        self.unwell.or(self.ended)
    }
}

impl Notes {
    /// Records the timing of a report that just arrived. A repeated report keeps the first event time.
    pub(super) fn note(&mut self, report: &TaskReport, timing: &wire::Timing, now: Instant) {
        let took = |micros: Option<u64>| micros.map(Duration::from_micros);
        let since = took(timing.ago).and_then(|ago| now.checked_sub(ago));
        let (note, status) = (self.0.entry(report.task.clone()).or_default(), &report.status);
        let moment = match status.health {
            _ if status.state.is_terminal() => &mut note.ended,
            Health::Unhealthy => &mut note.unwell,
            _ if status.is_up() => &mut note.up,
            _ => return,
        };
        *moment = moment.or(since);
        (note.pull, note.start, note.ready) = (took(timing.pull), took(timing.start), took(timing.ready));
    }

    pub(super) fn of(&self, task: &TaskId) -> Note {
        self.0.get(task).copied().unwrap_or_default()
    }

    pub(super) fn forget(&mut self, task: &TaskId) {
        self.0.remove(task);
    }
}
