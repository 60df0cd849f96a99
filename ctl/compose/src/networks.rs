//! `networks`, both top-level and per service, and the other keys that control what a service can reach and by which
//! name.
//!
//! A service that lists no network joins the stack's `default` network. Unused networks are not created.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use roster_model::{
    collect::CollectBTree,
    id::{NetworkName, ServiceName, StackName},
    spec::{Connection, DEFAULT_NETWORK, EndpointMode, NetworkMode, NetworkSpec, ServiceSpec, naming},
};

use super::{
    context::{Context, Fields, one_of},
    keys::CONNECTION,
    problem::{Span, quoted},
    typos::nearest,
    yaml::{Entry, Node, Value},
};

mod declared;
mod names;

pub(super) use self::names::extra_hosts;
pub use self::names::host_address;

/// The file's networks by key. The spec is `None` for an external network, which must already exist.
type Declared = BTreeMap<String, (NetworkName, Option<NetworkSpec>)>;

/// Attaches every service to its networks. Returns the stack's own networks by their cluster-wide names.
pub(super) fn resolve(
    context: &mut Context<'_>,
    root: &Node,
    stack: &StackName,
    services: &mut BTreeMap<ServiceName, ServiceSpec>,
) -> BTreeMap<NetworkName, NetworkSpec> {
    let declared = declared::read(context, entry(root, "networks"), stack);
    let names: BTreeSet<ServiceName> = services.keys().cloned().collect_set();
    let mut used = BTreeMap::new();
    let mut containers = BTreeMap::new();
    let written = match entry(root, "services").map(|entry| &entry.value.value) {
        Some(Value::Mapping(entries)) => entries.as_slice(),
        _ => &[],
    };
    for entry in written {
        let name = ServiceName::new(entry.key.as_str()).ok();
        let Some(service) = name.and_then(|name| services.get_mut(&name)) else { continue };
        let Value::Mapping(entries) = &entry.value.value else { continue };
        let fields = Fields::of(entries);
        service.endpoint_mode = endpoint_mode(context, &fields);
        service.expose = names::expose(context, &fields);
        service.task.names = names::read(context, &fields, &service.task.network, &names);
        service.task.networks = connections(context, &fields, service, &declared);
        warn_of_internal_ports(context, &fields, service, &declared);
        if let Some(node) = fields.filled("container_name")
            && let Value::Scalar { text, .. } = &node.value
            && let Some(other) = containers.insert(text, &entry.key)
        {
            let message = format!("service {} has the container name {} already", quoted(other), quoted(text));
            context.error(node.span, message).help("remove one of the two");
        }
        for connection in &service.task.networks {
            let own = declared.values().find(|(name, _)| *name == connection.network);
            if let Some((name, Some(spec))) = own {
                used.insert(name.clone(), spec.clone());
            }
        }
    }
    used
}

/// Warns about published ports on a service with only internal networks, which cannot be reached from outside.
fn warn_of_internal_ports(context: &mut Context<'_>, fields: &Fields<'_>, service: &ServiceSpec, declared: &Declared) {
    let is_internal = |network: &NetworkName| {
        let mut specs = declared.values().filter(|(name, _)| name == network);
        specs.any(|(_, spec)| spec.as_ref().is_some_and(|spec| spec.internal))
    };
    if let Some(ports) = fields.entry("ports")
        && !service.task.ports.is_empty()
        && service.task.has_only_networks(is_internal)
    {
        let message = "`ports` has no effect: the service is only on internal networks";
        context.warning(ports.key_span, message).help("put it on another network as well, such as `default`");
    }
}

fn entry<'n>(node: &'n Node, key: &str) -> Option<&'n Entry> {
    match &node.value {
        Value::Mapping(entries) => entries.iter().find(|entry| entry.key == key),
        _ => None,
    }
}

fn endpoint_mode(context: &mut Context<'_>, fields: &Fields<'_>) -> EndpointMode {
    let deploy = fields.get("deploy").and_then(|deploy| entry(deploy, "endpoint_mode"));
    let modes = [("vip", EndpointMode::Virtual), ("dnsrr", EndpointMode::Replicas)];
    let mode = deploy.filter(|entry| !entry.value.is_null());
    mode.and_then(|entry| context.choice(&entry.value, "endpoint_mode", &modes)).unwrap_or_default()
}

fn connections(
    context: &mut Context<'_>,
    fields: &Fields<'_>,
    service: &ServiceSpec,
    declared: &Declared,
) -> Vec<Connection> {
    let written = fields.entry("networks").filter(|entry| !entry.value.is_null());
    if fields.filled("network_mode").is_some() {
        if let Some(entry) = written {
            context
                .error(entry.key_span, "`networks` cannot be used with `network_mode`")
                .help("remove one of the two; with neither, the service is on the stack's own network");
        }
        return Vec::new();
    }
    let mut connections: BTreeMap<NetworkName, Connection> = BTreeMap::new();
    for (key, span, options) in written.map(|entry| keys(context, &entry.value)).unwrap_or_default() {
        let Some((network, _)) = declared.get(&key) else {
            undeclared(context, &key, span, declared);
            continue;
        };
        let connection = connection(context, network, options, service);
        if connections.insert(network.clone(), connection).is_some() {
            context.warning(span, format!("the network {} is listed twice", quoted(&key))).help("remove one of them");
        }
    }
    if connections.is_empty()
        && let Some((network, _)) = declared.get(DEFAULT_NETWORK)
    {
        connections.insert(network.clone(), plain(network));
    }
    let own_name = fields.get("container_name").and_then(|node| container_name(context, node, service));
    let mut connections: Vec<Connection> = connections.into_values().collect();
    for connection in &mut connections {
        // Programs advertise their own host name to peers, so it must resolve.
        connection.aliases.extend(own_name.iter().chain(service.task.common_host_name()).cloned());
    }
    connections
}

