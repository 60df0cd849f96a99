//! Records the end of injected faults. They expire automatically when their time is up, or disappear from their node,
//! for example after a reboot.
//!
//! Not here: ending them. The kernel and the shims do that, so that it needs no controller. Only a
//! drain ends when its end is recorded.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::join_all;
use roster_controller_core::state::{
    ClusterState,
    command::{Command, FaultEnd},
};
use roster_model::{
    collect::CollectBTree,
    fault::{Fault, What},
    id::{FaultId, NodeId},
    time::Timestamp,
};
use roster_proto::wire::{self, fault_order::Order, request::Request};
use roster_util::error::chain;

use super::{Stopped, whenever_leading};
use crate::{clocks::Reading, cluster::Cluster, dispatch::broker::Broker};

/// Timeout for a node to start or stop a fault.
pub(crate) const FAULT_ORDER_TIMEOUT: Duration = Duration::from_secs(5);
/// Poll interval while any fault is active, and the timeout for a node to list its faults.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct Faults {
    cluster: Cluster,
    broker: Arc<Broker>,
}

impl Faults {
    pub fn new(cluster: Cluster, broker: Arc<Broker>) -> Self {
        Self { cluster, broker }
    }

    /// Runs whenever this controller is the leader, until the store stops.
    pub async fn run(self) {
        whenever_leading(&self.cluster, || self.keep()).await;
    }

    async fn keep(&self) -> Result<(), Stopped> {
        let mut states = self.cluster.watch();
        let mut last = Reading::now();
        loop {
            let state = states.wait_for(|state| !state.faults.is_empty()).await.map_err(|_| Stopped)?.clone();
            let now = Reading::now();
            // Right after a clock step, the deadlines may not have been corrected yet.
            if now.step_since(std::mem::replace(&mut last, now)).is_none() {
                self.record_end(over(&state, now.wall), FaultEnd::Time).await;
            }
            let state = self.cluster.read();
            self.record_end(self.gone(&state).await, FaultEnd::Gone).await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn record_end(&self, faults: BTreeSet<FaultId>, end: FaultEnd) {
        if faults.is_empty() {
            return;
        }
        if let Err(error) = self.cluster.change(Command::EndFaults { faults, end }).await {
            tracing::warn!(error = chain(&error), "could not record the end of a fault; trying again");
        }
    }

    /// The faults that their nodes no longer have. Only nodes that respond are considered.
    async fn gone(&self, state: &ClusterState) -> BTreeSet<FaultId> {
        let now = self.cluster.now();
        // A more recent fault may not have reached its node yet.
        let known = |fault: &&Arc<Fault>| now.since(fault.since) > FAULT_ORDER_TIMEOUT && fault.until > now;
        // No agent has a drain, and a link that one node has lost is still active on the others.
        let has_one_agent = |fault: &&Arc<Fault>| !matches!(fault.what, What::Link { .. } | What::Drain { .. });
        let faults: Vec<&Arc<Fault>> = state.faults.values().filter(has_one_agent).filter(known).collect();
        let nodes: BTreeSet<&NodeId> = faults.iter().map(|fault| fault.what.node()).collect_set();
        let asked = nodes.into_iter().map(async |node| {
            let list = Request::Fault(wire::FaultOrder { order: Some(Order::List(wire::FaultsHere {})) });
            let answer = async { self.broker.ask(node, list).await?.faults().await };
            // A node that does not respond may still have them.
            let there = tokio::time::timeout(POLL_INTERVAL, answer).await.ok()?.ok()?;
            Some((node, there))
        });
        let answered = join_all(asked).await;
        let gone = |fault: &&&Arc<Fault>| {
            let there = answered.iter().flatten().find(|(node, _)| *node == fault.what.node());
            there.is_some_and(|(_, there)| there.iter().all(|id| id != fault.id.as_str()))
        };
        faults.iter().filter(gone).map(|fault| fault.id.clone()).collect_set()
    }
}

fn over(state: &ClusterState, now: Timestamp) -> BTreeSet<FaultId> {
    state.faults.values().filter(|fault| fault.until <= now).map(|fault| fault.id.clone()).collect_set()
}
