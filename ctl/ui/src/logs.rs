//! Logs. A browser cannot slow down a WebSocket, so lines are sent in batches of bounded size and rate.

use std::{
    io::{self, Write},
    time::Duration,
};

use axum::{
    Json,
    body::Body,
    extract::{Query, State, WebSocketUpgrade},
    response::Response,
};
use parking_lot::Mutex;
use roster_client::logs::LogReader;
use roster_model::{id::StackName, time::Timestamp};
use roster_proto::{
    pattern,
    wire::{self, log_batch::Run, logs_request::Attempts},
};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::{sync::Notify, time::sleep};

use crate::{
    app::{App, Filter, Range, Shared},
    error::Result,
    socket,
};

/// As many as the page keeps.
const BATCH_LINES: usize = 1_000;
const BATCH_INTERVAL: Duration = Duration::from_millis(400);
/// The first batch is sent sooner, so that the view opens quickly.
const FIRST_BATCH_DELAY: Duration = Duration::from_millis(100);
/// Longer lines are truncated.
const LINE_BYTES: usize = 2_000;
const LAST_LINES: u64 = 5;

/// The query that selects lines.
#[derive(Debug, Deserialize)]
pub(crate) struct Lines {
    /// Text that a line must contain, in any case.
    #[serde(default)]
    search: String,
    attempt: Option<Attempt>,
    /// How many of the last lines to read from each replica.
    tail: Option<u64>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Attempt {
    Previous,
    FirstFailure,
}

#[derive(Serialize)]
pub(crate) struct Line {
    #[serde(skip)]
    nanos: u64,
    at: String,
    replica: String,
    text: String,
    /// Empty for a remark of Roster's.
    task: String,
    /// The task's next `Line` continues this one.
    partial: bool,
}

impl Line {
    fn end(end: &wire::log_batch::End) -> Option<Self> {
        let line = wire::LogLine { nanos: end.nanos, line: format!("--- {}", end.text).into(), ..Default::default() };
        Some(Self { task: String::new(), ..Self::new(end.run.as_ref()?, &line) })
    }

