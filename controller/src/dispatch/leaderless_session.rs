//! Agent sessions while there is no leader.
//!
//! Agents normally wait here until there is a leader. But users need to inspect containers most of all during an
//! outage: when a caller asks this controller for a node, the waiting agents are admitted, only to answer requests.
//!
//! Guarantees: no assignments, no leases and no status acknowledgements, because nothing can be decided. Such a session
//! ends as soon as this controller knows of a leader. It also ends once there are no requests for the node, because
//! another controller may learn of a leader first.

use std::time::Duration;

use roster_proto::wire::{self, agent_message, controller_message::Message};
use tonic::Status;

use super::{Dispatcher, session::SessionTask};
use crate::{
    nodes::sessions::{Hello, Session, send},
    rpc::status::retry_safe,
};

/// Interval for checking whether there are still requests.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl SessionTask {
    pub(super) async fn visit(&mut self) -> Result<(), Status> {
        let hello = self.hello().await?;
        self.dispatcher.check_release(&hello)?;
        let Hello { node, was_refused, .. } = hello;
        if was_refused {
            return Err(retry_safe("there is no leader, and another host may be this node"));
        }
        let dispatcher = self.dispatcher.clone();
        let session = self.welcome(node).await?;
        tracing::info!(node = %session.node, "no leader: admitted an agent only to answer requests");
        tokio::select! {
            end = self.listen(&session) => end,
            () = unneeded(&dispatcher, &session) => Err(retry_safe("there is no leader, and no request for this node")),
            () = session.closed().cancelled() => Err(Status::aborted("a newer session of this node replaced this one")),
        }
    }

    /// Acknowledges heartbeats without granting a lease. The agent keeps its statuses for the next leader.
    async fn listen(&mut self, session: &Session) -> Result<(), Status> {
        let liveness = &self.dispatcher.liveness;
        loop {
            let message = tokio::time::timeout(liveness.grace(), self.inbound.message())
                .await
                .map_err(|_| Status::deadline_exceeded("heartbeat timed out: connect again"))??;
            let Some(message) = message else { return Ok(()) };
            if let Some(agent_message::Message::Heartbeat(beat)) = message.message {
                send(session, Message::HeartbeatAck(wire::HeartbeatAck { number: beat.number, lease: 0 })).await?;
            }
        }
    }
}

async fn unneeded(dispatcher: &Dispatcher, session: &Session) {
    while dispatcher.sessions.are_called() || dispatcher.broker.asks(&session.node) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
