//! Networks, as a list and in detail.

use std::{collections::BTreeMap, net::Ipv4Addr};

use roster_model::{
    id::NetworkName,
    report::NetworkInfo,
    spec::{Connection, EndpointMode, ExtraHost, HostAddress, Names, NetworkMode, NetworkSpec, ServiceSpec},
    task::Task,
    time::Timestamp,
};
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::{inspect::line, list::ago, table::Table};

#[derive(Debug, Serialize)]
pub struct NetworkView {
    pub name: String,
    pub stack: Option<String>,
    pub subnet: String,
    pub gateway: String,
    pub internal: bool,
    pub mtu: Option<u32>,
    pub labels: BTreeMap<String, String>,
    pub addresses: u32,
    pub used: u32,
    /// The services with their virtual IP addresses.
    pub services: BTreeMap<String, Option<String>>,
    pub created: String,
    pub ipv6: Option<String>,
}

impl From<&NetworkInfo> for NetworkView {
    fn from(network: &NetworkInfo) -> Self {
        let text = |address: &Option<Ipv4Addr>| address.map(|address| address.to_string());
        Self {
            name: network.name.to_string(),
            stack: network.stack.as_ref().map(ToString::to_string),
            subnet: network.subnet.to_string(),
            gateway: network.gateway.to_string(),
            internal: network.spec.internal,
            mtu: network.spec.mtu,
            labels: network.spec.labels.clone(),
            addresses: network.addresses,
            used: network.taken,
            services: network.services.iter().map(|(id, address)| (id.to_string(), text(address))).collect(),
            created: network.created.to_string(),
            ipv6: network.spec.ipv6.map(|subnet| subnet.to_string()),
        }
    }
}

#[derive(Debug, Serialize)]
pub struct NetworkDocument {
    #[serde(flatten)]
    pub network: NetworkView,
    /// The replicas on the network, with their addresses.
    pub tasks: BTreeMap<String, String>,
    /// The same replicas, with their nodes.
    pub nodes: BTreeMap<String, String>,
    /// Nodes that have not yet applied the latest routes to containers on other nodes.
    pub behind: Vec<String>,
}

impl NetworkDocument {
    pub fn new(network: &NetworkInfo, tasks: &[Task], behind: &[String]) -> Self {
        let address = |task: &Task| task.addresses.get(&network.name).map(ToString::to_string).unwrap_or_default();
        let name = |task: &Task| format!("{}.{}", task.service, task.slot);
        let node = |task: &Task| Some((name(task), task.node.as_ref()?.to_string()));
        Self {
            network: network.into(),
            tasks: tasks.iter().map(|task| (name(task), address(task))).collect(),
            nodes: tasks.iter().filter_map(node).collect(),
            behind: behind.to_vec(),
        }
    }
}

pub fn list(networks: &[NetworkInfo], now: Timestamp) -> Table {
    let mut table = Table::new(["NAME", "STACK", "SUBNET", "USED", "SERVICES", "AGE"]);
    for network in networks {
        table.row([
            network.name.to_string().into(),
            network.stack.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string).into(),
            network.subnet.to_string().into(),
            format!("{}/{}", network.taken, network.addresses).into(),
            network.services.len().to_string().into(),
            ago(now, network.created).into(),
        ]);
    }
    table
}

pub fn one(network: &NetworkInfo, tasks: &[Task], behind: &[String], now: Timestamp) -> String {
    let mut out = String::new();
    let owner = network.stack.as_ref().map_or_else(|| "none (created manually)".to_owned(), ToString::to_string);
    line(&mut out, "Network", &network.name);
    line(&mut out, "Stack", owner);
    line(&mut out, "Subnet", network.subnet);
    line(&mut out, "Gateway", format!("{} (the host, as containers see it)", network.gateway));
    network
        .spec
        .ipv6
        .iter()
        .for_each(|subnet| line(&mut out, "IPv6", format!("{subnet}, which ends in the IPv4 address")));
    line(&mut out, "Outside", if network.spec.internal { "not reachable (internal)" } else { "reachable" });
    network.spec.mtu.iter().for_each(|mtu| line(&mut out, "MTU", mtu));
    line(&mut out, "Addresses", format!("{} used of {}", network.taken, network.addresses));
    line(&mut out, "Created", format!("{} ({} ago)", network.created, ago(now, network.created)));
    if !behind.is_empty() {
        line(&mut out, "Out of date", format!("{}: new replicas cannot be reached from there", behind.join(", ")));
    }
    let mut table = Table::new(["NAME", "ADDRESS", "NODE", "WHAT"]);
    for (service, address) in &network.services {
        let (address, what) = match address {
            Some(address) => (address.to_string(), "service"),
            None => ("-".to_owned(), "service, whose name resolves to its replicas"),
        };
        table.row([service.to_string().into(), address.into(), "-".into(), what.into()]);
        for task in tasks.iter().filter(|task| task.service == *service) {
            let address = task.addresses.get(&network.name).map(ToString::to_string).unwrap_or_default();
            let node = task.node.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string);
            let name = format!("{}.{}", task.service, task.slot);
            table.row([name.into(), address.into(), node.into(), "replica".into()]);
        }
    }
    out.push('\n');
    out + &table.render()
}