    fn new(run: &Run, line: &wire::LogLine) -> Self {
        let mut text = String::from_utf8_lossy(&line.line[..line.line.len().min(LINE_BYTES)]).into_owned();
        text.extend((line.line.len() > LINE_BYTES).then_some('…'));
        let at = Timestamp(line.nanos / 1_000).to_string();
        Self { nanos: line.nanos, at, replica: replica(run), text, task: run.task.clone(), partial: line.partial }
    }
}

/// `shop/web.2`, or the name of a plain container.
fn replica(run: &Run) -> String {
    match run.stack.is_empty() || run.stack == StackName::of_containers().as_str() {
        true => run.name.clone(),
        false => format!("{}/{}", run.stack, run.name),
    }
}

fn lines(batch: &wire::LogBatch) -> impl Iterator<Item = Line> {
    batch.runs.iter().flat_map(|run| run.lines.iter().map(move |line| Line::new(run, line)))
}

/// What has not been sent yet.
#[derive(Default, Serialize)]
struct Batch {
    lines: Vec<Line>,
    gaps: Vec<String>,
    /// The number of new lines that were dropped.
    skipped: usize,
}

impl Batch {
    /// Keeps the newest lines. Those from before `opened` that do not fit only shorten the history.
    fn trim(&mut self, opened: Timestamp) {
        self.lines.sort_by_key(|line| line.nanos);
        let dropped = self.lines.drain(..self.lines.len().saturating_sub(BATCH_LINES));
        self.skipped += dropped.filter(|line| line.nanos / 1_000 > opened.0).count();
    }
}

async fn read(app: &App, filter: Filter, range: Range, lines: Lines, follow: bool) -> Result<LogReader> {
    let pattern = (!lines.search.is_empty()).then(|| pattern::any_case(&lines.search));
    let attempts = match lines.attempt {
        None => Attempts::All,
        Some(Attempt::Previous) => Attempts::Previous,
        Some(Attempt::FirstFailure) => Attempts::FirstFailure,
    };
    let follow =
        follow && attempts == Attempts::All && range.until().is_none_or(|until| until > roster_client::now().0);
    let query = Some(wire::LogQuery {
        since: range.since(),
        until: range.until(),
        tail: lines.tail,
        follow,
        pattern,
        unfinished_lines: true,
    });
    let request = wire::LogsRequest {
        filter: filter.into(),
        query,
        removed: true,
        attempts: attempts.into(),
        ..Default::default()
    };
    Ok(LogReader::open(app.control(), request).await?)
}

pub(crate) async fn last_lines(State(app): Shared, Query(filter): Query<Filter>) -> Result<Json<Vec<Line>>> {
    let last = Lines { search: String::new(), attempt: None, tail: Some(LAST_LINES) };
    let (mut reader, mut all) = (read(&app, filter, Range::default(), last, false).await?, Vec::new());
    while let Some(batch) = reader.next().await? {
        all.extend(lines(&batch));
    }
    Ok(Json(all))
}

/// All selected lines as text, each with its time and replica.
pub(crate) async fn download(
    State(app): Shared,
    Query(filter): Query<Filter>,
    Query(range): Query<Range>,
    Query(selected): Query<Lines>,
) -> Result<Body> {
    let reader = read(&app, filter, range, selected, false).await?;
    Ok(Body::from_stream(futures::stream::try_unfold(Some(reader), async |reader| {
        let Some(mut reader) = reader else { return Ok(None) };
        let mut text = Vec::new();
        let batch = match reader.next().await {
            Ok(Some(batch)) => batch,
            Ok(None) => return Ok(None),
            // The status was already sent, and the lines so far are still useful.
            Err(error) => return Ok(Some((format!("[roster: this log is incomplete: {error}]\n").into_bytes(), None))),
        };
        batch.gaps.iter().try_for_each(|gap| writeln!(text, "[roster: {gap}]"))?;
        for run in &batch.runs {
            let replica = replica(run);
            for line in &run.lines {
                write!(text, "{} {replica} | ", Timestamp(line.nanos / 1_000))?;
                text.extend_from_slice(&line.line);
                text.push(b'\n');
            }
        }
        Ok::<_, io::Error>(Some((text, Some(reader))))
    })))
}

pub(crate) async fn open(
    State(app): Shared,
    Query(filter): Query<Filter>,
    Query(range): Query<Range>,
    Query(selected): Query<Lines>,
    upgrade: WebSocketUpgrade,
) -> Response {
    socket::stream(upgrade, async move |mut page| {
        let (batch, has_lines, opened) = (Mutex::<Batch>::default(), Notify::new(), roster_client::now());
        let lock = || batch.lock();
        let take = || {
            let mut batch = std::mem::take(&mut *lock());
            batch.trim(opened);
            batch
        };
        let collect = async {
            let mut reader = read(&app, filter, range, selected, true).await?;
            while let Some(received) = reader.next().await? {
                let mut batch = lock();
                batch.lines.extend(lines(&received).chain(received.ends.iter().filter_map(Line::end)));
                batch.gaps.extend(received.gaps);
                if batch.lines.len() > 2 * BATCH_LINES {
                    batch.trim(opened);
                }
                has_lines.notify_one();
            }
            Ok(())
        };
        let send = async {
            let mut delay = FIRST_BATCH_DELAY;
            loop {
                has_lines.notified().await;
                sleep(std::mem::replace(&mut delay, BATCH_INTERVAL)).await;
                page.json(take()).await;
            }
        };
        let ended: Result<()> = tokio::select! {
            ended = collect => ended,
            never = send => never,
        };
        page.json(take()).await;
        page.json(ended.map_or_else(|error| json!({"error": error.1}), |()| json!({"ended": true}))).await;
    })
}
