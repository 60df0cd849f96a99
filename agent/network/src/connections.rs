//! Finds a server's requests in flight from its TCP sockets: a client that has sent data last waits for a response.
//!
//! No packet is inspected, so this works with the fast path, and for requests that began before the first call.

use std::{
    cmp::Ordering,
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use nix::libc::{AF_INET, AF_INET6};
use roster_model::spec::RequestBalancing;
use roster_proxy::WEBSOCKET_MSS;

use crate::sock_diag::{self, TCP_CLOSE_WAIT, TCP_ESTABLISHED, TCP_FIN_WAIT1, TCP_LISTEN, TcpInfo};

/// The client's SYN and its first ACK.
const HANDSHAKE_SEGMENTS: u32 = 2;
/// Any server acknowledges the segments of a first request, which are usually its headers and its body.
const MAX_INITIAL_ACKS: u32 = 2;
/// Linux sends a bare ACK if there is no data to send within this time.
const ACK_DELAY: Duration = Duration::from_millis(40);

/// The shortest HTTP/1.1 request. Without TLS, replies to pings and window updates are shorter.
pub const MIN_REQUEST_BYTES: u64 = 27;

/// A connection that a client outside the network namespace has opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InboundConnection {
    /// The server has sent nothing since the client's last data. The connection may still be in the accept queue.
    pub awaits_response: bool,
    /// The client has sent data and a FIN. It has either given up, or waits with a half-closed connection.
    pub is_half_closed: bool,
    /// The server has sent data at some time.
    pub has_responded: bool,
    /// The server has certainly sent data since the client's last. If both sent within one tick, that may be unknown.
    pub has_server_sent_last: bool,
    /// The kernel has yet to send a part of a response.
    pub is_sending: bool,
    /// The time since the client's last data, or else since it connected.
    pub request_age: Duration,
    /// The time since the server's last data, or else since the client connected.
    pub response_age: Duration,
    /// The socket's cookie, which identifies it among those of its network namespace.
    pub id: u64,
    pub bytes_received: u64,
    pub data_segments_sent: u32,
    /// An HTTP proxy holds it open. Once the replica has left load balancing, that means a request in flight.
    pub is_from_proxy: bool,
    /// An HTTP proxy has opened it for a WebSocket. One that has passed no proxy is not recognized.
    pub is_websocket: bool,
}

/// The connections that the hosts' HTTP proxies make to one container. The default matches none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProxyClients {
    pub(crate) addresses: BTreeSet<Ipv4Addr>,
    pub(crate) ports: RequestBalancing,
}

impl ProxyClients {
    fn contains(&self, peer: IpAddr, port: u16) -> bool {
        matches!(peer.to_canonical(), IpAddr::V4(peer) if self.addresses.contains(&peer)) && self.ports.covers(port)
    }
}

/// The connections to the listening ports of the calling thread's network namespace.
pub fn inbound_connections(proxies: &ProxyClients) -> io::Result<Vec<InboundConnection>> {
    let mut connections = Vec::new();
    for family in [AF_INET, AF_INET6] {
        let mut ports = BTreeSet::new();
        sock_diag::dump(family, &[TCP_LISTEN], |listener| {
            if !listener.local.ip().is_loopback() {
                ports.insert(listener.local.port());
            }
        })?;
        // The next dump scans the connections of the whole host.
        if ports.is_empty() {
            continue;
        }
        sock_diag::dump(family, &[TCP_ESTABLISHED, TCP_FIN_WAIT1, TCP_CLOSE_WAIT], |socket| {
            let is_local = socket.peer.ip() == socket.local.ip() || socket.peer.ip().to_canonical().is_loopback();
            if ports.contains(&socket.local.port())
                && !is_local
                && let Some(info) = socket.info()
            {
                let has_request = socket.unread_bytes > 0 || has_client_sent_last(&info);
                connections.push(InboundConnection {
                    awaits_response: socket.state == TCP_ESTABLISHED && has_request,
                    is_half_closed: socket.state == TCP_CLOSE_WAIT && info.data_segments_received > 0,
                    has_responded: info.data_segments_sent > 0,
                    has_server_sent_last: socket.unread_bytes == 0 && has_server_sent_last(&info),
                    response_age: info.since_data_sent,
                    data_segments_sent: info.data_segments_sent,
                    is_sending: info.unsent_bytes > 0,
                    request_age: info.since_data_received,
                    id: socket.cookie,
                    bytes_received: info.bytes_received,
                    is_from_proxy: socket.state == TCP_ESTABLISHED
                        && proxies.contains(socket.peer.ip(), socket.local.port()),
                    is_websocket: info.mss == WEBSOCKET_MSS,
                });
            }
        })?;
    }
    Ok(connections)
}

