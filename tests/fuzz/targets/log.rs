//! A container's log returns whatever was written, however it was split. Torn or arbitrary log files are read to the
//! end, with consistent results for all queries.

#![no_main]

use std::{fs, path::Path, sync::LazyLock};

use futures::TryStreamExt;
use libfuzzer_sys::{
    arbitrary::{self, Arbitrary},
    fuzz_target,
};
use roster_agent_containers::linux::logs::{Line, LogQuery, LogSource, read_logs};
use roster_fuzz::Place;
use roster_model::{id::TaskId, report::LogStream, time::Timestamp};
use roster_shim::LogFile;
use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;

static PLACE: LazyLock<Place> = LazyLock::new(Place::new);
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Builder::new_current_thread().build().expect("a runtime"));

#[derive(Arbitrary, Debug)]
enum Log<'a> {
    Written { pieces: Vec<(bool, &'a [u8], u8)>, long: Option<(u8, u16)> },
    Found { files: [&'a [u8]; 3], since: Option<u64>, until: Option<u64>, tail: u8 },
}

fuzz_target!(|log: Log<'_>| {
    let directory = PLACE.empty();
    match log {
        Log::Written { pieces, long } => written(&directory, &pieces, long),
        Log::Found { files, since, until, tail } => {
            for (number, bytes) in files.iter().enumerate().filter(|(_, bytes)| !bytes.is_empty()) {
                fs::write(directory.join(format!("{number}.log")), bytes).expect("written");
            }
            found(&directory, since, until, u64::from(tail));
        }
    }
});

fn read(directory: &Path, query: LogQuery) -> Vec<Line> {
    let source = LogSource { dir: directory.to_owned(), task: TaskId::new("t").expect("an id") };
    let lines =
        RUNTIME.block_on(async { read_logs(source, query, CancellationToken::new()).try_collect::<Vec<_>>().await });
    joined(lines.expect("read").concat())
}

/// Joins the parts of long lines, between which lines of the other stream may appear. A last line without a newline
/// stays partial.
fn joined(lines: Vec<Line>) -> Vec<Line> {
    let mut whole: Vec<Line> = Vec::new();
    let mut is_begun = [false; 2];
    for mut line in lines {
        if std::mem::replace(&mut is_begun[line.stream as usize], line.partial) {
            let start = whole.iter().rposition(|start| start.stream == line.stream).expect("it was pushed");
            line.line = [whole.remove(start).line, line.line].concat();
        }
        whole.push(line);
    }
    whole
}

fn written(directory: &Path, pieces: &[(bool, &[u8], u8)], long: Option<(u8, u16)>) {
    let mut file = LogFile::open(directory, Default::default()).expect("a log");
    let long = long.map_or(Vec::new(), |(byte, times)| vec![byte; usize::from(times)]);
    let mut expected = [Vec::new(), Vec::new()];
    let mut nanos = 0;
    for (is_err, piece, later) in pieces {
        let stream = if *is_err { LogStream::Stderr } else { LogStream::Stdout };
        nanos += u64::from(*later) * 1000;
        for bytes in [piece, &long[..]] {
            file.write(stream, bytes, nanos);
            expected[stream as usize].extend_from_slice(bytes);
        }
    }
    for stream in [LogStream::Stdout, LogStream::Stderr] {
        file.finish(stream);
    }
    let lines = read(directory, LogQuery::default());
    for stream in [LogStream::Stdout, LogStream::Stderr] {
        let mut output = Vec::new();
        for line in lines.iter().filter(|line| line.stream == stream) {
            output.extend_from_slice(&line.line);
            if !line.partial {
                output.push(b'\n');
            }
        }
        let expected = &expected[stream as usize];
        assert!(output == *expected, "{stream:?}: {} came back as {}", expected.escape_ascii(), output.escape_ascii());
    }
    for tail in [0, 1, 3] {
        let last = read(directory, LogQuery { tail: Some(tail), ..LogQuery::default() });
        assert_eq!(last, lines[lines.len().saturating_sub(tail as usize)..], "the last {tail}");
    }
}

fn found(directory: &Path, since: Option<u64>, until: Option<u64>, tail: u64) {
    // Whether a torn line is returned depends on where a query stops.
    let read = |directory, query| read(directory, query).into_iter().filter(|line| !line.partial).collect::<Vec<_>>();
    let all = read(directory, LogQuery::default());
    let (since, until) = (since.map(Timestamp), until.map(Timestamp));
    let some = read(directory, LogQuery { since, until, ..LogQuery::default() });
    let wanted = |line: &&Line| since.is_none_or(|since| line.nanos >= since.0.saturating_mul(1000));
    // Stop at the first line after `until`: in a real log, all following lines are later too.
    let early = |line: &&Line| until.is_none_or(|until| line.nanos <= until.0.saturating_mul(1000).saturating_add(999));
    let expected: Vec<Line> = all.iter().take_while(early).filter(wanted).cloned().collect();
    assert_eq!(some, expected);
    let last = read(directory, LogQuery { tail: Some(tail), ..LogQuery::default() });
    assert!(all.ends_with(&last), "the last {tail} are none of the last: {last:?} of {all:?}");
    // This uses binary search, which assumes ordered lines, so only check that it terminates.
    read(directory, LogQuery { since, until, tail: Some(tail), ..LogQuery::default() });
}
