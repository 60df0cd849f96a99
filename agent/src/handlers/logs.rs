//! Sends the lines of a log that a query selects, and lists the logs of a service.

mod filter;

use std::{collections::VecDeque, pin::pin};

use futures::{StreamExt, TryStreamExt};
use roster_agent_containers::{
    Runtime,
    linux::{
        LinuxRuntime,
        logs::{Line, LogError, LogQuery, LogSource, read_logs},
    },
};
use roster_model::{id::TaskId, time::Timestamp};
use roster_proto::{
    pattern::{self, Regex, matches_line},
    wire::{self, container_answer::Answer},
};
use roster_shim::clock::boot_time_of;
use roster_util::error::Chain;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use self::filter::LineFilter;
use crate::{clock, session::Failure};

/// Logs per message of a listing.
const PAGE: usize = 2_000;

pub(super) async fn send(
    runtime: &LinuxRuntime,
    task: &TaskId,
    query: wire::LogQuery,
    batches: mpsc::Sender<wire::LogLines>,
) -> Result<(), Failure> {
    let pattern = query.pattern.as_deref().map(pattern::compile).transpose();
    let pattern = pattern.map_err(|error| Failure::Invalid(error.to_string()))?;
    let wire::LogQuery { since, until, tail, follow, unfinished_lines, .. } = query;
    let query = LogQuery { since: since.map(Timestamp), until: until.map(Timestamp), tail, follow, unfinished_lines };
    let stop = CancellationToken::new();
    let end = async {
        tokio::select! {
            // A container that the runtime no longer knows has also exited.
            _ = runtime.ended(task) => {}
            () = clock::sleep_until(query.until.map(boot_time_of)) => {}
        }
        stop.cancel();
        std::future::pending::<()>().await;
    };
    tokio::select! {
        result = forward(runtime.log_source(task), query, pattern, stop.clone(), batches) => Ok(result?),
        () = end, if follow => Ok(()),
    }
}

