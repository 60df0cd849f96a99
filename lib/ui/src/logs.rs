//! Logs. A browser cannot slow down a WebSocket, so lines are sent in batches of bounded size and rate.

use std::{
    collections::VecDeque,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use axum::{
    Json,
    extract::{Query, State, WebSocketUpgrade},
    response::Response,
};
use roster_model::{report::LogLine, time::Timestamp};
use roster_proto::wire;
use serde::Serialize;
use serde_json::json;
use tokio::{sync::Notify, time::sleep};

use crate::{
    app::{App, Filter, Shared},
    error::Result,
    socket,
};

const BATCH_LINES: usize = 500;
const BATCH_INTERVAL: Duration = Duration::from_millis(200);
/// Longer lines are truncated.
const LINE_BYTES: usize = 2_000;
/// How many earlier lines of each replica are shown.
const TAIL: u64 = 100;
const LAST_LINES: u64 = 5;

#[derive(Serialize)]
pub(crate) struct Line {
    at: String,
    replica: String,
    text: String,
}

impl From<LogLine> for Line {
    fn from(line: LogLine) -> Self {
        let mut text = String::from_utf8_lossy(&line.line[..line.line.len().min(LINE_BYTES)]).into_owned();
        text.extend((line.line.len() > LINE_BYTES).then_some('…'));
        Self { at: Timestamp(line.nanos / 1_000).to_string(), replica: line.name, text }
    }
}

/// The newest lines that have not been sent yet.
#[derive(Default, Serialize)]
struct Batch {
    lines: VecDeque<Line>,
    skipped: u64,
}

fn request(filter: Filter, tail: u64, follow: bool) -> wire::LogsRequest {
    let query = wire::LogQuery { tail: Some(tail), follow, ..Default::default() };
    wire::LogsRequest { filter: filter.into(), query: Some(query), ..Default::default() }
}

async fn read(app: &App, request: wire::LogsRequest, mut each: impl FnMut(Line)) -> Result<()> {
    let stream = app.control().logs(request.clone()).await?.into_inner();
    let pass = |line: LogLine| {
        each(line.into());
        Ok(())
    };
    Ok(roster_client::logs::follow(app.control(), request, stream, pass).await?)
}

pub(crate) async fn last_lines(State(app): Shared, Query(filter): Query<Filter>) -> Result<Json<Vec<Line>>> {
    let mut lines = Vec::new();
    read(&app, request(filter, LAST_LINES, false), |line| lines.push(line)).await?;
    Ok(Json(lines))
}

pub(crate) async fn open(State(app): Shared, Query(filter): Query<Filter>, upgrade: WebSocketUpgrade) -> Response {
    socket::stream(upgrade, async move |mut page| {
        let (batch, has_lines) = (Mutex::<Batch>::default(), Notify::new());
        let lock = || batch.lock().unwrap_or_else(PoisonError::into_inner);
        let take = || std::mem::take(&mut *lock());
        let opened = roster_client::now().to_string();
        let collect = read(&app, request(filter, TAIL, true), |line| {
            let mut batch = lock();
            if batch.lines.len() == BATCH_LINES {
                // Earlier lines that do not fit only shorten the history.
                let is_new = batch.lines.pop_front().is_some_and(|line| line.at > opened);
                batch.skipped += u64::from(is_new);
            }
            batch.lines.push_back(line);
            has_lines.notify_one();
        });
        let send = async {
            loop {
                has_lines.notified().await;
                sleep(BATCH_INTERVAL).await;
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
