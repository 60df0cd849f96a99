//! DNS for containers on networks: the embedded DNS server at 127.0.0.11.
//!
//! One process serves all of a host's containers. The agent starts it, and like the shims it outlives the agent: while
//! no agent runs, it keeps serving from the files written last. The agent writes these files and the server reads them:
//!
//! * `networks/NAME`: the records of that network ([`Zone`]). Written on every change, including health changes.
//! * `containers/TASK`: one container's DNS settings ([`DnsClient`]), and `addresses/ADDRESS`, a symlink to it for each of
//!   the container's addresses. Written before the container starts.
//! * `addresses/GATEWAY`: the DNS settings of host-network containers that use a network's names. They all have the
//!   host's address, so they are distinguished by the gateway that they query.
//!
//! The server listens in the router's namespace ([`super::router`]), so it occupies port 53 neither on the host nor in
//! a container, and the host's firewall cannot block it. It forwards queries from the host's namespace, so any resolver
//! that the host uses, even on loopback or over IPv6, also works for containers.

mod answer;
pub(super) mod files;
mod lookup;
pub(super) mod process;
mod server;
mod upstream;

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use roster_model::{
    id::{NetworkName, StackName},
    network::NetworkSettings,
    subnet6::Subnet6,
};
use serde::{Deserialize, Serialize};

pub use self::server::{ServeError, serve};

/// The DNS server's address in containers. The same as in Docker, because nginx configs and others hardcode it.
pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// The DNS records of one network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Zone {
    /// The network's subnets, as (first address, prefix length). Reverse lookups in them are never forwarded.
    pub(super) ranges: Vec<(Ipv4Addr, u8)>,
    /// The IPv6 subnet to which each IPv4 address is mapped.
    #[serde(default)]
    pub(super) ipv6: Option<Subnet6>,
    /// Keyed by lower-case name. Several stacks may use the same name.
    pub(super) names: BTreeMap<Arc<str>, Vec<Entry>>,
    /// Reverse records: the name of each address.
    pub(super) hosts: BTreeMap<Ipv4Addr, Arc<str>>,
    /// Reverse records that take precedence: the replicas' templated host names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) host_names: BTreeMap<Ipv4Addr, Arc<str>>,
}

/// The addresses that a name resolves to within one stack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) stack: StackName,
    pub(super) addresses: Vec<Ipv4Addr>,
    /// The addresses do not change during the service's lifetime.
    pub(super) stable: bool,
}

/// The DNS settings of one container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DnsClient {
    pub(super) stack: String,
    /// Its own addresses.
    pub(super) addresses: Vec<Ipv4Addr>,
    /// The container's networks, starting with that of its default route. The server needs only their names.
    pub(super) networks: Vec<(NetworkName, NetworkSettings)>,
    /// All of its networks are internal, so its queries are never forwarded.
    pub(super) internal: bool,
    /// Aliases (`links`) for other services of its stack, visible only to this container.
    pub(super) links: BTreeMap<String, String>,
    /// Upstream servers to use instead of the host's DNS servers.
    pub(super) servers: Vec<IpAddr>,
}
