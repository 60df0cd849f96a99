//! Container networks and name resolution settings.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use serde::{Deserialize, Serialize};

use super::{TaskSpec, is_default};
use crate::{
    id::{NetworkName, ServiceName},
    subnet::Subnet,
    subnet6::Subnet6,
};

/// The Compose key of the network for services that name none.
pub const DEFAULT_NETWORK: &str = "default";

impl TaskSpec {
    /// Whether the task has networks, and all of them meet the condition.
    pub fn has_only_networks(&self, condition: impl Fn(&NetworkName) -> bool) -> bool {
        !self.networks.is_empty() && self.networks.iter().all(|connection| condition(&connection.network))
    }
}

/// The desired settings of a network. The controller chooses unset values once and keeps them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkSpec {
    /// `None`: the controller picks a subnet that no host uses.
    pub subnet: Option<Subnet>,
    /// The host's address as seen from its containers. `None`: the first address of the subnet.
    pub gateway: Option<Ipv4Addr>,
    /// The range from which replica and service addresses are allocated. `None`: the whole subnet.
    pub ip_range: Option<Subnet>,
    /// Addresses that are never allocated to a container, by the name of their holder (`aux_addresses`).
    pub reserved: BTreeMap<String, Ipv4Addr>,
    /// No access to external networks, and no resolution of external names.
    pub internal: bool,
    /// `None`: the MTU of the host's uplink.
    pub mtu: Option<u32>,
    /// `None`: IPv4 only.
    #[serde(skip_serializing_if = "is_default")]
    pub ipv6: Option<Subnet6>,
    /// The network can exist only while traffic between hosts is encrypted.
    #[serde(skip_serializing_if = "is_default")]
    pub encrypted: bool,
    pub labels: BTreeMap<String, String>,
}

/// A container's attachment to a network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    pub network: NetworkName,
    /// Additional DNS names of the service on this network. Several services may share one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub aliases: BTreeSet<String>,
    /// `None`: the controller allocates an address.
    #[serde(default, skip_serializing_if = "is_default")]
    pub address: Option<Ipv4Addr>,
    /// Outbound traffic uses the container's address on the network with the highest priority. Ties go to the first
    /// network by name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub gateway_priority: i32,
}

/// A container's name resolution settings, in addition to the service names of its networks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Names {
    #[serde(skip_serializing_if = "is_default")]
    pub domainname: Option<String>,
    /// Lines of its `/etc/hosts`, in order.
    #[serde(skip_serializing_if = "is_default")]
    pub extra_hosts: Vec<ExtraHost>,
    /// DNS servers to use instead of the host's.
    #[serde(skip_serializing_if = "is_default")]
    pub dns: Vec<IpAddr>,
    /// Empty: the host's search domains. A single `.`: no search domains.
    #[serde(skip_serializing_if = "is_default")]
    pub dns_search: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub dns_options: Vec<String>,
    /// Aliases for other services of the stack, visible only to this container.
    #[serde(skip_serializing_if = "is_default")]
    pub links: BTreeMap<String, ServiceName>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtraHost {
    pub name: String,
    pub address: HostAddress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostAddress {
    /// `host-gateway`: the host's address as seen from the container.
    Gateway,
    Ip(IpAddr),
}

/// What a service's name resolves to on its networks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndpointMode {
    /// One virtual IP address, which is load-balanced across the replicas.
    #[default]
    Virtual,
    /// `dnsrr`: the addresses of the replicas.
    Replicas,
}

impl super::TaskSpec {
    /// `HOSTNAME.DOMAINNAME`, if the service has both. Other containers can resolve the service by this name.
    pub fn full_host_name(&self) -> Option<String> {
        Some(format!("{}.{}", self.common_host_name()?, self.names.domainname.as_ref()?))
    }

    /// The DNS names, in lower case, that resolve to the replica with this expanded host name. A host name that all
    /// replicas share is an alias of the service instead.
    pub fn replica_host_names(&self, hostname: Option<&str>) -> Vec<String> {
        let is_alias = |name: &str| self.networks.iter().any(|connection| connection.aliases.contains(name));
        let Some(name) = hostname.filter(|name| self.plain.is_none() && !is_alias(name)) else { return Vec::new() };
        let full_name = self.names.domainname.iter().map(|domain| format!("{name}.{domain}"));
        full_name.chain([name.to_owned()]).map(|name| name.to_ascii_lowercase()).collect()
    }

    /// The hostname that all replicas share. `None` if it has placeholders, because it then differs between replicas.
    pub fn common_host_name(&self) -> Option<&String> {
        self.hostname.as_ref().filter(|name| !super::placeholders::has_any(name))
    }
}
