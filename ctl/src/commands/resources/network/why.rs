//! `network why`: explains how a name resolves for a service's containers, or why it does not. Does no I/O.

use std::collections::BTreeSet;

use roster_model::{
    collect::CollectBTree,
    id::{NetworkName, NodeId},
    node::Node,
    report::ServiceView,
    spec::{Connection, NetworkMode, placeholders},
    task::Task,
};
use roster_views::network::Finding;

/// The cluster's services, and its tasks that have not terminated.
#[derive(Debug)]
pub(super) struct Known {
    pub(super) services: Vec<ServiceView>,
    pub(super) tasks: Vec<Task>,
    pub(super) nodes: Vec<Node>,
    /// The nodes' warnings.
    pub(super) warnings: Vec<(NodeId, String)>,
}

/// A service that has the name on one of its networks.
#[derive(Clone, Copy)]
struct NameOwner<'a> {
    service: &'a ServiceView,
    network: &'a NetworkName,
    /// Set if the name belongs to this one replica.
    replica: Option<&'a Task>,
}

impl Known {
    pub(super) fn explain(&self, asker: &ServiceView, name: &str) -> Finding {
        let asker = self.network_owner(asker);
        let (id, names) = (&asker.id, &asker.spec.task.names);
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        if names.extra_hosts.iter().any(|host| host.name.eq_ignore_ascii_case(&name)) {
            return Finding { found: true, reasons: vec![format!("it is in the `extra_hosts` of {id}")] };
        }
        let own = match networks_of(asker) {
            Ok(own) => own,
            Err(setting) => return Finding::missing(format!("{id} has {setting}, so it cannot resolve service names")),
        };
        let mut links = names.links.iter().filter(|_| asker.spec.task.network != NetworkMode::Host);
        let linked = links.find(|(alias, _)| alias.eq_ignore_ascii_case(&name));
        let name = linked.map_or(name.as_str(), |(_, service)| service.as_str());
        let mut bearers = self.bearers(name);
        bearers.sort_by_key(|bearer| {
            (!own.contains(bearer.network), bearer.service.id.stack != id.stack, bearer.replica.is_some())
        });
        match bearers.first() {
            Some(bearer) if own.contains(bearer.network) => self.found(asker, *bearer),
            Some(NameOwner { service, network, .. }) => {
                let own = own.iter().map(NetworkName::as_str).collect::<Vec<_>>().join(", ");
                Finding::missing(format!(
                    "{} has that name on {network}, but {id} resolves only names on {own}: add a shared network to their \
                     `networks`",
                    service.id
                ))
            }
            None => Finding::missing(self.explain_unknown_name(name)),
        }
    }

    fn network_owner<'a>(&'a self, service: &'a ServiceView) -> &'a ServiceView {
        let NetworkMode::Service(name) = &service.spec.task.network else { return service };
        let is_it = |other: &&ServiceView| other.id.stack == service.id.stack && other.id.name == *name;
        self.services.iter().find(is_it).unwrap_or(service)
    }

    fn named(&self) -> impl Iterator<Item = &ServiceView> {
        self.services.iter().filter(|service| !service.removing && service.one_off.is_none())
    }

    fn replicas<'a>(&'a self, service: &'a ServiceView) -> impl Iterator<Item = &'a Task> {
        self.tasks.iter().filter(|task| task.service == service.id)
    }

