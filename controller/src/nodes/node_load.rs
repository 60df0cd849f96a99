//! Tracks each node's actual load, which influences task placement.
//!
//! The state holds only a coarse level, updated only on a lasting change. Plans depend on the state alone, so the nodes
//! that a plan shows to the user are the ones chosen, whichever controller computed it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use roster_controller_core::state::command::Command;
use roster_model::{node::Node, spec::MILLI};
use roster_util::error::chain;
use tokio::time::Instant;

use super::usage::UsageStore;
use crate::cluster::{
    Cluster,
    leadership::{Stopped, whenever_leading},
};

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Hysteresis, in percent: how far past a quarter's boundary the load must be to change the level.
const MARGIN: u64 = 5;

#[derive(Debug)]
pub(crate) struct NodeLoad {
    cluster: Cluster,
    usage: Arc<UsageStore>,
}

impl NodeLoad {
    pub(crate) fn new(cluster: Cluster, usage: Arc<UsageStore>) -> Self {
        Self { cluster, usage }
    }

    /// Runs whenever this controller is the leader, until the store stops.
    pub(crate) async fn run(self) {
        whenever_leading(&self.cluster, || self.lead()).await;
    }

    async fn lead(&self) -> Result<(), Stopped> {
        let leader_since = Instant::now();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let state = self.cluster.read();
            let now = Instant::now();
            let mut nodes = BTreeMap::new();
            for node in state.nodes.values() {
                let level = match self.utilisation(node, now) {
                    Some(percent) => load_level(node.busy, percent),
                    None if now > leader_since + 2 * super::usage::HOST_WINDOW => 0,
                    // A new leader has too few samples from any node, so the level stays.
                    None => node.busy,
                };
                if level != node.busy {
                    nodes.insert(node.id.clone(), level);
                }
            }
            if nodes.is_empty() {
                continue;
            }
            if let Err(error) = self.cluster.change(Command::SetNodesBusy { nodes }).await {
                tracing::warn!(error = chain(&error), "could not store the nodes' load; trying again");
            }
        }
    }

    /// The node's CPU or memory utilisation in percent, whichever is higher.
    fn utilisation(&self, node: &Node, now: Instant) -> Option<u64> {
        let (cpu, memory) = self.usage.host_usage(&node.id, now)?;
        let capacity = &node.description.capacity;
        let percent = |part: u64, whole: u64| u64::try_from(u128::from(part) * 100 / u128::from(whole.max(1))).ok();
        percent(cpu.rate / MILLI, capacity.nano_cpus).max(percent(memory.last, capacity.memory))
    }
}

/// The utilisation in whole quarters, from 0 to 3. The `previous` level stays while it is within [`MARGIN`].
fn load_level(previous: u8, percent: u64) -> u8 {
    let lower_bound = u64::from(previous) * 25;
    let is_near_previous = percent + MARGIN >= lower_bound && percent < lower_bound + 25 + MARGIN;
    if is_near_previous { previous } else { u8::try_from(percent.min(99) / 25).unwrap_or(0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_load_level_has_hysteresis_at_its_boundaries() {
        let mut busy = 0;
        let mut levels = Vec::new();
        for percent in [10, 24, 26, 29, 30, 26, 21, 19, 78, 400, 0] {
            busy = load_level(busy, percent);
            levels.push(busy);
        }
        assert_eq!(levels, [0, 0, 0, 0, 1, 1, 1, 0, 3, 3, 0]);
    }
}
