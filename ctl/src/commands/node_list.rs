//! Lists the nodes with their load, for the commands that look one up.

use std::collections::BTreeMap;

use roster_client::{Client, all};
use roster_model::{id::NodeId, node::Node};
use roster_proto::wire;
use roster_views::node::Load;

use crate::error::Error;

pub(super) async fn listed(client: &mut Client) -> Result<Listed, Error> {
    let answer = roster_client::nodes(client).await?;
    let nodes: Vec<Node> = all(answer.nodes)?;
    let load = nodes.iter().filter_map(|node| {
        let load = answer.load.get(node.id.as_str())?;
        Some((node.id.clone(), Load { tasks: load.tasks, nano_cpus: load.nano_cpus, memory: load.memory }))
    });
    Ok(Listed { load: load.collect(), nodes, brake: answer.brake, faults: answer.faults, settling: answer.settling })
}

pub(super) fn no_such(name: &str) -> Error {
    Error::NotFound(format!("there is no node {name}: `rctl node ls` lists them"))
}

/// The nodes with their reservations.
pub(super) struct Listed {
    pub(super) nodes: Vec<Node>,
    pub(super) load: BTreeMap<NodeId, Load>,
    pub(super) brake: Option<wire::Brake>,
    pub(super) faults: Vec<wire::Fault>,
    pub(super) settling: BTreeMap<String, u64>,
}
