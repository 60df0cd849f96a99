//! Reads one log from its node.

use std::{collections::VecDeque, sync::Arc};

use roster_model::time::Timestamp;
use roster_proto::wire;

use super::catalog::Log;
use crate::nodes::broker::{Answer, Broker, NodeRequestError, Part};

/// The last line of a task that a caller has received. Many lines can share one timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) nanos: u64,
    /// Number of lines received with this timestamp.
    lines: u32,
}

impl From<wire::LogPosition> for Position {
    fn from(wire::LogPosition { nanos, lines }: wire::LogPosition) -> Self {
        Self { nanos, lines }
    }
}

impl Position {
    /// The position after one more line.
    pub(super) fn after(position: Option<Self>, nanos: u64) -> Self {
        let lines = position.filter(|position| position.nanos == nanos).map_or(0, |position| position.lines);
        Self { nanos, lines: lines.saturating_add(1) }
    }

    pub(super) fn time(&self) -> Timestamp {
        Timestamp(self.nanos / 1_000)
    }

    /// Whether the caller has the next line, which was written at `nanos`.
    fn covers(&mut self, nanos: u64) -> bool {
        let is_counted = nanos == self.nanos && self.lines > 0;
        self.lines -= u32::from(is_counted);
        is_counted || nanos < self.nanos
    }
}

/// Which lines of a log to read.
#[derive(Clone, Debug)]
pub(super) struct Read {
    pub(super) log: Log,
    pub(super) query: wire::LogQuery,
    /// Only the lines after this position.
    pub(super) position: Option<Position>,
}

pub(super) struct Source {
    answer: Answer,
    skip: Option<Position>,
    /// The lines that have arrived.
    pub(super) lines: VecDeque<wire::LogLine>,
    /// Set once the node has said that rotation deleted lines from before this time.
    pub(super) rotated_before: Option<Timestamp>,
}

impl Source {
    pub(super) async fn open(broker: &Arc<Broker>, read: &Read) -> Result<Self, NodeRequestError> {
        let mut query = read.query.clone();
        if let Some(position) = read.position {
            // The agent starts at the microsecond of the last line; lines already received are skipped.
            (query.since, query.tail) = (Some(position.time().0), None);
        }
        let logs = wire::TaskLogs { task: read.log.file.to_string(), query: Some(query) };
        let answer = broker.request(&read.log.node, wire::request::Request::Logs(logs)).await?;
        Ok(Self { answer, skip: read.position, lines: VecDeque::new(), rotated_before: None })
    }

    /// Waits until `lines` has a line. Returns false at the end of the log.
    pub(super) async fn fill(&mut self) -> Result<bool, NodeRequestError> {
        while self.lines.is_empty() {
            let Some(part) = self.answer.next().await else { return Ok(false) };
            let Part::Lines(wire::LogLines { mut lines, rotated_before }) = part? else { continue };
            if let Some(skip) = &mut self.skip {
                lines.retain(|line| !skip.covers(line.nanos));
            }
            self.lines = lines.into();
            self.rotated_before = rotated_before.map(Timestamp).or(self.rotated_before);
        }
        Ok(true)
    }
}
