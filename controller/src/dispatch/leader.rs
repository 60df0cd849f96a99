//! Agents connect to the leader: how a non-leader redirects them, and when the leader may grant leases.
//!
//! A non-leader holds a session until it knows the leader, so that a thousand agents that lost their leader need not
//! poll: each learns of the next one as soon as it is elected.
//!
//! A lease is granted only by a leader that a quorum confirmed after the heartbeat arrived, and only to a node that is
//! Ready in the confirmed state. So a node that others have marked Down, or whose deadline a newer leader has
//! restarted, gets no lease until it is Ready again, which happens only after everything that it must no longer run has
//! stopped.

use std::time::Duration;

use roster_controller_raft::Leadership;
use roster_model::{id::NodeId, node::NodeState};
use roster_proto::call;
use tokio::time::Instant;
use tonic::{Status, metadata::AsciiMetadataValue};

use super::Dispatcher;
use crate::rpc::status::retry_safe;

/// How long an agent's session waits for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Heartbeats that arrive within the same 1/N of a period share one round of leadership confirmation.
const ROUNDS_PER_PERIOD: u32 = 20;

/// The times at which leadership is confirmed, shared by all sessions.
#[derive(Clone, Debug)]
pub(crate) struct Rounds {
    origin: Instant,
    every: Duration,
}

impl Rounds {
    pub(crate) fn new(heartbeat_period: Duration) -> Self {
        Self { origin: Instant::now(), every: (heartbeat_period / ROUNDS_PER_PERIOD).max(Duration::from_millis(1)) }
    }

    /// Waits for the next round.
    pub(super) async fn next(&self) {
        let passed = self.origin.elapsed().as_micros() / self.every.as_micros();
        let next = u32::try_from(passed + 1).map_or(self.every, |rounds| self.every * rounds);
        tokio::time::sleep_until(self.origin + next).await;
    }
}

impl Dispatcher {
    /// Returns true once this controller is the leader, and false if there is no leader and agents are being admitted
    /// anyway. Fails with a redirect once another leader is known. `lost` is the address of the leader that the agent
    /// just lost.
    pub(super) async fn lead(&self, lost: Option<&str>) -> Result<bool, Status> {
        let mut leadership = self.cluster.leadership();
        let asked_in = leadership.borrow().term;
        let decided = |now: &Leadership| {
            now.is_self || self.address(now).is_some_and(|leader| now.term > asked_in || Some(&*leader) != lost)
        };
        let decision = async { leadership.wait_for(decided).await.map(|now| now.is_self) };
        let mut vacancy = self.cluster.leadership();
        let called = async {
            self.sessions.called().await;
            // A closed store means that this controller is stopping, which the other branches notice.
            let _vacant = vacancy.wait_for(|now| now.leader.is_none()).await;
        };
        let waited = tokio::select! {
            biased;
            waited = tokio::time::timeout(LEADER_TIMEOUT, decision) => waited,
            () = self.shutdown.cancelled() => return Err(stopping()),
            () = called => return Ok(false),
        };
        match waited {
            Ok(Ok(true)) => Ok(true),
            Ok(Err(_)) => Err(stopping()),
            Ok(Ok(false)) | Err(_) => Err(self.elsewhere()),
        }
    }

    /// Returns once this controller loses leadership, with the status to send to its agents.
    pub(super) async fn deposed(&self) -> Status {
        let deposed = self.cluster.leadership().wait_for(|now| !now.is_self).await.is_ok();
        if deposed { self.elsewhere() } else { stopping() }
    }

    /// Returns once there is a leader, with the status to send to the agents that were admitted without one.
    pub(super) async fn led(&self) -> Status {
        let led = self.cluster.leadership().wait_for(|now| now.leader.is_some()).await.is_ok();
        if led { self.elsewhere() } else { stopping() }
    }

    /// The status with which a non-leader redirects an agent.
    fn elsewhere(&self) -> Status {
        let Some(leader) = self.address(&self.cluster.leadership().borrow()) else {
            return retry_safe("no controller leads now: try again");
        };
        let mut status = retry_safe(format!("this controller does not lead, the one at {leader} does"));
        if let Ok(leader) = AsciiMetadataValue::try_from(leader) {
            status.metadata_mut().insert(call::LEADER, leader);
        }
        status
    }

    /// The leader's address, if this controller knows it.
    fn address(&self, leadership: &Leadership) -> Option<String> {
        let leader = leadership.leader?;
        let state = self.cluster.read();
        state.controllers.get(&leader).map(|leader| leader.address.clone()).filter(|address| !address.is_empty())
    }

    /// How long the node's singletons may keep running after a heartbeat that arrived before this call; zero if the
    /// node is not Ready. `None`: unknown, because no quorum responded.
    pub(super) async fn lease(&self, node: &NodeId) -> Option<Duration> {
        let leads = || {
            let leadership = self.cluster.leadership();
            let now = leadership.borrow();
            now.is_self.then_some(now.term)
        };
        let term = leads()?;
        let state = self.cluster.read_linearizable().await.ok()?;
        // The read may have been served by another leader, which has not seen the heartbeat.
        if leads() != Some(term) {
            return None;
        }
        let ready = state.nodes.get(node).is_some_and(|node| node.state == NodeState::Ready);
        Some(if ready { self.liveness.grace() } else { Duration::ZERO })
    }
}

fn stopping() -> Status {
    retry_safe("the controller is stopping: connect again")
}