    fn bearers(&self, name: &str) -> Vec<NameOwner<'_>> {
        let mut bearers = Vec::new();
        for service in self.named() {
            let full_name = service.spec.task.full_host_name();
            for Connection { network, aliases, .. } in &service.spec.task.networks {
                let name = name.strip_suffix(&format!(".{network}").to_ascii_lowercase()).unwrap_or(name);
                let of_all = name.strip_prefix("tasks.").unwrap_or(name);
                let without_stack = of_all.strip_prefix(&format!("{}_", service.id.stack)).unwrap_or(of_all);
                let mut names = aliases.iter().chain(&full_name).map(String::as_str).chain([service.id.name.as_str()]);
                let is_named = |task: &&Task| is_called(task, name) || self.has_host_name(service, task, name);
                if names.any(|own| own.eq_ignore_ascii_case(of_all) || own.eq_ignore_ascii_case(without_stack)) {
                    bearers.push(NameOwner { service, network, replica: None });
                } else if let Some(replica) = self.replicas(service).find(is_named) {
                    bearers.push(NameOwner { service, network, replica: Some(replica) });
                }
            }
        }
        bearers
    }

    fn has_host_name(&self, service: &ServiceView, task: &Task, name: &str) -> bool {
        let Some(node) = self.nodes.iter().find(|node| Some(&node.id) == task.node.as_ref()) else { return false };
        let hostname = placeholders::hostname(&service.spec.task, &task.placeholder_values(&service.spec.labels, node));
        service.spec.task.replica_host_names(hostname.as_deref()).iter().any(|own| own == name)
    }

    /// A successful lookup, with anything that may still keep the target from responding.
    fn found(&self, asker: &ServiceView, NameOwner { service, network, replica }: NameOwner<'_>) -> Finding {
        let (whom, behind): (_, Vec<&Task>) = match replica {
            Some(task) => (format!("{}.{}", service.id, task.slot), vec![task]),
            None => (service.id.to_string(), self.replicas(service).collect()),
        };
        let mut reasons = vec![format!("it is {whom}, on the network {network}")];
        if !behind.iter().any(|task| task.is_up()) {
            reasons.push(format!("but no replica behind it is up: see `rctl why {whom}`"));
        }
        let nodes: BTreeSet<&NodeId> = self.replicas(asker).chain(behind).flat_map(|task| &task.node).collect_set();
        let warnings = self.warnings.iter().filter(|(node, _)| nodes.contains(node));
        reasons.extend(warnings.map(|(node, warning)| format!("node {node}: {warning}")));
        Finding { found: true, reasons }
    }

    fn explain_unknown_name(&self, name: &str) -> String {
        if let Some(service) = self.named().find(|service| service.id.name.as_str() == name) {
            return match &service.spec.task.network {
                NetworkMode::Service(other) => format!("{} shares the network of {other}: use that name", service.id),
                _ => format!("{} has a `network_mode`, and only services on networks have names", service.id),
            };
        }
        let distance = |other: &&str| strsim::damerau_levenshtein(name, other);
        let nearest = self.named().map(|service| service.id.name.as_str()).min_by_key(distance);
        let guess = nearest.filter(|other| distance(other) <= (name.len() / 3).clamp(1, 2));
        let guess = guess.map(|other| format!(" (did you mean {other}?)")).unwrap_or_default();
        format!(
            "no service, alias or replica has that name{guess}; the query is forwarded to the host's DNS servers, except from \
             internal networks"
        )
    }
}

/// The networks whose names the service can resolve. `Err`: the setting that leaves it with none.
fn networks_of(service: &ServiceView) -> Result<Vec<NetworkName>, &'static str> {
    let spec = &service.spec.task;
    match spec.network {
        NetworkMode::Host => spec
            .dns_network(&service.id.stack)
            .map(|network| vec![network])
            .ok_or("`dns` together with `network_mode: host`"),
        NetworkMode::None => Err("`network_mode: none`"),
        NetworkMode::Service(_) => Err("the network of a service that has none of its own"),
        NetworkMode::Bridge if spec.networks.is_empty() => Err("`network_mode: bridge`"),
        NetworkMode::Bridge if spec.names.dns.iter().any(|server| server.is_loopback()) => {
            Err("its own DNS server in `dns`")
        }
        NetworkMode::Bridge => Ok(spec.networks.iter().map(|connection| connection.network.clone()).collect()),
    }
}

fn is_called(task: &Task, name: &str) -> bool {
    let host = format!("{}-{}", task.service.name, task.slot);
    name == task.name() || name == host || name == format!("{}-{host}", task.service.stack)
}
