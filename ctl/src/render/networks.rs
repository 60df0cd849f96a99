//! Networks, as a list and in detail.

use roster_model::{report::NetworkInfo, task::Task, time::Timestamp};
use roster_views::time::ago;

use super::{line, table::Table};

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
