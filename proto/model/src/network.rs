//! Networks as a node's containers take part in them: who else is on each, by which names and addresses.
//!
//! A node is told of the networks that its own tasks are on. Which replicas run there, and how they are, it knows itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use serde::{Deserialize, Serialize};

use crate::{
    id::{NetworkName, ServiceId},
    subnet::Subnet,
    subnet6::Subnet6,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkView {
    pub settings: NetworkSettings,
    /// Whose replicas are found there by name. One that is missing here, as a task that runs once, has no names.
    pub services: BTreeMap<ServiceId, Endpoint>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkSettings {
    /// All that its containers' addresses lie in. More than one only while containers move to a new one, the first.
    pub subnets: Vec<Subnet>,
    /// The host, as the containers see it; of no use to any other.
    pub gateway: Ipv4Addr,
    pub internal: bool,
    /// `None`: that of the host's uplink.
    pub mtu: Option<u32>,
    /// In which its containers have IPv6 addresses as well.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipv6: Option<Subnet6>,
}

/// A service on one network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// Its virtual address; `None`: its names stand for its replicas.
    pub address: Option<Ipv4Addr>,
    /// Beside its own name.
    pub aliases: BTreeSet<String>,
    /// One client is always led to the same replica.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub affinity: bool,
}

impl NetworkSettings {
    /// Whether it is an address of this network.
    pub fn has(&self, address: Ipv4Addr) -> bool {
        self.subnets.iter().any(|subnet| subnet.contains(address))
    }
}

/// What is new of one network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkDiff {
    pub network: NetworkName,
    pub settings: NetworkSettings,
    pub put: BTreeMap<ServiceId, Endpoint>,
    pub remove: Vec<ServiceId>,
}

impl NetworkView {
    /// What makes `next` of this one, or of nothing.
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
                .collect(),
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
