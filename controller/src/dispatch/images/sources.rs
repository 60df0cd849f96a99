//! Which nodes give an image to others, and to whom: every node passes on what it gets, so that no node has to send much.
//!
//! Guarantee: nobody waits for a node that waits for him. Pure, but for telling of changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use roster_model::id::NodeId;
use tokio::sync::watch;

/// Two nodes that one gives to at the same time get half as much each. Up to so many steps from node to node cost less.
const STEPS: usize = 8;

#[derive(Clone, Debug, Default)]
pub(super) struct Sources(Arc<watch::Sender<BTreeMap<NodeId, Source>>>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Source {
    /// Where it gets the image itself at the moment.
    from: Option<NodeId>,
    /// To so many others.
    gives: usize,
}

/// One node's way to an image. While it is held, its source is known to be busy.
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

    /// It has the image, or gets it now.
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

    /// The best one for this node, which gives the image to others itself from now on.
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

/// From node to node to the first one. `None`: `node` is on the way.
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
    use super::*;
    use crate::plan::tests::world::node_id;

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
        // All have it now, and share the work.
        let claims: Vec<Claim> =
            ["x", "y"].iter().map(|node| sources.claim(&node_id(node), &none).expect("a source")).collect();
        assert_ne!(claims[0].from, claims[1].from);
    }

    #[test]
    fn nobody_waits_for_a_node_that_waits_for_him() {
        let sources = Sources::default();
        sources.add(node_id("a"));
        let b = sources.claim(&node_id("b"), &BTreeSet::new()).expect("a source");
        let _c = sources.claim(&node_id("c"), &BTreeSet::new()).expect("a source");
        // "a" broke off: "c" still waits for "b".
        drop(b);
        assert!(sources.claim(&node_id("b"), &[node_id("a")].into()).is_none());
        sources.forget(&node_id("a"));
        assert!(sources.claim(&node_id("b"), &BTreeSet::new()).is_none());
    }

    #[test]
    fn a_long_way_is_worse_than_a_busy_node() {
        let sources = Sources::default();
        sources.add(node_id("a"));
        let names: Vec<NodeId> = (0..20).map(|number| node_id(&format!("n{number:02}"))).collect();
        let claims: Vec<Claim> =
            names.iter().map(|node| sources.claim(node, &BTreeSet::new()).expect("a source")).collect();
        assert!(claims.iter().filter(|claim| claim.from == node_id("a")).count() > 1);
    }
}
