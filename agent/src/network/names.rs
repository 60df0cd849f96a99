//! Names in containers that are on networks: the name server at 127.0.0.11.
//!
//! One process for all of a host's containers, started by the agent and outliving it as shims do: while no agent runs, it
//! goes on answering from the files that the last one wrote. The agent writes, the server reads:
//!
//! * `networks/NAME`: who is found on that network ([`Zone`]). Written when that changes, health included.
//! * `containers/TASK`: how one container asks ([`Asker`]), and `addresses/ADDRESS`, a link to it for each of its
//!   addresses. Written before the container begins.
//! * `addresses/GATEWAY`: how the guests of a network ask, containers on the host's own. They all have the host's address,
//!   and are told apart by the gateway that they ask.
//!
//! The server listens in the router's namespace ([`super::router`]), so it is in nobody's way on port 53, neither on the
//! host nor in a container, and no firewall of the host stands before it. It asks others from the host's own namespace, so
//! whatever resolver the host has, on loopback or by IPv6, serves its containers too.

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

/// Where containers ask, as in Docker: files of nginx and others have it written down.
pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// Who is found on one network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Zone {
    /// Subnets, each as its first address and its prefix: whose addresses nobody outside can name.
    pub(super) ranges: Vec<(Ipv4Addr, u8)>,
    /// Where each address has its twin.
    #[serde(default)]
    pub(super) ipv6: Option<Subnet6>,
    /// By name in lower case. Several stacks may use the same one.
    pub(super) names: BTreeMap<Arc<str>, Vec<Entry>>,
    /// What an address is called.
    pub(super) hosts: BTreeMap<Ipv4Addr, Arc<str>>,
}

/// What a name stands for, as one stack uses it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) stack: StackName,
    pub(super) addresses: Vec<Ipv4Addr>,
    /// They stay what they are for as long as the service does.
    pub(super) stable: bool,
}

/// How one container asks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Asker {
    pub(super) stack: String,
    /// Its own addresses.
    pub(super) addresses: Vec<Ipv4Addr>,
    /// The networks it is on, that of its default route first. The server needs their names alone.
    pub(super) networks: Vec<(NetworkName, NetworkSettings)>,
    /// All of them are internal: it asks nobody outside.
    pub(super) internal: bool,
    /// What it alone calls other services of its stack.
    pub(super) links: BTreeMap<String, String>,
    /// Whom to ask in place of the host's name servers.
    pub(super) servers: Vec<IpAddr>,
}
