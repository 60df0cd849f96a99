//! A container's part in its networks. Pure.

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc};

use roster_model::{
    assignment::Assignment,
    id::NetworkName,
    network::{NetworkSettings, NetworkView},
};

/// Where a container stands on one of its networks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leg {
    pub network: NetworkName,
    pub address: Ipv4Addr,
    pub settings: NetworkSettings,
}

/// All of a task's, that of its default route first: of those that lead outside, the one that the spec prefers.
///
/// One of which the set does not tell is left out. A guest has the host's address there, the gateway.
pub fn legs(assignment: &Assignment, networks: &BTreeMap<NetworkName, Arc<NetworkView>>) -> Vec<Leg> {
    if let Some(network) = assignment.spec.guest_of(&assignment.service.stack) {
        let settings = networks.get(&network).map(|view| view.settings.clone());
        return Vec::from_iter(settings.map(|settings| Leg { network, address: settings.gateway, settings }));
    }
    let mut all: Vec<_> = assignment
        .spec
        .networks
        .iter()
        .filter_map(|connection| {
            let (network, settings) = (connection.network.clone(), networks.get(&connection.network)?.settings.clone());
            let leg = Leg { address: *assignment.addresses.get(&network)?, network, settings };
            Some((connection.gateway_priority, leg))
        })
        .collect();
    all.sort_by(|(a, one), (b, other)| {
        one.settings.internal.cmp(&other.settings.internal).then(b.cmp(a)).then_with(|| one.network.cmp(&other.network))
    });
    all.into_iter().map(|(_, leg)| leg).collect()
}
