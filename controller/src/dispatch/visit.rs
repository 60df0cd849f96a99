//! Agents while nobody leads.
//!
//! They belong to the leader and wait here until there is one. But people want to look into containers above all when
//! something is wrong: when somebody asks this controller for a node, the agents that wait are let in to answer, and for
//! nothing else.
//!
//! Guarantees: no assignments, no leases, and no status is acknowledged, for nothing can be decided. Such a session ends
//! as soon as this controller knows of a leader, and otherwise once nobody asks the node for anything, for another one
//! may know of a leader first.

use std::time::Duration;

use roster_proto::wire::{self, agent_message, controller_message::Message};
use tonic::Status;

use super::{
    Dispatcher,
    session::{Hello, SessionTask, micros, send},
    sessions::Session,
};
use crate::{doors::is_root_here, status::retry_safe};

/// Between two looks whether anybody still asks.
const LOOK: Duration = Duration::from_millis(200);

impl SessionTask {
    pub(super) async fn visit(&mut self) -> Result<(), Status> {
        let Hello { node, was_refused, .. } = self.hello().await?;
        if was_refused {
            return Err(retry_safe("there is no leader, and another host may be this node"));
        }
        let by_root_here = self.origin.as_ref().is_some_and(is_root_here);
        let dispatcher = self.dispatcher.clone();
        let session = dispatcher.sessions.open(node, by_root_here, self.outbound.clone());
        tracing::info!(node = %session.node, "nobody leads: an agent is let in to answer what it is asked");
        tokio::select! {
            end = self.listen(&session) => end,
            () = unneeded(&dispatcher, &session) => Err(retry_safe("nobody leads, and nobody asks for this node")),
            () = session.closed().cancelled() => Err(Status::aborted("a newer session of this node replaced this one")),
        }
    }

    /// Heartbeats are answered without any promise; the agent keeps its statuses for the next leader.
    async fn listen(&mut self, session: &Session) -> Result<(), Status> {
        let liveness = &self.dispatcher.liveness;
        send(session, Message::Welcome(wire::Welcome { heartbeat_period: micros(liveness.period()) })).await?;
        loop {
            let message = tokio::time::timeout(liveness.grace(), self.inbound.message())
                .await
                .map_err(|_| Status::deadline_exceeded("no heartbeat came in time: connect again"))??;
            let Some(message) = message else { return Ok(()) };
            if let Some(agent_message::Message::Heartbeat(beat)) = message.message {
                send(session, Message::HeartbeatAck(wire::HeartbeatAck { number: beat.number, lease: 0 })).await?;
            }
        }
    }
}

async fn unneeded(dispatcher: &Dispatcher, session: &Session) {
    while dispatcher.sessions.are_called() || dispatcher.broker.asks(&session.node) {
        tokio::time::sleep(LOOK).await;
    }
}
