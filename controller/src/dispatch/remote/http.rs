//! Derives the configuration of the nodes' HTTP proxies from the cluster state.

use roster_controller_core::state::{ClusterState, Service};
use roster_model::{
    collect::CollectBTree,
    remote::{HttpRouting, HttpService},
    spec::Route,
};

pub(super) fn routing(state: &ClusterState) -> HttpRouting {
    let services = state.services.values().filter(|service| service.spec.uses_proxy());
    let mut routes = state.served_routes();
    let services = services
        .map(|service| {
            (service.id.clone(), http_service(state, service, routes.remove(&service.id).unwrap_or_default()))
        })
        .collect_map();
    let mut routing = HttpRouting { services, ..HttpRouting::default() };
    if routing.services.is_empty() {
        return routing;
    }
    routing.trusted_proxies.clone_from(&state.settings.trusted_proxies);
    for (host, secret) in state.https_hosts() {
        if let Some(sealed) = state.served_certificate(host, secret.as_ref()) {
            routing.certificates.insert(host.to_owned(), sealed.revision.clone());
        }
        let order = state.site_certificates.hosts.get(host).and_then(|record| record.order.as_ref());
        routing.challenges.extend(order.and_then(|order| order.challenge.clone()));
    }
    routing
}

fn http_service(state: &ClusterState, service: &Service, routes: Vec<Route>) -> HttpService {
    let spec = &service.spec;
    let balance = spec.balance.clone();
    let mut http = HttpService { balance, routes, affinity: spec.affinity, ..HttpService::default() };
    if spec.detects_route_port() {
        let tasks = state.tasks_of(&service.id).filter(|task| !task.status.state.is_terminal());
        http.detected_ports = tasks.filter_map(|task| Some((task.id.clone(), state.route_port(task)?))).collect_map();
    }
    http
}
