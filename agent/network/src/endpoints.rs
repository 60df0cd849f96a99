//! A container's endpoints on its networks. Pure.

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc};

use roster_model::{
    assignment::Assignment,
    id::NetworkName,
    network::{NetworkSettings, NetworkView},
};

/// A container's endpoint on one network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkEndpoint {
    pub network: NetworkName,
    pub address: Ipv4Addr,
    pub settings: NetworkSettings,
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
        }));
    }
    let mut all: Vec<_> = assignment
        .spec
        .networks
        .iter()
        .filter_map(|connection| {
            let (network, settings) = (connection.network.clone(), networks.get(&connection.network)?.settings.clone());
            let endpoint = NetworkEndpoint { address: *assignment.addresses.get(&network)?, network, settings };
            Some((connection.gateway_priority, endpoint))
        })
        .collect();
    all.sort_by(|(a, one), (b, other)| {
        one.settings.internal.cmp(&other.settings.internal).then(b.cmp(a)).then_with(|| one.network.cmp(&other.network))
    });
    all.into_iter().map(|(_, endpoint)| endpoint).collect()
}
