//! Validates networks and containers' DNS settings.

use roster_model::{
    collect::CollectBTree,
    spec::{NetworkMode, NetworkSpec, ServiceSpec, TaskSpec, naming},
};

use super::{MAX_ITEMS, Problems};

/// Maximum networks per service: each one adds routes to a container.
const MAX_CONNECTIONS: usize = 64;

impl Problems {
    pub(crate) fn network(&mut self, at: &str, network: &NetworkSpec) {
        self.pairs(&format!("{at}.labels"), &network.labels);
        self.count(&format!("{at}.ipam"), network.reserved.len());
        for (key, unfit) in network.problems() {
            self.require(false, &format!("{at}.{key}"), || unfit.to_string());
        }
    }

    pub(super) fn connections(&mut self, service: &str, spec: &ServiceSpec) {
        let at = format!("services.{service}.networks");
        let connections = &spec.task.networks;
        self.require(connections.len() <= MAX_CONNECTIONS, &at, || format!("{MAX_CONNECTIONS} are allowed"));
        self.require(connections.is_empty() || spec.task.network == NetworkMode::Bridge, &at, || {
            "cannot be used with network_mode: leave out one of them".to_owned()
        });
        let names = connections.iter().map(|connection| &connection.network).collect_set();
        self.require(names.len() == connections.len(), &at, || "names a network twice".to_owned());
        for connection in connections {
            self.most(&at, connection.aliases.len(), MAX_ITEMS);
            connection.aliases.iter().for_each(|alias| self.fit(&at, naming::host_name(alias)));
            let alone = spec.max_replicas().is_some_and(|most| most <= 1);
            self.require(connection.address.is_none() || alone, &at, || {
                "a static address needs a service with one replica".to_owned()
            });
        }
    }

    pub(super) fn names(&mut self, service: &str, task: &TaskSpec) {
        let at = |field: &str| format!("services.{service}.{field}");
        let names = &task.names;
        for (field, count) in [
            ("extra_hosts", names.extra_hosts.len()),
            ("dns", names.dns.len()),
            ("dns_search", names.dns_search.len()),
            ("dns_opt", names.dns_options.len()),
            ("links", names.links.len()),
        ] {
            self.count(&at(field), count);
        }
        names.domainname.iter().for_each(|name| self.fit(&at("domainname"), naming::host_name(name)));
        names.extra_hosts.iter().for_each(|host| self.fit(&at("extra_hosts"), naming::host_name(&host.name)));
        names.links.keys().for_each(|alias| self.fit(&at("links"), naming::host_name(alias)));
        names.dns_options.iter().for_each(|option| self.fit(&at("dns_opt"), naming::dns_option(option)));
        let domains = names.dns_search.iter().filter(|domain| *domain != ".");
        domains.for_each(|domain| self.fit(&at("dns_search"), naming::host_name(domain)));
    }
}
