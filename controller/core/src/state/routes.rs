//! The URLs of `x-route` that are served, and the container ports behind them.

use std::collections::BTreeMap;

use roster_model::{id::ServiceId, listeners::only_port, spec::Route, task::Task};

use super::ClusterState;

impl ClusterState {
    /// The routes that the nodes serve, with one service for each URL.
    ///
    /// A service that is being removed no longer owns its routes. It still serves them while it is up, unless another
    /// stack has taken the host name, or a service that has taken the URL is up. So a rename interrupts no site early.
    pub fn served_routes(&self) -> BTreeMap<&ServiceId, Vec<Route>> {
        let mut services = Vec::new();
        for service in self.services.values().filter(|service| !service.spec.routes.is_empty()) {
            let is_up = self.tasks_of(&service.id).any(|task| task.is_up());
            if is_up || !service.removing {
                services.push((service, is_up));
            }
        }
        services.sort_by_key(|(service, _)| service.removing);
        let (mut owners, mut by_url) = (BTreeMap::new(), BTreeMap::new());
        for (service, is_up) in services {
            for route in &service.spec.routes {
                let owner = *owners.entry(&route.host).or_insert(&service.id.stack);
                let url = (&route.host, &route.path);
                if *owner == service.id.stack && !matches!(by_url.get(&url), Some((_, _, true))) {
                    by_url.insert(url, (&service.id, route, is_up));
                }
            }
        }
        let mut served: BTreeMap<&ServiceId, Vec<Route>> = BTreeMap::new();
        for (service, route, _) in by_url.into_values() {
            served.entry(service).or_default().push(route.clone());
        }
        served
    }

    /// The task's container port for the routes that name none. `None`: it is not known yet, or there are several.
    pub fn route_port(&self, task: &Task) -> Option<u16> {
        let service = self.services.get(&task.service)?;
        let declared = service.spec.declared_tcp_ports(self.task_spec(task)?);
        let listeners = task.status.listeners.as_deref().cloned().unwrap_or_default();
        let detected = only_port(&listeners.route_ports(&declared));
        // An update may have changed `expose` together with the program's port.
        let is_outdated = task.spec_version != service.spec_version;
        if is_outdated { detected.or(only_port(&declared)) } else { only_port(&declared).or(detected) }
    }
}
