//! Networks that containers share, and what a container finds there by name.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use serde::{Deserialize, Serialize};

use super::is_default;
use crate::{
    id::{NetworkName, ServiceName},
    subnet::Subnet,
    subnet6::Subnet6,
};

/// What a stack's file calls the network of the services that name none.
pub const DEFAULT_NETWORK: &str = "default";

/// What users want of a network. What they leave open, the controller decides once and keeps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkSpec {
    /// `None`: the controller picks one that no host uses.
    pub subnet: Option<Subnet>,
    /// The host, as its containers see it. `None`: the first address of the subnet.
    pub gateway: Option<Ipv4Addr>,
    /// Where replicas and services get their addresses from; `None`: anywhere in the subnet.
    pub ip_range: Option<Subnet>,
    /// Never given to a container, each by the name of whatever has it.
    pub reserved: BTreeMap<String, Ipv4Addr>,
    /// No way outside, and no name from there.
    pub internal: bool,
    /// `None`: that of the host's uplink.
    pub mtu: Option<u32>,
    /// `None`: its containers have IPv4 alone.
    #[serde(skip_serializing_if = "is_default")]
    pub ipv6: Option<Subnet6>,
    pub labels: BTreeMap<String, String>,
}

/// A container's part in a network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    pub network: NetworkName,
    /// Further names of the service there; several services may share one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub aliases: BTreeSet<String>,
    /// `None`: the controller picks one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub address: Option<Ipv4Addr>,
    /// Its address on the network of the highest one is what the rest of the world is spoken to from. Of equals the first
    /// by name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub gateway_priority: i32,
}

/// What a container finds by name beside the services of its networks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Names {
    #[serde(skip_serializing_if = "is_default")]
    pub domainname: Option<String>,
    /// Lines of its `/etc/hosts`, in order.
    #[serde(skip_serializing_if = "is_default")]
    pub extra_hosts: Vec<ExtraHost>,
    /// Name servers to ask in place of the host's.
    #[serde(skip_serializing_if = "is_default")]
    pub dns: Vec<IpAddr>,
    /// Empty: the host's; a `.` alone: none.
    #[serde(skip_serializing_if = "is_default")]
    pub dns_search: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub dns_options: Vec<String>,
    /// What it alone calls other services of its stack.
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
    /// `host-gateway`: the host, as the container sees it.
    Gateway,
    Ip(IpAddr),
}

/// What a service's name stands for on its networks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndpointMode {
    /// One address, which spreads over the replicas.
    #[default]
    Virtual,
    /// `dnsrr`: the addresses of the replicas.
    Replicas,
}

impl super::TaskSpec {
    /// `HOSTNAME.DOMAINNAME`, if the service has both. Other containers find the service by it.
    pub fn full_host_name(&self) -> Option<String> {
        Some(format!("{}.{}", self.common_host_name()?, self.names.domainname.as_ref()?))
    }

    /// That of all its replicas: one with placeholders differs between them.
    pub fn common_host_name(&self) -> Option<&String> {
        self.hostname.as_ref().filter(|name| !super::placeholders::has_any(name))
    }
}
