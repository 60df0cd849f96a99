//! Sends lines to the caller, in batches or one by one.

use std::collections::BTreeSet;

use roster_proto::wire::{
    self,
    log_batch::{End, Run},
};
use tokio::sync::mpsc;
use tonic::Status;

use super::{catalog::Log, source::Source};

/// A batch is sent once its messages have about this size.
const BATCH_BYTES: usize = 64 << 10;
/// An estimate of the bytes that a line or a run adds to a message.
const OVERHEAD: usize = 64;

pub(super) type Replies = mpsc::Sender<Result<wire::LogLine, Status>>;

pub(super) struct Output {
    replies: Replies,
    /// The caller understands batches and gaps.
    batches: bool,
    pending: wire::LogBatch,
    bytes: usize,
    reported: BTreeSet<String>,
}

impl Output {
    pub(super) fn new(replies: Replies, batches: bool) -> Self {
        Self { replies, batches, pending: wire::LogBatch::default(), bytes: 0, reported: BTreeSet::new() }
    }

    /// Another output to the same caller.
    pub(super) fn sibling(&self) -> Self {
        Self::new(self.replies.clone(), self.batches)
    }

    pub(super) fn has_gaps(&self) -> bool {
        self.batches
    }

    pub(super) fn gap(&mut self, message: String) {
        if self.batches && self.reported.insert(message.clone()) {
            self.bytes += message.len();
            self.pending.gaps.push(message);
        }
    }

    /// Reports what rotation has deleted, if the source has learned of it.
    pub(super) fn note_rotation(&mut self, log: &Log, source: &mut Source) {
        if let Some(first) = source.rotated_before.take() {
            let Log { name, task, .. } = log;
            self.gap(format!(
                "lines of {name} ({task}) before {first} were deleted: its log reached the size limit of `logging`"
            ));
        }
    }

    /// Attributes the line to the log that was requested, whatever the agent claims.
    pub(super) fn line(&mut self, log: &Log, line: wire::LogLine) {
        let wire::LogLine { nanos, stream, line, partial, .. } = line;
        self.bytes += line.len() + OVERHEAD;
        let line = wire::LogLine { nanos, stream, line, partial, ..Default::default() };
        match self.pending.runs.last_mut().filter(|run| run.task == log.task.as_str()) {
            Some(run) => run.lines.push(line),
            None => self.pending.runs.push(run(log, vec![line])),
        }
    }

    /// Marks the end of a replica's container, after its last line at `nanos`.
    pub(super) async fn end(&mut self, log: &Log, nanos: u64) {
        self.bytes += OVERHEAD;
        self.pending.ends.push(End { run: Some(run(log, Vec::new())), nanos, text: log.ending() });
        self.flush().await;
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES
    }

    /// A failed send is ignored, because the stream's owner stops all work once the caller has disconnected.
    pub(super) async fn flush(&mut self) {
        if std::mem::take(&mut self.bytes) == 0 {
            return;
        }
        let batch = std::mem::take(&mut self.pending);
        if self.batches {
            _ = self.replies.send(Ok(wire::LogLine { batch: Some(batch), ..Default::default() })).await;
            return;
        }
        for Run { task, name, lines, .. } in batch.runs {
            for line in lines {
                _ = self.replies.send(Ok(wire::LogLine { task: task.clone(), name: name.clone(), ..line })).await;
            }
        }
    }
}

fn run(log: &Log, lines: Vec<wire::LogLine>) -> Run {
    Run { task: log.task.to_string(), name: log.name.clone(), stack: log.service.stack.to_string(), lines }
}