async fn forward(
    source: LogSource,
    asked: LogQuery,
    pattern: Option<Regex>,
    stop: CancellationToken,
    batches: mpsc::Sender<wire::LogLines>,
) -> Result<(), LogError> {
    let (query, mut skip) = match (&pattern, asked.tail) {
        (Some(pattern), Some(tail @ 1..)) => last_matches(&source, asked, pattern, tail).await?,
        _ => (asked, 0),
    };
    if let Some(first) = missed_before(&source, query).await? {
        // A failed send means that the caller has disconnected.
        _ = batches.send(wire::LogLines { lines: Vec::new(), rotated_before: Some(first.0) }).await;
    }
    let mut filter = pattern.map(LineFilter::new);
    let mut read = pin!(read_logs(source, query, stop));
    while let Some(lines) = read.next().await {
        let lines = lines?;
        let rotated_before = lines.iter().find(|line| line.follows_gap).map(|line| line.nanos / 1000);
        let lines = lines.into_iter().map(to_wire);
        let mut lines: Vec<wire::LogLine> = match &mut filter {
            Some(filter) => lines.filter_map(|line| filter.select(line)).collect(),
            None => lines.collect(),
        };
        skip -= lines.drain(..skip.min(lines.len())).count();
        let batch = wire::LogLines { lines, rotated_before };
        if (!batch.lines.is_empty() || rotated_before.is_some()) && batches.send(batch).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// The time of the log's first line, if rotation has deleted earlier lines that the query would select.
async fn missed_before(source: &LogSource, query: LogQuery) -> Result<Option<Timestamp>, LogError> {
    let read = |query| read_logs(source.clone(), query, CancellationToken::new());
    if !source.was_rotated() {
        return Ok(None);
    }
    let oldest = pin!(read(LogQuery::default())).next().await.transpose()?;
    let first = oldest.and_then(|lines| Some(Timestamp(lines.first()?.nanos / 1000)));
    let first = first.filter(|first| query.since.is_none_or(|since| since < *first));
    let Some(tail) = query.tail.filter(|_| first.is_some()) else { return Ok(first) };
    let lengths = read(LogQuery { follow: false, ..query }).map_ok(|lines| lines.len() as u64);
    let count = lengths.try_fold(0, |count, length| std::future::ready(Ok(count + length))).await?;
    Ok(first.filter(|_| count < tail))
}

/// A query that begins at the microsecond of the first of the last `tail` matches, and the number of matches to skip then.
async fn last_matches(
    source: &LogSource,
    query: LogQuery,
    pattern: &Regex,
    tail: u64,
) -> Result<(LogQuery, usize), LogError> {
    /// Bounds the memory of the search. A longer tail may be exceeded.
    const MAX_REMEMBERED: u64 = 1 << 20;
    let all = LogQuery { tail: None, ..query };
    if tail > MAX_REMEMBERED {
        return Ok((all, 0));
    }
    let mut read = pin!(read_logs(source.clone(), LogQuery { follow: false, ..all }, CancellationToken::new()));
    let mut last: VecDeque<(u64, usize)> = VecDeque::new();
    while let Some(lines) = read.next().await {
        for micros in lines?.iter().filter(|line| matches_line(pattern, &line.line)).map(|line| line.nanos / 1000) {
            let before = last.back().filter(|(previous, _)| *previous == micros).map_or(0, |(_, before)| before + 1);
            last.push_back((micros, before));
            if last.len() as u64 > tail {
                last.pop_front();
            }
        }
    }
    // With fewer matches, the query still asks for all lines, including any that rotation has deleted.
    let first = last.front().filter(|_| last.len() as u64 == tail);
    Ok(first.map_or((all, 0), |(micros, before)| (LogQuery { since: Some(Timestamp(*micros)), ..all }, *before)))
}

fn to_wire(Line { nanos, stream, partial, line, .. }: Line) -> wire::LogLine {
    let stream = wire::log_line::Stream::from(stream).into();
    wire::LogLine { nanos, stream, partial, line: line.into(), ..Default::default() }
}

pub(super) async fn find(runtime: &LinuxRuntime, query: wire::FindLogs) -> Result<Vec<Answer>, Failure> {
    let index = runtime.log_index();
    let wire::FoundLogs { logs, deleted } = super::blocking_io("list the logs", move || index.find(&query)).await?;
    let pages = logs.chunks(PAGE).map(|logs| wire::FoundLogs { logs: logs.to_vec(), deleted: Vec::new() });
    Ok(pages.chain([wire::FoundLogs { logs: Vec::new(), deleted }]).map(Answer::Logs).collect())
}

impl From<LogError> for Failure {
    fn from(error: LogError) -> Self {
        let message = Chain(&error).to_string();
        match error {
            LogError::NotFound { .. } => Failure::NotFound(message),
            LogError::Read { .. } => Failure::Unavailable(message),
        }
    }
}

#[cfg(test)]
mod tests {
    use roster_model::{report::LogStream, spec::LogLimits};
    use roster_shim::LogFile;

    use super::*;

    /// The lines that are sent, and `gap` for a note of rotation.
    async fn sent(source: &LogSource, query: LogQuery, pattern: Option<&str>) -> Vec<String> {
        let (sender, mut batches) = mpsc::channel(100);
        let pattern = pattern.map(|pattern| pattern::compile(pattern).unwrap());
        forward(source.clone(), query, pattern, CancellationToken::new(), sender).await.unwrap();
        let mut texts = Vec::new();
        while let Some(batch) = batches.recv().await {
            texts.extend(batch.rotated_before.map(|_| "gap".to_owned()));
            texts.extend(batch.lines.iter().map(|line| String::from_utf8_lossy(&line.line).into_owned()));
        }
        texts
    }

    #[tokio::test]
    async fn the_tail_counts_matches_and_rotation_is_reported_when_it_matters() {
        let directory = tempfile::tempdir().unwrap();
        let source = LogSource { dir: directory.path().to_owned(), task: "t".parse().unwrap() };
        let mut log =
            LogFile::open(&source.dir, LogLimits { max_size: 250, max_files: 1, journald: false, is_disabled: false })
                .unwrap();
        log.write(LogStream::Stdout, &[b"x".repeat(200), b"\n".to_vec()].concat(), 1_000);
        log.write(LogStream::Stdout, b"a1\nb2\na3\n", 5_000);
        log.write(LogStream::Stdout, b"a4\nb5\n", 6_000);

        let (all, tail) = (LogQuery::default(), |lines| LogQuery { tail: Some(lines), ..LogQuery::default() });
        assert_eq!(sent(&source, all, Some("^b")).await, ["gap", "b2", "b5"]);
        assert_eq!(sent(&source, tail(2), Some("a")).await, ["a3", "a4"]);
        assert_eq!(sent(&source, tail(4), Some("a")).await, ["gap", "a1", "a3", "a4"]);
        assert_eq!(sent(&source, tail(1), None).await, ["b5"]);
        assert_eq!(sent(&source, tail(6), None).await[0], "gap");
        assert_eq!(sent(&source, LogQuery { since: Some(Timestamp(6)), ..all }, None).await, ["a4", "b5"]);
    }

    #[tokio::test]
    async fn a_slow_follower_is_told_of_deleted_lines_even_if_no_later_line_matches() {
        let directory = tempfile::tempdir().unwrap();
        let source = LogSource { dir: directory.path().to_owned(), task: "t".parse().unwrap() };
        let mut log =
            LogFile::open(&source.dir, LogLimits { max_size: 1, max_files: 1, journald: false, is_disabled: false })
                .unwrap();
        log.write(LogStream::Stdout, b"match\n", 1_000);
        let ((sender, mut batches), stop) = (mpsc::channel(100), CancellationToken::new());
        let query = LogQuery { follow: true, ..LogQuery::default() };
        tokio::spawn(forward(source, query, Some(pattern::compile("match").unwrap()), stop.clone(), sender));
        assert_eq!(batches.recv().await.unwrap().rotated_before, None);
        // The follower cannot keep up, because it shares this thread.
        (2..=9).for_each(|micros| log.write(LogStream::Stdout, b"other\n", micros * 1_000));
        stop.cancel();
        assert!(batches.recv().await.unwrap().rotated_before.is_some());
    }
}
