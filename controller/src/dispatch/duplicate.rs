//! Refuses a second host with a node's identity, such as a cloned virtual machine.
//!
//! The host that has the session keeps it while it responds. A restarted agent has the same instance and replaces its old
//! session at once. A rebooted host has another, and waits until its old connection is reset or the node is Down.

use std::time::Duration;

use roster_proto::wire::{self, controller_message::Message};
use tonic::Status;

use super::Dispatcher;
use crate::nodes::sessions::{Hello, Session, send};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn check(dispatcher: &Dispatcher, hello: &Hello) -> Result<(), Status> {
    let node = &hello.node;
    let is_other_host = |open: &Session| open.instance.get().is_some_and(|instance| *instance != hello.instance);
    let other = dispatcher.sessions.get(node).filter(|open| is_other_host(open));
    let other_responds = match &other {
        Some(open) => responds(open, hello).await,
        None => false,
    };
    // A refused host has stale copies of the volumes. It must not win the session just because the original reboots.
    let is_taken = || dispatcher.cluster.read().nodes.get(node).is_some_and(|node| !node.off);
    if other_responds || (hello.was_refused && is_taken()) {
        let reason = format!(
            "another host is node {node}. If this host is a clone, stop its agent, run `roster-agent clean --purge`, and join \
             it under another name. If it is to replace the other, turn that off and run `rctl node fence {node}`"
        );
        let recorded = format!("a second host with its identity was told: {reason}");
        dispatcher.cluster.refusals().record(roster_tls::Role::Agent, node.as_str(), recorded);
        return Err(Status::already_exists(reason));
    }
    // A slow host is not a dead one: its heartbeats decide that.
    if other.is_some_and(|open| !open.closed().is_cancelled()) && dispatcher.cluster.read().node_is_ready(node) {
        return Err(Status::unavailable(format!(
            "node {node} still has a session from another host or an earlier boot"
        )));
    }
    Ok(())
}

async fn responds(open: &Session, hello: &Hello) -> bool {
    let description = &hello.description;
    let address = description.tunnel.or_else(|| description.addresses.first()?.parse().ok());
    let duplicate = wire::Duplicate { address: address.map(|address| address.to_string()).unwrap_or_default() };
    let response = async {
        // Created first, so that it sees an immediate response.
        let alive = open.alive.notified();
        send(open, Message::Duplicate(duplicate)).await.ok()?;
        alive.await;
        Some(())
    };
    tokio::select! {
        response = tokio::time::timeout(RESPONSE_TIMEOUT, response) => matches!(response, Ok(Some(()))),
        () = open.closed().cancelled() => false,
    }
}
