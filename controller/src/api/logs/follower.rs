//! Follows one task's log until its container exits, across reconnections of its agent.

use std::{sync::Arc, time::Duration};

use roster_controller_core::state::ClusterState;
use roster_model::time::Timestamp;
use roster_proto::wire;
use tokio::sync::watch;
use tonic::Status;

use super::{
    output::Output,
    source::{Position, Read, Source},
};
use crate::{
    cluster::Cluster,
    nodes::broker::{Broker, NodeRequestError},
    rpc::status::retry_safe,
};

/// Delay before retrying a request to an agent.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long after the end of a log its task's final status may arrive.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Follower {
    pub(super) cluster: Cluster,
    pub(super) broker: Arc<Broker>,
    /// Its position is that of the last line that was sent.
    pub(super) read: Read,
    /// The caller has asked for exactly this task, so a missing log is an error.
    pub(super) is_named: bool,
    pub(super) output: Output,
}

impl Follower {
    pub(super) async fn run(mut self) -> Result<(), Status> {
        // Subscribe before the request, so that a session that opens in between is not missed.
        let mut opened = self.broker.sessions().opened();
        loop {
            opened.mark_unchanged();
            match self.forward().await {
                Ok(()) => {
                    self.mark_end().await;
                    return Ok(());
                }
                Err(NodeRequestError::Failed { kind: wire::failure::Kind::NotFound, .. })
                    if self.read.position.is_some() || !self.is_named =>
                {
                    return Ok(());
                }
                Err(NodeRequestError::NoSession(_) | NodeRequestError::Lost(_) | NodeRequestError::Stalled(_)) => {
                    if !self.agent_back(&mut opened).await? {
                        return Ok(());
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn mark_end(&mut self) {
        let Read { log, query, position } = &mut self.read;
        if log.is_plain || self.is_named || query.until.is_some() || query.pattern.is_some() {
            return;
        }
        let mut states = self.cluster.watch();
        let has_ended =
            |state: &Arc<ClusterState>| state.tasks.get(&log.task).is_none_or(|task| task.status.state.is_terminal());
        log.cause = match tokio::time::timeout(STATUS_TIMEOUT, states.wait_for(has_ended)).await {
            Ok(Ok(state)) => state.tasks.get(&log.task).and_then(|task| task.status.cause.clone()),
            _ => None,
        };
        self.output.end(log, position.map_or_else(|| self.cluster.now().0 * 1_000, |position| position.nanos)).await;
    }

    async fn forward(&mut self) -> Result<(), NodeRequestError> {
        let mut source = Source::open(&self.broker, &self.read).await?;
        loop {
            let has_lines = source.fill().await?;
            self.output.note_rotation(&self.read.log, &mut source);
            for line in source.lines.drain(..) {
                self.read.position = Some(Position::after(self.read.position, line.nanos));
                self.output.line(&self.read.log, line);
            }
            self.output.flush().await;
            if !has_lines {
                return Ok(());
            }
        }
    }

    /// Waits for the node's next session. Returns false if the task exits or the `until` time passes first.
    async fn agent_back(&self, opened: &mut watch::Receiver<u64>) -> Result<bool, Status> {
        let (log, mut states) = (&self.read.log, self.cluster.watch());
        let gone =
            |state: &Arc<ClusterState>| state.tasks.get(&log.task).is_none_or(|task| task.status.state.is_terminal());
        loop {
            if self.broker.sessions().get(&log.node).is_some() {
                // Either only the response broke off, or the agent has reconnected. Wait briefly to avoid a busy loop.
                tokio::time::sleep(RETRY_DELAY).await;
                return Ok(true);
            }
            tokio::select! {
                changed = opened.changed() => changed.map_err(|_| store_stopped())?,
                () = until(&self.cluster, &self.read.query) => return Ok(false),
                ended = states.wait_for(gone) => {
                    ended.map_err(|_| store_stopped())?;
                    return Ok(false);
                }
            }
        }
    }
}

/// Resolves once the query's `until` time has passed.
pub(super) async fn until(cluster: &Cluster, query: &wire::LogQuery) {
    match query.until {
        // Sleep slightly longer, so that the time has passed on waking.
        Some(until) => tokio::time::sleep(Timestamp(until).since(cluster.now()) + RETRY_DELAY).await,
        None => std::future::pending().await,
    }
}

pub(super) fn store_stopped() -> Status {
    retry_safe("the controller's store stopped: try again")
}
