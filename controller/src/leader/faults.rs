//! Records the end of injected faults. They expire automatically when their time is up, or disappear from their node,
//! for example after a reboot.
//!
//! The kernel and the shims end a fault by themselves, so that this needs no controller. Only a drain lasts until its
//! end is recorded.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::join_all;
use roster_controller_core::state::{
    ClusterState,
    command::{Command, FaultEnd},
};
use roster_model::{
    collect::CollectBTree,
    fault::{Fault, FaultKind},
    id::{FaultId, NodeId},
    time::Timestamp,
};
use roster_proto::wire::{self, fault_order::Order, request::Request};
use roster_util::error::chain;

use crate::{
    cluster::{
        Cluster,
        clocks::Reading,
        leadership::{Stopped, whenever_leading},
    },
    nodes::broker::Broker,
};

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
        whenever_leading(&self.cluster, || self.lead()).await;
    }

    async fn lead(&self) -> Result<(), Stopped> {
        let mut states = self.cluster.watch();
        let mut last = Reading::now();
        loop {
            let state = states.wait_for(|state| !state.faults.is_empty()).await.map_err(|_| Stopped)?.clone();
            let now = Reading::now();
            // Right after a clock step, the deadlines may not have been corrected yet.
            if now.step_since(std::mem::replace(&mut last, now)).is_none() {
                self.record_end(expired(&state, now.wall), FaultEnd::Time).await;
            }
            let state = self.cluster.read();
            self.record_end(self.vanished(&state).await, FaultEnd::Gone).await;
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

    /// The faults that their nodes no longer have. A node that does not respond may still have its faults.
    async fn vanished(&self, state: &ClusterState) -> BTreeSet<FaultId> {
        let now = self.cluster.now();
        let faults: Vec<&Arc<Fault>> = state.faults.values().filter(|fault| must_be_on_its_node(fault, now)).collect();
        let nodes: BTreeSet<&NodeId> = faults.iter().map(|fault| fault.what.node()).collect_set();
        let listings = join_all(nodes.iter().map(|node| self.list_faults(node))).await;
        let mut vanished = BTreeSet::new();
        for (node, listing) in nodes.into_iter().zip(listings) {
            let Some(active) = listing else { continue };
            for fault in faults.iter().filter(|fault| fault.what.node() == node) {
                if active.iter().all(|id| id != fault.id.as_str()) {
                    vanished.insert(fault.id.clone());
                }
            }
        }
        vanished
    }

    /// The IDs of the node's active faults, or `None` if it does not respond.
    async fn list_faults(&self, node: &NodeId) -> Option<Vec<String>> {
        let request = Request::Fault(wire::FaultOrder { order: Some(Order::List(wire::FaultsHere {})) });
        let response = async { self.broker.request(node, request).await?.faults().await };
        tokio::time::timeout(POLL_INTERVAL, response).await.ok()?.ok()
    }
}

/// Whether a fault that is missing from its node's list has ended.
fn must_be_on_its_node(fault: &Fault, now: Timestamp) -> bool {
    // No agent has a drain, and a link fault that one node has lost is still active on the others.
    let has_one_agent = !matches!(fault.what, FaultKind::Link { .. } | FaultKind::Drain { .. });
    let has_reached_node = now.since(fault.since) > FAULT_ORDER_TIMEOUT;
    has_one_agent && has_reached_node && fault.until > now
}

fn expired(state: &ClusterState, now: Timestamp) -> BTreeSet<FaultId> {
    state.faults.values().filter(|fault| fault.until <= now).map(|fault| fault.id.clone()).collect_set()
}
