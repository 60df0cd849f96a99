//! The addresses at which nodes connect to each other to copy images and volumes.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use roster_controller_core::state::ClusterState;
use roster_model::id::NodeId;

/// Maximum addresses per node; they are tried concurrently.
const ADDRESSES: usize = 4;

/// The node's addresses, starting with the one through which its containers are reached.
pub(crate) fn peer_addresses(state: &ClusterState, node: &NodeId, port: u16) -> Vec<String> {
    let Some(node) = state.nodes.get(node) else { return Vec::new() };
    let reported = node.description.addresses.iter().filter_map(|address| address.parse::<IpAddr>().ok());
    let all = node.description.tunnel.map(IpAddr::V4).into_iter().chain(reported);
    let mut seen = BTreeSet::new();
    let new = all.filter(|address| seen.insert(*address));
    new.take(ADDRESSES).map(|address| SocketAddr::new(address, port).to_string()).collect()
}
