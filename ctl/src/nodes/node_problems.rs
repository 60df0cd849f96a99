//! Explains why the nodes that tasks wait for are Down.

use std::collections::BTreeSet;

use roster_client::Client;
use roster_ctl_common::{
    node_list::{Listed, listed},
    text,
};
use roster_model::{collect::CollectBTree, id::NodeId, task::Task};

use crate::render;

/// Warnings that say why the nodes that these tasks wait for are Down.
pub(crate) async fn problems_behind(client: &mut Client, tasks: &[Task]) -> String {
    let awaited: BTreeSet<&NodeId> =
        tasks.iter().filter_map(|task| task.status.cause.as_ref()?.silent_node()).collect_set();
    if awaited.is_empty() {
        return String::new();
    }
    match listed(client).await {
        Ok(Listed { mut nodes, connections, .. }) => {
            nodes.retain(|node| awaited.contains(&node.id));
            render::cluster::node_problems(&nodes, &connections)
        }
        Err(error) => text::problem(&format!("warning: cannot list the nodes: {error}")) + "\n",
    }
}
