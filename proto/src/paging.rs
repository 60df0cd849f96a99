//! Reassembles responses that are split into several messages so that no message grows with the cluster.

use tonic::{Response, Status, Streaming};

use crate::{retry::RetryPolicy, wire};

/// Maximum number of attempts for a listing whose connection breaks.
const MAX_ATTEMPTS: usize = 5;

/// One message of a split response.
pub trait Part: Default {
    /// Appends the next message.
    fn join(&mut self, next: Self);
}

impl Part for wire::ListServicesResponse {
    fn join(&mut self, next: Self) {
        self.services.extend(next.services);
        self.version = next.version;
    }
}

impl Part for wire::ListTasksResponse {
    fn join(&mut self, next: Self) {
        self.tasks.extend(next.tasks);
        self.warnings.extend(next.warnings);
        self.faults.extend(next.faults);
        self.held.extend(next.held);
        self.next_runs.extend(next.next_runs);
        self.version = next.version;
    }
}

impl Part for wire::ListNodesResponse {
    fn join(&mut self, next: Self) {
        self.nodes.extend(next.nodes);
        self.load.extend(next.load);
        self.connections.extend(next.connections);
        self.brake = self.brake.take().or(next.brake);
        self.faults.extend(next.faults);
        self.settling.extend(next.settling);
        self.version = next.version;
    }
}

impl Part for wire::ListNetworksResponse {
    fn join(&mut self, next: Self) {
        self.networks.extend(next.networks);
        self.version = next.version;
    }
}

/// Collects the full listing that `ask` requests, and requests it again if the stream is interrupted.
pub async fn listing<T: Part, F>(ask: impl Fn() -> F) -> Result<T, Status>
where
    F: Future<Output = Result<Response<Streaming<T>>, Status>>,
{
    let mut broken = Status::internal("a listing that was never asked for");
    for _ in 0..MAX_ATTEMPTS {
        match to_the_end(ask().await?.into_inner()).await {
            Err(status) if RetryPolicy::of_status(&status) != RetryPolicy::Never => broken = status,
            done => return done,
        }
    }
    Err(broken)
}

async fn to_the_end<T: Part>(mut parts: Streaming<T>) -> Result<T, Status> {
    let mut whole = T::default();
    while let Some(part) = parts.message().await? {
        whole.join(part);
    }
    Ok(whole)
}

/// Yields the responses of a watch, one complete version at a time.
#[derive(Debug)]
pub struct Versions {
    parts: Streaming<wire::WatchResponse>,
    /// The messages of the next version that have arrived so far.
    partial: wire::WatchResponse,
}

impl Versions {
    pub fn new(watch: Streaming<wire::WatchResponse>) -> Self {
        Self { parts: watch, partial: wire::WatchResponse::default() }
    }

    /// Returns the next version, or `None` when the watch has ended. This is cancellation safe.
    pub async fn next(&mut self) -> Result<Option<wire::WatchResponse>, Status> {
        while let Some(part) = self.parts.message().await? {
            self.partial.version = part.version;
            self.partial.services.extend(part.services);
            self.partial.tasks.extend(part.tasks);
            if !part.more {
                return Ok(Some(std::mem::take(&mut self.partial)));
            }
        }
        Ok(None)
    }
}
