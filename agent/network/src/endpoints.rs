//! A container's endpoints on its networks. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use roster_model::{
    assignment::Assignment,
    collect::CollectBTree,
    id::{NetworkName, ServiceId},
    network::{Endpoint, NetworkSettings, NetworkView},
};

/// Lines of a hosts file: an address and a name.
pub type HostsEntries = Vec<(Ipv4Addr, String)>;

/// A container's endpoint on one network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkEndpoint {
    pub network: NetworkName,
    pub address: Ipv4Addr,
    pub settings: NetworkSettings,
    /// The names of its service that resolve to this address inside the container, so that it can listen on them.
    pub own_names: Vec<String>,
}

/// All endpoints of a task. The first has the default route: of the non-internal networks, the one that the spec
/// prefers.
///
/// Networks that the assignment set does not describe are skipped. A host-network container uses the host's address on
/// its network, which is the gateway.
pub fn endpoints(assignment: &Assignment, networks: &BTreeMap<NetworkName, Arc<NetworkView>>) -> Vec<NetworkEndpoint> {
    if let Some(network) = assignment.spec.dns_network(&assignment.service.stack) {
        let settings = networks.get(&network).map(|view| view.settings.clone());
        return Vec::from_iter(settings.map(|settings| NetworkEndpoint {
            network,
            address: settings.gateway,
            settings,
            own_names: Vec::new(),
        }));
    }
    let mut all: Vec<_> = assignment
        .spec
        .networks
        .iter()
        .filter_map(|connection| {
            let (network, view) = (connection.network.clone(), networks.get(&connection.network)?);
            let (settings, own_names) = (view.settings.clone(), own_names(assignment, view));
            let endpoint =
                NetworkEndpoint { address: *assignment.addresses.get(&network)?, network, settings, own_names };
            Some((connection.gateway_priority, endpoint))
        })
        .collect();
    all.sort_by(|(a, one), (b, other)| {
        one.settings.internal.cmp(&other.settings.internal).then(b.cmp(a)).then_with(|| one.network.cmp(&other.network))
    });
    all.into_iter().map(|(_, endpoint)| endpoint).collect()
}

/// The names of the task's service that must resolve through DNS, each with the task's address on that network. Its
/// container may have started while they were among its [own names](NetworkEndpoint::own_names).
pub fn shared_names(assignment: &Assignment, networks: &BTreeMap<NetworkName, Arc<NetworkView>>) -> HostsEntries {
    let mut shared = Vec::new();
    for (network, address) in &assignment.addresses {
        let Some(view) = networks.get(network) else { continue };
        let own = own_names(assignment, view);
        let names = view.services.get_key_value(&assignment.service).into_iter().flat_map(service_names);
        shared
            .extend(names.map(str::to_ascii_lowercase).filter(|name| !own.contains(name)).map(|name| (*address, name)));
    }
    shared
}

/// The name and aliases of a service with a single replica and a virtual IP, to which a server cannot bind. Names that
/// also refer to something else are left out.
fn own_names(assignment: &Assignment, view: &NetworkView) -> Vec<String> {
    let (service, settings) = (&assignment.service, &assignment.spec.names);
    let Some(own) = view.services.get_key_value(service).filter(|(_, it)| it.single && it.address.is_some()) else {
        return Vec::new();
    };
    let mut names: BTreeSet<String> = service_names(own).map(str::to_ascii_lowercase).collect_set();
    let others = view.services.iter().filter(|(other, _)| other.stack == service.stack && *other != service);
    let overridden = settings.links.keys().chain(settings.extra_hosts.iter().map(|host| &host.name));
    for taken in others.flat_map(service_names).chain(overridden.map(String::as_str)).chain(["localhost"]) {
        names.retain(|name| !name.eq_ignore_ascii_case(taken));
    }
    names.into_iter().collect()
}

fn service_names<'a>((service, endpoint): (&'a ServiceId, &'a Endpoint)) -> impl Iterator<Item = &'a str> {
    endpoint.aliases.iter().map(String::as_str).chain([service.name.as_str()])
}
