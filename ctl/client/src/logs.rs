//! Reads logs, and resumes after a broken connection.

use std::collections::BTreeSet;

use roster_proto::wire::{self, log_batch::Run};
use tonic::{Code, Status, Streaming};

use crate::{Client, Containers, Error, reconnect::Reconnect};

/// The number of tasks whose log position is remembered for resuming, which is the controller's limit.
const MAX_POSITIONS: usize = 2_000;

#[derive(Debug)]
pub struct LogReader {
    client: Client,
    request: wire::LogsRequest,
    stream: Streaming<wire::LogLine>,
    reconnect: Reconnect,
    /// A resumed stream may repeat a gap, which is reported only once.
    reported_gaps: BTreeSet<String>,
}

impl LogReader {
    pub async fn open(mut client: Client, request: wire::LogsRequest) -> Result<Self, Status> {
        let request = wire::LogsRequest { batches: true, ..request };
        let stream = client.logs(request.clone()).await?.into_inner();
        Ok(Self { client, request, stream, reconnect: Reconnect::default(), reported_gaps: BTreeSet::new() })
    }

    /// The next lines and gaps; `None` at the end. After a broken connection, each task resumes after its last line.
    pub async fn next(&mut self) -> Result<Option<wire::LogBatch>, Error> {
        loop {
            let mut failure = match self.stream.message().await {
                Ok(Some(message)) => {
                    self.reconnect.renew();
                    let mut batch = message.batch.unwrap_or_default();
                    batch.runs.iter().for_each(|run| self.record_position(run));
                    batch.gaps.retain(|gap| self.reported_gaps.insert(gap.clone()));
                    return Ok(Some(batch));
                }
                Ok(None) => return Ok(None),
                Err(status) => status,
            };
            self.stream = loop {
                self.reconnect.broke(failure).await?;
                match self.client.logs(self.request.clone()).await {
                    Ok(response) => break response.into_inner(),
                    // The target was removed in the meantime.
                    Err(status) if status.code() == Code::NotFound => return Ok(None),
                    Err(status) => failure = status,
                }
            };
        }
    }

    /// Records the task's last line in the request, so that a resumed stream continues after it.
    fn record_position(&mut self, run: &Run) {
        if !self.request.seen.contains_key(&run.task) && self.request.seen.len() >= MAX_POSITIONS {
            self.evict_oldest_position();
        }
        let position = self.request.seen.entry(run.task.clone()).or_default();
        for line in &run.lines {
            let lines = if position.nanos == line.nanos { position.lines.saturating_add(1) } else { 1 };
            *position = wire::LogPosition { nanos: line.nanos, lines };
        }
    }

    fn evict_oldest_position(&mut self) {
        let positions = &mut self.request.seen;
        let Some((task, oldest)) = positions.iter().min_by_key(|(_, position)| position.nanos) else { return };
        let (task, nanos) = (task.clone(), oldest.nanos);
        positions.remove(&task);
        // Logs arrive merged by time, so nothing before that position is missing. A follower may get old lines again.
        if let Some(query) = self.request.query.as_mut().filter(|query| !query.follow) {
            query.since = query.since.max(Some(nanos / 1_000 + 1));
        }
    }
}

/// The failed requests that the nodes' proxies have logged, oldest first.
pub async fn failed_requests(
    mut containers: Containers,
    request: wire::FailedRequestsRequest,
) -> Result<wire::FailedRequestsResponse, Status> {
    let mut stream = containers.failed_requests(request).await?.into_inner();
    let mut all = wire::FailedRequestsResponse::default();
    while let Some(wire::FailedRequestsResponse { requests, gaps, warnings }) = stream.message().await? {
        all.requests.extend(requests);
        all.gaps.extend(gaps);
        all.warnings.extend(warnings);
    }
    all.requests.sort_by_key(|request| request.time);
    all.gaps.sort_unstable();
    all.warnings.sort_unstable();
    Ok(all)
}
