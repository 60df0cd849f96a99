//! The datagrams of discovery, which are not authenticated.

use std::net::SocketAddr;

use prost::Message as _;
use roster_proto::wire;

use crate::hints::Hint;

/// Queries are padded to this size, which no answer reaches.
pub(crate) const QUERY_SIZE: usize = 1024;
const MAX_ADDRESSES: usize = 16;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) is_answer: bool,
    pub(crate) controllers: Vec<Hint>,
}

impl Message {
    pub(crate) fn encode(&self, cluster: &str) -> Vec<u8> {
        let controllers = (self.controllers.iter().filter(|hint| is_allowed(hint)).take(MAX_ADDRESSES))
            .filter_map(|hint| Some(wire::Whereabouts { controller: hint.controller?, address: hint.address.clone() }))
            .collect();
        let message = wire::DiscoveryMessage { cluster: cluster.to_owned(), is_answer: self.is_answer, controllers };
        let mut datagram = message.encode_length_delimited_to_vec();
        if !self.is_answer {
            datagram.resize(QUERY_SIZE, 0);
        }
        datagram
    }

    /// `None` for anything but a message of `cluster`.
    pub(crate) fn decode(datagram: &[u8], cluster: &str) -> Option<Self> {
        let message = wire::DiscoveryMessage::decode_length_delimited(datagram).ok()?;
        if message.cluster != cluster || !message.is_answer && datagram.len() < QUERY_SIZE {
            return None;
        }
        let hints =
            message.controllers.into_iter().map(|it| Hint { controller: Some(it.controller), address: it.address });
        Some(Self { is_answer: message.is_answer, controllers: hints.filter(is_allowed).collect() })
    }
}

/// Names are not allowed, so that a datagram cannot cause DNS queries.
fn is_allowed(hint: &Hint) -> bool {
    hint.address.parse().is_ok_and(|address| is_other_host(&address) && address.to_string() == hint.address)
}

pub(crate) fn is_other_host(address: &SocketAddr) -> bool {
    let SocketAddr::V4(address) = address else { return false };
    let ip = address.ip();
    !(ip.is_loopback() || ip.is_unspecified() || ip.is_link_local() || ip.is_multicast() || ip.is_broadcast())
}
