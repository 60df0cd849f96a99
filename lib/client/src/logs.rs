//! Follows logs across reconnections.

use std::collections::BTreeMap;

use roster_model::report::LogLine;
use roster_proto::wire;

use crate::{Client, Error, reconnect::Reconnect};

/// Passes each line to `each` until the stream finishes. After a broken connection, resumes each task after its last line.
pub async fn follow(
    mut client: Client,
    mut request: wire::LogsRequest,
    mut stream: tonic::Streaming<wire::LogLine>,
    mut each: impl FnMut(LogLine) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut timeout = Reconnect::default();
    loop {
        let mut broken = match stream.message().await {
            Ok(Some(line)) => {
                timeout.renew();
                note(&mut request.seen, &line);
                each(line.try_into()?)?;
                continue;
            }
            Ok(None) => return Ok(()),
            Err(status) => status,
        };
        stream = loop {
            timeout.broke(broken).await?;
            match client.logs(request.clone()).await {
                Ok(answer) => break answer.into_inner(),
                // The target was removed in the meantime.
                Err(status) if status.code() == tonic::Code::NotFound => return Ok(()),
                Err(status) => broken = status,
            }
        };
    }
}

/// The number of tasks whose log position is remembered for resuming, which is the controller's limit. Lines of older
/// tasks may be repeated.
const SEEN_TASKS: usize = 2_000;

fn note(seen: &mut BTreeMap<String, wire::LogPosition>, line: &wire::LogLine) {
    if !seen.contains_key(&line.task) && seen.len() >= SEEN_TASKS {
        let oldest = seen.iter().min_by_key(|(_, position)| position.nanos).map(|(task, _)| task.clone());
        oldest.and_then(|task| seen.remove(&task));
    }
    let position = seen.entry(line.task.clone()).or_default();
    if position.nanos == line.nanos {
        position.lines = position.lines.saturating_add(1);
    } else {
        *position = wire::LogPosition { nanos: line.nanos, lines: 1 };
    }
}