fn plain(network: &NetworkName) -> Connection {
    Connection { network: network.clone(), aliases: BTreeSet::new(), address: None, gateway_priority: 0 }
}

/// Reads both forms: a list of names, or a mapping with options for each.
fn keys<'n>(context: &mut Context<'_>, node: &'n Node) -> Vec<(String, Span, Option<&'n Node>)> {
    match &node.value {
        Value::Mapping(entries) => {
            let options = |entry: &'n Entry| Some(&entry.value).filter(|node| !node.is_null());
            entries.iter().map(|entry| (entry.key.clone(), entry.key_span, options(entry))).collect()
        }
        _ => {
            let items = context.list(node, "networks").unwrap_or_default();
            items
                .iter()
                .filter_map(|item| Some((context.item(item, "networks")?.to_owned(), item.span, None)))
                .collect()
        }
    }
}

fn undeclared(context: &mut Context<'_>, key: &str, span: Span, declared: &Declared) {
    let known = || declared.keys().map(String::as_str);
    let help = match nearest(key, known()) {
        Some(near) => format!("did you mean `{near}`?"),
        None if declared.len() > 1 => format!("add it under `networks:` at the top, or {}", one_of(known())),
        None => "add it under `networks:` at the top of the file".to_owned(),
    };
    context.error(span, format!("the file has no network {}", quoted(key))).help(help);
}

fn connection(
    context: &mut Context<'_>,
    network: &NetworkName,
    options: Option<&Node>,
    service: &ServiceSpec,
) -> Connection {
    let mut connection = plain(network);
    let Some(fields) = options.and_then(|node| context.fields(node, &CONNECTION)) else { return connection };
    if let Some(node) = fields.get("aliases") {
        for item in context.list(node, "aliases").unwrap_or_default() {
            let alias = context.item(item, "aliases");
            if let Some(alias) = alias.filter(|alias| context.fit(item.span, naming::host_name(alias)).is_some()) {
                connection.aliases.insert(alias.to_owned());
            }
        }
    }
    if let Some(node) = fields.get("ipv4_address") {
        connection.address = address(context, node, "ipv4_address");
        if service.max_replicas().is_none_or(|most| most > 1) {
            context
                .error(node.span, "`ipv4_address` is for a service with one replica: replicas cannot share an address")
                .help("remove it, or ask for one replica");
        }
    }
    if let Some(node) = fields.get("gw_priority") {
        let priority = context.text(node, "gw_priority").and_then(|text| text.parse().ok());
        match priority {
            Some(priority) => connection.gateway_priority = priority,
            None => {
                context.error(node.span, "`gw_priority` must be a whole number").help("write one like 10");
            }
        }
    }
    connection
}

fn address(context: &mut Context<'_>, node: &Node, key: &str) -> Option<Ipv4Addr> {
    let text = context.word(node, key)?;
    let address = text.parse();
    if address.is_err() {
        let message = format!("`{key}`: {} is not an IPv4 address", quoted(text));
        context.error(node.span, message).help("write one like 10.1.0.5");
    }
    address.ok()
}

/// Reads `container_name`, which becomes an alias of the service's only replica.
fn container_name(context: &mut Context<'_>, node: &Node, service: &ServiceSpec) -> Option<String> {
    let name = context.word(node, "container_name")?;
    if service.max_replicas().is_none_or(|most| most > 1) {
        context
            .error(node.span, "`container_name` is for a service with one replica: replicas cannot share a name")
            .help("remove it: replicas are named after the service plus a number, like web.2");
        return None;
    }
    context.fit(node.span, naming::host_name(name)).map(|()| name.to_owned())
}

/// Reads `network_mode`. Without it, the service is attached to networks (bridge mode).
pub(super) fn mode(context: &mut Context<'_>, fields: &Fields<'_>) -> NetworkMode {
    let modes = [("bridge", NetworkMode::Bridge), ("none", NetworkMode::None), ("host", NetworkMode::Host)];
    let Some(node) = fields.filled("network_mode") else { return NetworkMode::Bridge };
    let Some(text) = context.text(node, "network_mode") else { return NetworkMode::Bridge };
    if text == "default" {
        return NetworkMode::Bridge;
    }
    if let Some(service) = text.strip_prefix("service:") {
        return match ServiceName::new(service) {
            Ok(service) => NetworkMode::Service(service),
            Err(invalid) => {
                context.error(node.span, format!("{} is not a valid service name", quoted(service))).help(invalid.rule);
                NetworkMode::Bridge
            }
        };
    }
    if text.starts_with("container:") {
        let help = "put both services into this file, and write `service:NAME`";
        context.not_supported(node.span, "sharing the network of a container by its name", help);
        return NetworkMode::Bridge;
    }
    context.choice(node, "network_mode", &modes).unwrap_or(NetworkMode::Bridge)
}

#[cfg(test)]
mod tests;
