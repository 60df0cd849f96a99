//! Imports a file system archive as an image.

use std::collections::BTreeSet;

use roster_controller_core::state::ClusterState;
use roster_model::{collect::CollectBTree, id::NodeId};
use tonic::Status;

use super::share::kind;

/// The nodes that create the image. The archive does not state its architecture, so the nodes must all have the same
/// one, which is assumed.
pub(super) fn importers(state: &ClusterState, nodes: Vec<NodeId>) -> Result<Vec<NodeId>, Status> {
    let kinds: BTreeSet<String> = nodes.iter().map(|node| kind(state, node.as_str())).collect_set();
    if kinds.len() > 1 {
        let kinds: Vec<String> = kinds.into_iter().collect();
        let text = format!(
            "the nodes have different architectures ({}): choose one that can run it with --node",
            kinds.join(", ")
        );
        return Err(Status::failed_precondition(text));
    }
    Ok(nodes)
}

#[cfg(test)]
mod tests {
    use roster_controller_planner::world::{World, node_id};
    use roster_model::node::NodeDescription;

    use super::*;

    #[test]
    fn import_needs_nodes_of_one_architecture() {
        let mut world = World::default();
        for (node, architecture) in [("a", "x86_64"), ("b", "x86_64"), ("c", "aarch64")] {
            world.describe(node, NodeDescription { architecture: architecture.to_owned(), ..Default::default() });
        }
        let [a, b, c] = ["a", "b", "c"].map(node_id);
        assert_eq!(importers(&world.state, vec![a.clone(), b.clone()]).expect("alike"), [a.clone(), b]);
        let refused = importers(&world.state, vec![a, c]).expect_err("which?");
        assert!(refused.message().contains("(aarch64, x86_64)"), "{refused}");
    }
}
