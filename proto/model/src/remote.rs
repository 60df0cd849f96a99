//! What a node must know of the others, so that its containers, and whoever asks it for a published port, reach what runs
//! there.
//!
//! It follows from what agents report, changes with the health of every replica, and is never stored by the controllers.
//! A session begins with nothing known; later messages say what is new.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::{
    assignment::PublishedPort,
    id::{NetworkName, NodeId, ServiceId, TaskId, Version},
    network::NetworkSettings,
};

/// Beside Roster's TCP port of the same number, and clear of those that hypervisors use for the same.
pub const TUNNEL_PORT: u16 = 7640;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remote {
    /// The cluster's state that this is of.
    pub version: Version,
    pub hosts: Hosts,
    /// Those that `replicas` are on.
    pub networks: BTreeMap<NetworkName, NetworkSettings>,
    /// Those of other nodes that have not ended.
    pub replicas: BTreeMap<TaskId, Arc<RemoteReplica>>,
    /// Those of this node that no other one leads to any more.
    pub forgotten: BTreeSet<TaskId>,
}

/// Where hosts take each other's packets for containers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hosts {
    /// `None`: this one takes no part.
    pub own: Option<Ipv4Addr>,
    /// By which the others know this one. `None` also from controllers that do not tell.
    #[serde(default)]
    pub own_key: Option<TunnelKey>,
    pub others: BTreeMap<NodeId, Host>,
    /// UDP, on all of them.
    pub port: u16,
    /// By WireGuard.
    pub encrypted: bool,
}

/// The public half of a host's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelKey(pub [u8; 32]);

impl Default for Hosts {
    fn default() -> Self {
        Self { own: None, own_key: None, others: BTreeMap::new(), port: TUNNEL_PORT, encrypted: false }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    pub address: Ipv4Addr,
    /// The controller does not hear from it either, or it has no IPv6 to answer by.
    pub silent: bool,
    pub key: Option<TunnelKey>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteReplica {
    pub node: NodeId,
    pub service: ServiceId,
    /// `web.2`
    pub name: Arc<str>,
    pub addresses: BTreeMap<NetworkName, Ipv4Addr>,
    pub standing: Standing,
    pub ports: Vec<PublishedPort>,
    /// To which of its addresses they lead.
    pub published_at: Option<Ipv4Addr>,
}

/// Whether names and published ports lead to a replica. It can be reached by its address all the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// Not running yet, about to stop, or unwell: nothing does.
    Hidden,
    /// Its healthcheck has not succeeded yet: names do where nobody is ready.
    Starting,
    /// Its node is not heard from: what led to it does where nobody is ready.
    Silent,
    Ready,
}

/// Turns what was known into what is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemoteDiff {
    pub version: Version,
    /// `None`: as before. They change seldom, and are few.
    pub hosts: Option<Hosts>,
    pub networks: BTreeMap<NetworkName, NetworkSettings>,
    pub left: BTreeSet<NetworkName>,
    pub replicas: BTreeMap<TaskId, Arc<RemoteReplica>>,
    pub gone: BTreeSet<TaskId>,
    pub forgotten: BTreeSet<TaskId>,
    /// Others lead to them again, or they have ended.
    pub remembered: BTreeSet<TaskId>,
}

impl Remote {
    pub fn apply(&mut self, diff: RemoteDiff) {
        self.version = diff.version;
        if let Some(hosts) = diff.hosts {
            self.hosts = hosts;
        }
        // As long as the diff, not as what is known: thousands of replicas stay as they are.
        diff.left.iter().for_each(|name| _ = self.networks.remove(name));
        self.networks.extend(diff.networks);
        diff.gone.iter().for_each(|task| _ = self.replicas.remove(task));
        self.replicas.extend(diff.replicas);
        diff.remembered.iter().for_each(|task| _ = self.forgotten.remove(task));
        self.forgotten.extend(diff.forgotten);
    }
}

impl RemoteDiff {
    pub fn is_empty(&self) -> bool {
        *self == Self { version: self.version, ..Self::default() }
    }
}
