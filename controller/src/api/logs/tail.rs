//! Splits `--tail` across the successive containers of each replica.
//!
//! A replica's last lines come from its newest container. Older containers supply the rest only if that one has too few.

use std::sync::Arc;

use futures::{StreamExt, future::join_all, stream};
use roster_proto::wire;

use super::{
    catalog::{Log, by_replica},
    source::{Read, Source},
};
use crate::nodes::broker::Broker;

/// Replicas that are counted at the same time, and logs of each. Together they stay below an agent's limit of requests.
const REPLICAS: usize = 32;
const LOGS: usize = 16;

/// How to read the logs that contribute lines, and whether that makes up the tail of each replica. Without `must_count`,
/// the latter may be wrong.
pub(super) async fn split(
    broker: &Arc<Broker>,
    logs: Vec<Log>,
    query: &wire::LogQuery,
    must_count: bool,
) -> (Vec<Read>, bool) {
    let Some(tail) = query.tail else { return (logs.into_iter().map(|log| read(log, query, None)).collect(), false) };
    let one = |logs: Vec<Log>| async move {
        // Counting a log costs as much as reading it.
        match logs.len() == 1 && !must_count {
            true => (logs.into_iter().map(|log| read(log, query, Some(tail))).collect(), 0),
            false => share(broker, logs, query, tail).await,
        }
    };
    let shares: Vec<(Vec<Read>, u64)> = stream::iter(by_replica(logs)).map(one).buffered(REPLICAS).collect().await;
    let is_full = tail == 0 || !shares.is_empty() && shares.iter().all(|(_, lacking)| *lacking == 0);
    (shares.into_iter().flat_map(|(reads, _)| reads).collect(), is_full)
}

fn read(log: Log, query: &wire::LogQuery, tail: Option<u64>) -> Read {
    Read { log, query: wire::LogQuery { tail, ..query.clone() }, position: None }
}

/// Splits `tail` across one replica's logs, which are given oldest first. Also returns the number of lines that they lack.
async fn share(broker: &Arc<Broker>, mut logs: Vec<Log>, query: &wire::LogQuery, tail: u64) -> (Vec<Read>, u64) {
    let (mut reads, mut left) = (Vec::new(), tail);
    while left > 0 && !logs.is_empty() {
        // The newest log usually suffices, so count few at first.
        let next = logs.split_off(logs.len().saturating_sub(reads.len().clamp(1, LOGS)));
        let counts = join_all(next.iter().map(|log| count(broker, log, query, left))).await;
        for (log, count) in next.into_iter().zip(counts).rev() {
            if left > 0 || log.is_live {
                reads.push(read(log, query, Some(left)));
            }
            left = left.saturating_sub(count);
        }
    }
    // A live log is followed even if it has no share.
    reads.extend(logs.into_iter().filter(|log| log.is_live).map(|log| read(log, query, Some(0))));
    (reads, left)
}

/// Counts the log's lines, up to `most`. Errors are ignored here, because the read that follows reports them.
async fn count(broker: &Arc<Broker>, log: &Log, query: &wire::LogQuery, most: u64) -> u64 {
    let read = read(log.clone(), &wire::LogQuery { follow: false, ..query.clone() }, Some(most));
    let Ok(mut source) = Source::open(broker, &read).await else { return 0 };
    // Per stream: whether its last line has no newline, in which case it is counted at the end.
    let (mut lines, mut is_open) = (0, [false; 2]);
    while let Ok(true) = source.fill().await {
        for line in source.lines.drain(..) {
            lines += u64::from(!line.partial);
            is_open[usize::from(line.stream() == wire::log_line::Stream::Stderr)] = line.partial;
        }
    }
    lines + is_open.into_iter().map(u64::from).sum::<u64>()
}
