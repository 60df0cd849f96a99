//! Renders the addresses at which a service's routes and published ports can be opened.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use roster_model::{
    assignment::PublishedPort,
    node::Node,
    report::ServiceView,
    spec::{Protocol, Route},
    task::Task,
};
use roster_views::service::url_scheme;

/// Further ports of a service, as in a range, are left to `rctl services`.
const MAX_PORTS: usize = 4;

/// The service's routes, and then its published ports. `replica` is one that is up.
pub fn addresses(view: &ServiceView, replica: Option<&Task>, nodes: &[Node]) -> Vec<String> {
    let routes = view.spec.routes.iter().map(|route| format!("{route}{}", destination(route, view, replica)));
    let mut addresses: Vec<String> = routes.collect();
    // A port in host mode is open only on a replica's node.
    let node_id = replica.and_then(|task| task.node.as_ref());
    if let Some(node) = nodes.iter().find(|node| Some(&node.id) == node_id)
        && !view.assessment.is_internal
    {
        addresses.extend(view.ports.iter().take(MAX_PORTS).map(|port| address(port, node)));
    }
    addresses
}

/// Where the route's requests go. Empty if its port is not known.
fn destination(route: &Route, view: &ServiceView, replica: Option<&Task>) -> String {
    if let Some(url) = &route.redirect {
        return format!(" (redirects to {url})");
    }
    let listeners = replica.and_then(|task| task.status.listeners.as_deref().cloned()).unwrap_or_default();
    let declared = view.spec.declared_tcp_ports(&view.spec.task);
    let port = route.port.or_else(|| listeners.route_port(&declared, view.assessment.earlier_route_port));
    port.map(|port| format!(" (container port {port})")).unwrap_or_default()
}

fn address(port: &PublishedPort, node: &Node) -> String {
    let node_address =
        || node.description.tunnel.map(IpAddr::V4).or_else(|| node.description.addresses.first()?.parse().ok());
    let host = port
        .host_ip
        .filter(|address| !address.is_unspecified())
        .or_else(node_address)
        .unwrap_or(Ipv4Addr::LOCALHOST.into());
    let socket = SocketAddr::new(host, port.published);
    let address = match url_scheme(port) {
        Some(scheme) => format!("{scheme}://{socket}"),
        None if port.protocol == Protocol::Udp => format!("{socket}/udp"),
        None => socket.to_string(),
    };
    if host.is_loopback() { format!("{address} (on node {} itself)", node.id) } else { address }
}
