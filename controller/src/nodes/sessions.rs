//! The registry of connected agents.
//!
//! Guarantees: at most one session per node; a newer one closes the older, unless [`crate::dispatch`] refuses it as a
//! duplicate. Not here: node health, which is in [`crate::nodes::liveness`]; a closed session says nothing about the
//! node before its deadline.

use std::{
    collections::BTreeMap,
    ops::Deref,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use roster_model::{
    id::{NodeId, Version},
    node::NodeDescription,
};
use roster_proto::wire;
use tokio::{
    sync::{Notify, mpsc, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use tonic::Status;

pub(crate) type Outbound = mpsc::Sender<Result<wire::ControllerMessage, Status>>;

/// For this long after a request for a node, agents that are waiting for a leader are admitted without one.
pub(crate) const LEADERLESS_WINDOW: Duration = Duration::from_secs(3);

/// The open sessions by node.
#[derive(Debug)]
pub struct Sessions {
    open: Mutex<BTreeMap<NodeId, Arc<Session>>>,
    next_number: AtomicU64,
    opened: watch::Sender<u64>,
    called_until: watch::Sender<Option<Instant>>,
}

/// One agent's connection, as seen by the rest of the controller.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) node: NodeId,
    /// The session came through this controller's unix socket, so the agent runs on this host as root.
    pub(crate) by_root_here: bool,
    /// As in the agent's Hello. Not set if the agent does not respond to `Duplicate`.
    pub(crate) instance: OnceLock<String>,
    /// Notified when the agent has responded to `Duplicate`.
    pub(crate) alive: Notify,
    number: u64,
    outbound: Outbound,
    closed: CancellationToken,
}

/// Keeps a session open until dropped. A guard, because the task that serves the session may be cancelled at any time.
#[derive(Debug)]
pub(crate) struct OpenSession {
    sessions: Arc<Sessions>,
    session: Arc<Session>,
}

impl Deref for OpenSession {
    type Target = Session;

    fn deref(&self) -> &Session {
        &self.session
    }
}

impl Drop for OpenSession {
    fn drop(&mut self) {
        self.sessions.close(&self.session);
    }
}

impl Default for Sessions {
    fn default() -> Self {
        Self {
            open: Mutex::default(),
            next_number: AtomicU64::new(1),
            opened: watch::Sender::new(0),
            called_until: watch::Sender::new(None),
        }
    }
}

impl Sessions {
    pub(crate) fn open(self: &Arc<Self>, node: NodeId, by_root_here: bool, outbound: Outbound) -> OpenSession {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let closed = CancellationToken::new();
        let (instance, alive) = Default::default();
        let session = Arc::new(Session { node: node.clone(), by_root_here, instance, alive, number, outbound, closed });
        if let Some(older) = self.open.lock().insert(node, session.clone()) {
            older.closed.cancel();
        }
        self.opened.send_replace(number);
        OpenSession { sessions: self.clone(), session }
    }

    /// Leaves a newer session of the same node alone.
    fn close(&self, session: &Session) {
        session.closed.cancel();
        let mut open = self.open.lock();
        if open.get(&session.node).is_some_and(|found| found.number == session.number) {
            open.remove(&session.node);
        }
    }

    pub(crate) fn get(&self, node: &NodeId) -> Option<Arc<Session>> {
        self.open.lock().get(node).cloned()
    }

    /// Admits waiting agents for a while although there is no leader.
    pub(crate) fn call(&self) {
        self.called_until.send_replace(Some(Instant::now() + LEADERLESS_WINDOW));
    }

    pub(crate) fn are_called(&self) -> bool {
        is_ahead(&self.called_until.borrow())
    }

    /// Returns as soon as agents are being admitted without a leader.
    pub(crate) async fn called(&self) {
        let mut until = self.called_until.subscribe();
        // Cannot fail: `self` holds the sender.
        let _called = until.wait_for(is_ahead).await;
    }

    pub fn count(&self) -> usize {
        self.open.lock().len()
    }

    /// Changes whenever a session opens.
    pub(crate) fn opened(&self) -> watch::Receiver<u64> {
        self.opened.subscribe()
    }
}

fn is_ahead(until: &Option<Instant>) -> bool {
    until.is_some_and(|until| Instant::now() < until)
}

impl Session {
    pub(crate) fn outbound(&self) -> &Outbound {
        &self.outbound
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    pub(crate) fn closed(&self) -> &CancellationToken {
        &self.closed
    }
}

/// A validated [`wire::Hello`].
pub(crate) struct Hello {
    pub(crate) node: NodeId,
    pub(crate) description: NodeDescription,
    pub(crate) protocol: u32,
    pub(crate) generation: Version,
    pub(crate) instance: String,
    pub(crate) was_refused: bool,
    pub(crate) certificate_serial: String,
    pub(crate) revocations: Vec<wire::RevocationList>,
}

pub(crate) async fn send(session: &Session, message: wire::controller_message::Message) -> Result<(), Status> {
    let message = wire::ControllerMessage { message: Some(message) };
    session.outbound().send(Ok(message)).await.map_err(|_| Status::cancelled("the agent disconnected"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_session_ends_the_older() {
        let sessions = Arc::new(Sessions::default());
        let node: NodeId = "vm1".parse().expect("a name");
        let first = sessions.open(node.clone(), true, mpsc::channel(1).0);
        let second = sessions.open(node.clone(), false, mpsc::channel(1).0);
        assert!(first.closed().is_cancelled());
        assert!(!second.closed().is_cancelled());

        drop(first);
        assert_eq!(sessions.get(&node).map(|s| s.number), Some(second.number));
        drop(second);
        assert_eq!(sessions.count(), 0);
    }
}
