//! Diff fields for networks and name resolution.

use std::collections::{BTreeMap, BTreeSet};

use roster_model::{
    id::{NetworkName, StackName},
    report::{NetworkPlan, ServiceAction},
    spec::{EndpointMode, ExtraHost, HostAddress, NetworkSpec, ServiceSpec},
};

use super::{Fields, changes, list, put_map};
use crate::state::ClusterState;

/// The stack's networks that are created or changed.
pub(in crate::plan) fn networks(before: &ClusterState, after: &ClusterState, stack: &StackName) -> Vec<NetworkPlan> {
    let spec = |state: &ClusterState, name: &NetworkName| state.networks.get(name).map(|network| network.spec.clone());
    let own = after.networks.values().filter(|network| network.stack.as_ref() == Some(stack));
    own.filter_map(|network| of_one(&network.name, spec(before, &network.name).as_ref(), Some(&network.spec))).collect()
}

/// The differences between a stack's networks in two revisions.
pub fn differences(
    was: &BTreeMap<NetworkName, NetworkSpec>,
    is: &BTreeMap<NetworkName, NetworkSpec>,
) -> Vec<NetworkPlan> {
    let names: BTreeSet<&NetworkName> = was.keys().chain(is.keys()).collect();
    names.into_iter().filter_map(|name| of_one(name, was.get(name), is.get(name))).collect()
}

fn of_one(name: &NetworkName, was: Option<&NetworkSpec>, is: Option<&NetworkSpec>) -> Option<NetworkPlan> {
    let action = match (was, is) {
        (None, _) => ServiceAction::Create,
        (Some(_), None) => ServiceAction::Remove,
        (Some(was), Some(is)) if was == is => return None,
        (Some(_), Some(_)) => ServiceAction::Update,
    };
    let fields = changes(was.map(of_network).unwrap_or_default(), is.map(of_network).unwrap_or_default());
    Some(NetworkPlan { network: name.clone(), action, fields })
}

fn of_network(spec: &NetworkSpec) -> Fields {
    let mut fields = Fields::new();
    let mut put = |path: &str, value: Option<String>| {
        fields.extend(value.map(|value| (path.to_owned(), value)));
    };
    put("ipam.subnet", spec.subnet.map(|subnet| subnet.to_string()));
    put("ipam.gateway", spec.gateway.map(|gateway| gateway.to_string()));
    put("ipam.ip_range", spec.ip_range.map(|range| range.to_string()));
    put("internal", spec.internal.then(|| "true".to_owned()));
    put("mtu", spec.mtu.map(|mtu| mtu.to_string()));
    put("ipv6", spec.ipv6.map(|subnet| subnet.to_string()));
    for (name, address) in &spec.reserved {
        put(&format!("ipam.aux_addresses.{name}"), Some(address.to_string()));
    }
    put_map(&mut fields, "labels", &spec.labels);
    fields
}

pub(super) fn put_networks(fields: &mut Fields, spec: &ServiceSpec) {
    let mut put = |path: &str, value: String| {
        fields.insert(path.to_owned(), value);
    };
    if spec.endpoint_mode == EndpointMode::Replicas {
        put("deploy.endpoint_mode", "dnsrr".to_owned());
    }
    if spec.affinity {
        put("x-affinity", "client".to_owned());
    }
    for connection in &spec.task.networks {
        let aliases: BTreeSet<&String> = connection.aliases.iter().collect();
        let mut parts = Vec::new();
        parts.extend(connection.address.map(|address| address.to_string()));
        parts.extend(
            (!aliases.is_empty()).then(|| format!("as {}", list(&Vec::from_iter(aliases), |it| (*it).clone()))),
        );
        parts
            .extend((connection.gateway_priority != 0).then(|| format!("gw_priority {}", connection.gateway_priority)));
        let value = if parts.is_empty() { "connected".to_owned() } else { parts.join(", ") };
        put(&format!("networks.{}", connection.network), value);
    }
    let names = &spec.task.names;
    names.domainname.iter().for_each(|name| put("domainname", name.clone()));
    let host = |host: &ExtraHost| match host.address {
        HostAddress::Gateway => format!("{}=host-gateway", host.name),
        HostAddress::Ip(ip) => format!("{}={ip}", host.name),
    };
    for (path, value) in [
        ("extra_hosts", names.extra_hosts.iter().map(host).collect::<Vec<_>>()),
        ("dns", names.dns.iter().map(ToString::to_string).collect()),
        ("dns_search", names.dns_search.clone()),
        ("dns_opt", names.dns_options.clone()),
        ("links", names.links.iter().map(|(alias, service)| format!("{service}:{alias}")).collect()),
    ] {
        if !value.is_empty() {
            put(path, list(&value, Clone::clone));
        }
    }
}
