//! Nodes.

use std::collections::BTreeMap;

use roster_model::{
    collect::CollectBTree,
    node::{Node, NodeState},
    time::Timestamp,
};
use roster_proto::{RECONNECT_ADVICE, wire};
use serde::Serialize;

use crate::time::moment;

/// The tasks and reserved resources on a node.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    pub tasks: u32,
    pub nano_cpus: u64,
    pub memory: u64,
}

/// `Tasks` is the number of the node's tasks, or their list.
#[derive(Debug, Serialize)]
pub struct NodeView<Tasks = u32> {
    pub name: String,
    pub state: String,
    pub availability: String,
    /// The end of the maintenance; absent if the node is not in maintenance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maintenance_until: Option<String>,
    /// When the node entered `state`.
    pub since: String,
    /// Absent if the node joined before this time was recorded.
    pub joined: Option<String>,
    pub tasks: Tasks,
    pub hostname: String,
    pub addresses: Vec<String>,
    pub cpus: f64,
    pub reserved_cpus: f64,
    pub memory: u64,
    pub reserved_memory: u64,
    pub labels: BTreeMap<String, String>,
    pub agent_version: String,
    pub kernel: String,
    pub cgroups: String,
    pub architecture: String,
    pub runtimes: Vec<String>,
    pub devices: Vec<String>,
    pub warnings: Vec<String>,
    /// Absent unless the node's disk has no free space or inodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_pressure: Option<String>,
    /// Why the node is Down, and what to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_expires: Option<String>,
}

impl<Tasks> NodeView<Tasks> {
    pub fn with_tasks(node: &Node, load: Load, tasks: Tasks) -> Self {
        let labels = node.all_labels().into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect_map();
        let description = node.description.clone();
        Self {
            name: node.id.to_string(),
            state: node.state.to_string(),
            availability: node.availability.to_string(),
            maintenance_until: node.maintenance.map(|maintenance| moment(maintenance.until)),
            since: moment(node.since),
            joined: (node.joined.0 > 0).then(|| moment(node.joined)),
            tasks,
            hostname: description.hostname,
            addresses: description.addresses,
            cpus: description.capacity.nano_cpus as f64 / 1e9,
            reserved_cpus: load.nano_cpus as f64 / 1e9,
            memory: description.capacity.memory,
            reserved_memory: load.memory,
            labels,
            agent_version: description.agent_version,
            kernel: description.kernel,
            cgroups: description.cgroups,
            architecture: description.architecture,
            runtimes: description.runtimes,
            devices: description.devices,
            warnings: description.warnings,
            disk_pressure: description.disk_pressure,
            problem: None,
            certificate_expires: None,
        }
    }
}

impl NodeView {
    pub fn new(node: &Node, load: Load) -> Self {
        Self::with_tasks(node, load, load.tasks)
    }

    pub fn with_connection(node: &Node, load: Load, connection: Option<&wire::NodeConnection>) -> Self {
        let certificate_expires = certificate_expiry(connection).map(moment);
        Self { problem: problem(node, connection), certificate_expires, ..Self::new(node, load) }
    }
}

pub fn certificate_expiry(connection: Option<&wire::NodeConnection>) -> Option<Timestamp> {
    connection?.certificate_expires.map(Timestamp)
}

/// The address from which the node last reached the controllers.
pub fn last_address(node: &Node) -> String {
    let address = node.description.tunnel.map(|address| address.to_string());
    address.or_else(|| node.description.addresses.first().cloned()).unwrap_or_else(|| "unknown".to_owned())
}

/// Why the node is Down, and what to do; `None` if it is Ready.
pub fn problem(node: &Node, connection: Option<&wire::NodeConnection>) -> Option<String> {
    (node.state == NodeState::Down).then(|| match connection.and_then(|it| it.refusal.as_ref()) {
        Some(reason) => format!("it was refused: {reason}"),
        None => not_connected(&last_address(node)),
    })
}

/// The problem of one or more nodes that are Down although no controller has refused them.
pub fn not_connected(addresses: &str) -> String {
    format!(
        "the agent has not connected (last address: {addresses}). Check `systemctl status roster-agent` there, or \
         {RECONNECT_ADVICE}"
    )
}
