//! A node's view of its containers' networks: the services on each, with their names and addresses.
//!
//! A node receives only the networks that its own tasks are attached to. The view omits the replicas and their health,
//! which the node already knows.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use serde::{Deserialize, Serialize};

use crate::{
    collect::CollectBTree,
    id::{NetworkName, ServiceId},
    subnet::Subnet,
    subnet6::Subnet6,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkView {
    pub settings: NetworkSettings,
    /// The services whose replicas have DNS names on the network. Others, such as a one-off task, have none.
    pub services: BTreeMap<ServiceId, Endpoint>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkSettings {
    /// The subnets of its containers. More than one only while containers migrate to a new subnet, which comes first.
    pub subnets: Vec<Subnet>,
    /// The host's address as seen from its containers. It is of no use to other hosts.
    pub gateway: Ipv4Addr,
    pub internal: bool,
    /// `None`: the MTU of the host's uplink.
    pub mtu: Option<u32>,
    /// The subnet from which its containers also get IPv6 addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipv6: Option<Subnet6>,
}

/// A service on one network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// The virtual IP address. `None`: the service's names resolve to its replicas.
    pub address: Option<Ipv4Addr>,
    /// DNS names in addition to the service's own.
    pub aliases: BTreeSet<String>,
    /// Session affinity: a client always reaches the same replica.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub affinity: bool,
    /// The service has at most one replica.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub single: bool,
}

impl NetworkSettings {
    /// Whether the address is in one of the network's subnets.
    pub fn has(&self, address: Ipv4Addr) -> bool {
        self.subnets.iter().any(|subnet| subnet.contains(address))
    }
}

/// The changes to one network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkDiff {
    pub network: NetworkName,
    pub settings: NetworkSettings,
    pub put: BTreeMap<ServiceId, Endpoint>,
    pub remove: Vec<ServiceId>,
}

impl NetworkView {
    /// Computes the diff from `before`, or from an empty view, to `next`.
    pub(crate) fn diff(before: Option<&Self>, name: &NetworkName, next: &Self) -> NetworkDiff {
        let had = |id: &ServiceId| before.and_then(|before| before.services.get(id));
        let gone = |id: &&ServiceId| !next.services.contains_key(*id);
        NetworkDiff {
            network: name.clone(),
            settings: next.settings.clone(),
            put: next
                .services
                .iter()
                .filter(|(id, endpoint)| had(id) != Some(*endpoint))
                .map(|(id, endpoint)| (id.clone(), endpoint.clone()))
                .collect_map(),
            remove: before.into_iter().flat_map(|before| before.services.keys()).filter(gone).cloned().collect(),
        }
    }

    pub(crate) fn apply(before: Option<&Self>, diff: NetworkDiff) -> Self {
        let mut services = before.map(|before| before.services.clone()).unwrap_or_default();
        services.retain(|id, _| !diff.remove.contains(id));
        services.extend(diff.put);
        Self { settings: diff.settings, services }
    }
}
