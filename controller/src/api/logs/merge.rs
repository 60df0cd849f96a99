//! Merges logs by time. A log is opened only shortly before its first line is due, so their number does not matter.

use std::{cmp::Reverse, collections::BinaryHeap, pin::pin, sync::Arc};

use futures::{StreamExt, stream};
use tokio::task::JoinSet;
use tracing::Instrument;

use super::{
    catalog::Log,
    output::Output,
    source::{Read, Source},
};
use crate::nodes::broker::{Broker, NodeRequestError};

/// Logs that are requested ahead of their turn, to hide the latency.
const OPENED_AHEAD: usize = 32;

/// Returns the logs that could not be read to their end, after the available lines.
pub(super) async fn merge(
    broker: &Arc<Broker>,
    mut reads: Vec<Read>,
    output: &mut Output,
) -> Vec<(Log, NodeRequestError)> {
    reads.sort_by_key(|read| (read.log.not_before, read.log.started));
    // Spawned, so that a request never waits in its node's queue while the caller is not reading.
    let open = |index: usize| {
        let (broker, read) = (broker.clone(), reads[index].clone());
        let mut opening = JoinSet::new();
        let open = async move {
            let mut source = Source::open(&broker, &read).await?;
            source.fill().await.map(|_| source)
        };
        opening.spawn(open.in_current_span());
        let lost = NodeRequestError::Lost(reads[index].log.node.clone());
        async move { opening.join_next().await.and_then(Result::ok).unwrap_or(Err(lost)) }
    };
    let mut opened = pin!(stream::iter(0..reads.len()).map(open).buffered(OPENED_AHEAD));
    let mut sources: Vec<Option<Source>> = Vec::new();
    // The time of the next line of each source that has one.
    let mut heads: BinaryHeap<Reverse<(u64, usize)>> = BinaryHeap::new();
    let mut failures = Vec::new();
    loop {
        let next_start = reads.get(sources.len()).map(|read| read.log.not_before.0.saturating_mul(1_000));
        let is_due = |head: &&Reverse<(u64, usize)>| next_start.is_none_or(|start| head.0.0 < start);
        let (index, result) = if let Some(Reverse((_, index))) = heads.peek().filter(is_due).copied() {
            heads.pop();
            let end = heads.peek().map(|head| head.0.0).into_iter().chain(next_start).min().unwrap_or(u64::MAX);
            let Some(mut source) = sources[index].take() else { continue };
            (index, send_until(&reads[index], &mut source, end, output).await.map(|()| source))
        } else if let Some(result) = opened.next().await {
            sources.push(None);
            (sources.len() - 1, result)
        } else {
            return failures;
        };
        match result {
            Ok(mut source) => {
                output.note_rotation(&reads[index].log, &mut source);
                if let Some(line) = source.lines.front() {
                    heads.push(Reverse((line.nanos, index)));
                    sources[index] = Some(source);
                }
            }
            Err(error) => failures.push((reads[index].log.clone(), error)),
        }
    }
}

/// Sends the source's next line, and those after it that are earlier than `end`. The source has a line afterwards, unless
/// its log has ended.
async fn send_until(read: &Read, source: &mut Source, end: u64, output: &mut Output) -> Result<(), NodeRequestError> {
    let log = &read.log;
    let has_end = log.ended.is_some_and(|ended| read.query.until.is_none_or(|until| ended.0 <= until))
        && read.query.pattern.is_none();
    while let Some(line) = source.lines.pop_front() {
        // Do not interleave other lines with the parts of a partial line.
        let (continues, nanos) = (line.partial, line.nanos);
        output.line(log, line);
        if output.is_full() || source.lines.is_empty() {
            output.flush().await;
            if !source.fill().await? && has_end {
                output.end(log, nanos).await;
            }
        }
        if !continues && source.lines.front().is_some_and(|next| next.nanos >= end) {
            break;
        }
    }
    Ok(())
}
