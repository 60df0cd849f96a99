//! Lists the nodes with their load, for the commands that look one up.

use std::collections::{BTreeMap, BTreeSet};

use roster_client::{Client, all};
use roster_model::{collect::CollectBTree, id::NodeId, node::Node, task::Task};
use roster_proto::wire;
use roster_views::node::Load;

use crate::{error::Error, render};

pub(super) async fn listed(client: &mut Client) -> Result<Listed, Error> {
    let answer = roster_client::nodes(client).await?;
    let nodes: Vec<Node> = all(answer.nodes)?;
    let load = nodes.iter().filter_map(|node| {
        let load = answer.load.get(node.id.as_str())?;
        Some((node.id.clone(), Load { tasks: load.tasks, nano_cpus: load.nano_cpus, memory: load.memory }))
    });
    Ok(Listed {
        load: load.collect_map(),
        nodes,
        brake: answer.brake,
        faults: answer.faults,
        settling: answer.settling,
        connections: answer.connections,
    })
}

/// Warnings that say why the nodes that these tasks wait for are Down.
pub(super) async fn problems_behind(client: &mut Client, tasks: &[Task]) -> String {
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
        Err(error) => render::problem(&format!("warning: cannot list the nodes: {error}")) + "\n",
    }
}

pub(super) fn no_such(name: &str) -> Error {
    Error::NotFound(format!("there is no node {name}: `rctl node ls` lists them"))
}

/// The nodes with their reservations.
pub(super) struct Listed {
    pub(super) nodes: Vec<Node>,
    pub(super) load: BTreeMap<NodeId, Load>,
    pub(super) connections: BTreeMap<String, wire::NodeConnection>,
    pub(super) brake: Option<wire::Brake>,
    pub(super) faults: Vec<wire::Fault>,
    pub(super) settling: BTreeMap<String, u64>,
}
