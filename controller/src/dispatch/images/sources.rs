//! Assigns image sources to nodes. Every node serves what it receives, so that no node has to send much.
//!
//! Guarantee: there are no cycles of nodes waiting for each other. Pure, except for change notifications.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use roster_model::id::NodeId;
use tokio::sync::watch;

/// Cost of one more concurrent upload, in hops: two nodes served by one source each get half the throughput, so a chain
/// of up to this many hops is cheaper.
const STEPS: usize = 8;

#[derive(Clone, Debug, Default)]
pub(super) struct Sources(Arc<watch::Sender<BTreeMap<NodeId, Source>>>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Source {
    /// The node from which this one is currently fetching the image.
    from: Option<NodeId>,
    /// Number of nodes that this one is serving.
    gives: usize,
}

/// One node's assignment to a source. While it is held, the source counts as busy.
#[derive(Debug)]
pub(super) struct Claim {
    sources: Sources,
    node: NodeId,
    pub(super) from: NodeId,
}

impl Sources {
    pub(super) fn watch(&self) -> watch::Receiver<impl Sized + use<>> {
        self.0.subscribe()
    }

    /// Adds a node that has the image or is fetching it.
    pub(super) fn add(&self, node: NodeId) {
        self.0.send_if_modified(|sources| {
            let is_new = !sources.contains_key(&node);
            sources.entry(node).or_default();
            is_new
        });
    }

    pub(super) fn forget(&self, node: &NodeId) {
        self.0.send_if_modified(|sources| sources.remove(node).is_some());
    }

    /// Picks the cheapest source for `node`, which becomes a source itself from now on.
    pub(super) fn claim(&self, node: &NodeId, not: &BTreeSet<NodeId>) -> Option<Claim> {
        let mut from = None;
        self.0.send_if_modified(|sources| {
            let able = sources.iter().filter(|(other, _)| *other != node && !not.contains(*other));
            let costs =
                able.filter_map(|(other, source)| Some((source.gives * STEPS + steps(sources, other, node)?, other)));
            from = costs.min().map(|(_, other)| other.clone());
            let Some(from) = &from else { return false };
            sources.entry(node.clone()).or_default().from = Some(from.clone());
            sources.entry(from.clone()).or_default().gives += 1;
            true
        });
        Some(Claim { sources: self.clone(), node: node.clone(), from: from? })
    }
}

/// Number of hops from `source` to the origin of its chain. `None` if `node` is in that chain.
fn steps(sources: &BTreeMap<NodeId, Source>, source: &NodeId, node: &NodeId) -> Option<usize> {
    let before = |other: &NodeId| sources.get(other).and_then(|source| source.from.clone());
    let mut way = std::iter::successors(before(source), before).take(sources.len());
    let mut steps = 0;
    way.all(|other| {
        steps += 1;
        other != *node
    })
    .then_some(steps)
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.sources.0.send_modify(|sources| {
            if let Some(source) = sources.get_mut(&self.from) {
                source.gives = source.gives.saturating_sub(1);
            }
            if let Some(source) = sources.get_mut(&self.node) {
                source.from = None;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use roster_controller_planner::world::node_id;

    use super::*;

    #[test]
    fn each_node_gets_it_from_the_one_before() {
        let sources = Sources::default();
        let none = BTreeSet::new();
        assert!(sources.claim(&node_id("b"), &none).is_none());
        sources.add(node_id("a"));
        let claims: Vec<Claim> =
            ["b", "c", "d"].iter().map(|node| sources.claim(&node_id(node), &none).expect("a source")).collect();
        assert_eq!(claims.iter().map(|claim| claim.from.to_string()).collect::<Vec<_>>(), ["a", "b", "c"]);
        drop(claims);
        // All nodes have the image now and share the load.
        let claims: Vec<Claim> =
            ["x", "y"].iter().map(|node| sources.claim(&node_id(node), &none).expect("a source")).collect();
        assert_ne!(claims[0].from, claims[1].from);
    }

    #[test]
    fn sources_never_form_a_cycle() {
        let sources = Sources::default();
        sources.add(node_id("a"));
        let b = sources.claim(&node_id("b"), &BTreeSet::new()).expect("a source");
        let _c = sources.claim(&node_id("c"), &BTreeSet::new()).expect("a source");
        // The transfer from "a" failed; "c" still waits for "b".
        drop(b);
        assert!(sources.claim(&node_id("b"), &[node_id("a")].into()).is_none());
        sources.forget(&node_id("a"));
        assert!(sources.claim(&node_id("b"), &BTreeSet::new()).is_none());
    }

    #[test]
    fn a_long_chain_is_worse_than_a_busy_node() {
        let sources = Sources::default();
        sources.add(node_id("a"));
        let names: Vec<NodeId> = (0..20).map(|number| node_id(&format!("n{number:02}"))).collect();
        let claims: Vec<Claim> =
            names.iter().map(|node| sources.claim(node, &BTreeSet::new()).expect("a source")).collect();
        assert!(claims.iter().filter(|claim| claim.from == node_id("a")).count() > 1);
    }
}
