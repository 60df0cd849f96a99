//! Tracks each node's actual load, which influences task placement.
//!
//! The state holds only a coarse level, updated only on a lasting change. Plans depend on the state alone, so the nodes
//! that a plan shows to the user are the ones chosen, whichever controller computed it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use roster_controller_core::state::command::Command;
use roster_model::{collect::CollectBTree, id::NodeId, node::Node, spec::MILLI};
use roster_util::error::chain;
use tokio::time::Instant;

use super::{Stopped, usage::UsageStore, whenever_leading};
use crate::{api::version_gate, cluster::Cluster};

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Hysteresis, in percent: how far past a quarter's boundary the load must be to change the level.
const MARGIN: u64 = 5;

#[derive(Debug)]
pub struct NodeLoad {
    cluster: Cluster,
    usage: Arc<UsageStore>,
}

impl NodeLoad {
    pub fn new(cluster: Cluster, usage: Arc<UsageStore>) -> Self {
        Self { cluster, usage }
    }

    /// Runs whenever this controller is the leader, until the store stops.
    pub async fn run(self) {
        whenever_leading(&self.cluster, || self.lead()).await;
    }

    async fn lead(&self) -> Result<(), Stopped> {
        let begun = Instant::now();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let state = self.cluster.read();
            if !version_gate::all_know_features(&state) {
                continue;
            }
            let now = Instant::now();
            let changed = |node: &Arc<Node>| {
                let busy = match self.used(node, now) {
                    Some(percent) => quarters(node.busy, percent),
                    // Before that, a new leader has too few samples from any node.
                    None if now > begun + 2 * super::usage::HOST_WINDOW => 0,
                    None => node.busy,
                };
                (busy != node.busy).then(|| (node.id.clone(), busy))
            };
            let nodes: BTreeMap<NodeId, u8> = state.nodes.values().filter_map(changed).collect_map();
            if nodes.is_empty() {
                continue;
            }
            if let Err(error) = self.cluster.change(Command::SetNodesBusy { nodes }).await {
                tracing::warn!(error = chain(&error), "could not store the nodes' load; trying again");
            }
        }
    }

    /// The node's CPU or memory utilisation in percent, whichever is higher.
    fn used(&self, node: &Node, now: Instant) -> Option<u64> {
        let (cpu, memory) = self.usage.of_host(&node.id, now)?;
        let capacity = &node.description.capacity;
        let percent = |part: u64, whole: u64| u64::try_from(u128::from(part) * 100 / u128::from(whole.max(1))).ok();
        percent(cpu.rate / MILLI, capacity.nano_cpus).max(percent(memory.last, capacity.memory))
    }
}

fn quarters(before: u8, percent: u64) -> u8 {
    let now = u8::try_from(percent.min(99) / 25).unwrap_or(0);
    let lowest = u64::from(before) * 25;
    let stays = percent + MARGIN >= lowest && percent < lowest + 25 + MARGIN;
    if stays { before } else { now }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_on_the_border_of_two_quarters_stays_in_one() {
        let mut busy = 0;
        let mut seen = Vec::new();
        for percent in [10, 24, 26, 29, 30, 26, 21, 19, 78, 400, 0] {
            busy = quarters(busy, percent);
            seen.push(busy);
        }
        assert_eq!(seen, [0, 0, 0, 0, 1, 1, 1, 0, 3, 3, 0]);
    }
}