fn has_server_sent_last(info: &TcpInfo) -> bool {
    match info.since_data_sent.cmp(&info.since_data_received) {
        _ if info.data_segments_sent == 0 => false,
        Ordering::Less => true,
        Ordering::Greater => false,
        // A proxy's first request precedes all responses, and a further one would have acknowledged the last.
        Ordering::Equal => info.data_segments_received == 1 || info.since_ack_received < info.since_data_received,
    }
}

fn has_client_sent_last(info: &TcpInfo) -> bool {
    if info.data_segments_received == 0 || info.data_segments_sent == 0 {
        return info.data_segments_received > 0;
    }
    match info.since_data_received.cmp(&info.since_data_sent) {
        Ordering::Less => true,
        Ordering::Greater => false,
        // Within one tick, either the server responded or the client sent its next request. A request would have
        // acknowledged the response.
        Ordering::Equal if info.unacked_segments > 0 || info.since_ack_received < info.since_data_received => false,
        Ordering::Equal => usually_waits_for_server(info),
    }
}

/// Judges from the connection's history: a side that reacts at once sends its ACKs with data, and a slow one sends bare
/// ACKs. Both send bare ACKs at first, so a connection counts as idle until it has had a few requests.
fn usually_waits_for_server(info: &TcpInfo) -> bool {
    let (received, sent) = (info.data_segments_received, info.data_segments_sent);
    let server_acks = info.segments_sent.wrapping_sub(sent);
    let client_acks = info.segments_received.wrapping_sub(received).saturating_sub(HANDSHAKE_SEGMENTS);
    let is_client_fast = client_acks < sent.min(received);
    let is_server_slow = server_acks > sent && server_acks >= received;
    // Long responses get bare ACKs from any client.
    let has_slow_long_responses = sent > received && server_acks >= received && received > MAX_INITIAL_ACKS;
    // TCP keepalive probes add bare ACKs on both sides, so then only the difference shows a slow server.
    let has_excess_acks = server_acks > received
        && received <= sent.saturating_add(1)
        && server_acks.saturating_sub(client_acks) > received / 2;
    is_client_fast && (is_server_slow || info.since_data_received < ACK_DELAY)
        || has_slow_long_responses
        || has_excess_acks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keepalive_probes_do_not_hide_a_waiting_client() {
        let waiting = TcpInfo {
            since_data_received: Duration::from_millis(788),
            segments_sent: 57,
            segments_received: 41,
            data_segments_sent: 19,
            data_segments_received: 20,
            ..TcpInfo::default()
        };
        assert!(usually_waits_for_server(&waiting));
        assert!(!usually_waits_for_server(&TcpInfo { segments_received: 60, ..waiting }));
    }

    #[test]
    fn acknowledgements_decide_when_both_sides_sent_within_one_tick() {
        let age = Duration::from_millis(500);
        let tied = TcpInfo {
            since_data_sent: age,
            since_data_received: age,
            since_ack_received: age,
            data_segments_sent: 5,
            data_segments_received: 5,
            ..TcpInfo::default()
        };
        let slow_server = TcpInfo { segments_sent: 11, segments_received: 8, ..tied };
        assert!(has_client_sent_last(&slow_server));
        assert!(!has_server_sent_last(&tied));
        assert!(has_server_sent_last(&TcpInfo { since_ack_received: age / 2, ..tied }));
        assert!(has_server_sent_last(&TcpInfo { data_segments_received: 1, ..tied }));
        assert!(!has_client_sent_last(&TcpInfo { since_ack_received: age / 2, ..slow_server }));
        let long_responses = TcpInfo { data_segments_sent: 50, segments_sent: 55, segments_received: 30, ..tied };
        assert!(has_client_sent_last(&long_responses));
        assert!(!has_client_sent_last(&TcpInfo { segments_sent: 6, ..slow_server }), "idle after a burst");
        let after_posts = TcpInfo { data_segments_received: 10, segments_received: 15, ..slow_server };
        assert!(!has_client_sent_last(&after_posts), "a fast server acknowledges the headers of each POST");
        let after_one_post = TcpInfo {
            data_segments_received: 2,
            data_segments_sent: 1,
            segments_sent: 3,
            segments_received: 5,
            ..tied
        };
        assert!(!has_client_sent_last(&after_one_post));
        assert!(!has_client_sent_last(&TcpInfo { unacked_segments: 1, ..slow_server }));
        let idle_client = TcpInfo { segments_sent: 6, segments_received: 12, ..tied };
        assert!(!has_client_sent_last(&idle_client));
        assert!(has_client_sent_last(&TcpInfo { since_data_sent: age * 2, ..idle_client }));
    }
}
