//! Decides whether clients can reach a service, from its published and routed ports and its replicas' listeners.

use std::collections::BTreeSet;

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    collect::CollectBTree,
    listeners::Listeners,
    spec::{ExposedPort, NetworkMode, Protocol, ServiceSpec},
};

/// The ports that the description names, because a service may publish a range of thousands.
const MAX_PORTS_NAMED: usize = 3;

/// Describes the service's ports if replicas are up, and none of them listens on any of those.
pub(super) fn closed_ports(state: &ClusterState, service: &Service) -> Option<String> {
    let spec = &service.spec;
    // Agents see only the sockets in a container's own network namespace.
    let has_visible_sockets = spec.task.network == NetworkMode::Bridge && spec.task.runtime.is_none();
    if !has_visible_sockets || !spec.expects_clients() || spec.is_job() {
        return None;
    }
    let ports = client_ports(spec);
    let mut has_replica = false;
    for task in state.tasks_of(&service.id).filter(|task| state.is_up(task)) {
        // A task that an agent before 0.5.0 has reported has no listeners.
        let listeners = task.status.listeners.as_deref()?;
        if task.spec_version != service.spec_version || accepts_clients(service, &ports, listeners) {
            return None;
        }
        has_replica = true;
    }
    has_replica.then(|| describe(&ports))
}

/// The container ports that the file publishes, or names in a route or in `x-balance`.
fn client_ports(spec: &ServiceSpec) -> BTreeSet<ExposedPort> {
    let published = spec.task.ports.iter().map(|port| ExposedPort { port: port.target, protocol: port.protocol });
    let routed = spec.named_http_ports().into_iter().map(|port| ExposedPort { port, protocol: Protocol::Tcp });
    published.chain(routed).collect_set()
}

fn accepts_clients(service: &Service, ports: &BTreeSet<ExposedPort>, listeners: &Listeners) -> bool {
    let spec = &service.spec;
    let is_open = |port: &ExposedPort| listeners.includes(port);
    let detected_port = listeners.route_port(&spec.declared_tcp_ports(&spec.task), service.earlier_detected_port);
    let detected_port = detected_port.map(|port| ExposedPort { port, protocol: Protocol::Tcp });
    ports.iter().any(is_open) || spec.detects_route_port() && detected_port.as_ref().is_some_and(is_open)
}

fn describe(ports: &BTreeSet<ExposedPort>) -> String {
    let numbers = ports.iter().map(|port| port.port).collect_set();
    let named: Vec<String> = numbers.iter().take(MAX_PORTS_NAMED).map(u16::to_string).collect();
    match numbers.len() {
        0 => "a port that its route can use".to_owned(),
        1..=MAX_PORTS_NAMED => format!("port {}", named.join(" or ")),
        count => format!("any of its {count} ports"),
    }
}
