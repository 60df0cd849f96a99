//! Makes the surviving end of an idle TCP connection find out that the other end is gone.
//!
//! A reset cannot be sent in the other end's name, because conntrack does not reveal sequence numbers. But an
//! established socket responds to any SYN with an ACK (RFC 5961, 4.2). That ACK works like a keepalive probe: it causes a
//! reset if the connection is gone, and nothing otherwise. The SYN has the ACK flag, so that it never opens a connection.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    os::fd::AsRawFd,
};

use nix::{
    libc::IPPROTO_TCP,
    sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrStorage, sendto, socket},
};
use tracing::debug;

const TCP_HEADER_SIZE: u8 = 20;
const SYN_ACK: u8 = 0x12;
const HOP_LIMIT: u8 = 64;

/// A connection, with the addresses that its surviving end uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Connection {
    pub(super) survivor: SocketAddr,
    pub(super) peer: SocketAddr,
}

/// Sends one packet for each connection, from the calling thread's network namespace.
pub(super) fn trigger(connections: &[Connection]) -> io::Result<()> {
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        let is_in_family = |connection: &&Connection| connection.survivor.is_ipv4() == (family == AddressFamily::Inet);
        let mut connections = connections.iter().filter(is_in_family).peekable();
        if connections.peek().is_none() {
            continue;
        }
        let socket = socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::Raw)?;
        for connection in connections {
            let destination = SockaddrStorage::from(SocketAddr::new(connection.survivor.ip(), 0));
            // The survivor may be gone too by now, and with it the route.
            if let Err(error) = sendto(socket.as_raw_fd(), &connection.packet(), &destination, MsgFlags::MSG_DONTWAIT) {
                debug!(?connection, %error, "cannot trigger a keepalive probe");
            }
        }
    }
    Ok(())
}

impl Connection {
    /// A SYN-ACK from the peer, with its IP header.
    fn packet(&self) -> Vec<u8> {
        let addresses = [octets(self.peer.ip()), octets(self.survivor.ip())].concat();
        let protocol = IPPROTO_TCP as u8;
        let ip_header: &[u8] = match self.survivor {
            // The kernel fills in the length and the checksum.
            SocketAddr::V4(_) => &[0x45, 0, 0, 0, 0, 0, 0, 0, HOP_LIMIT, protocol, 0, 0],
            SocketAddr::V6(_) => &[0x60, 0, 0, 0, 0, TCP_HEADER_SIZE, protocol, HOP_LIMIT],
        };
        let mut segment = [0; TCP_HEADER_SIZE as usize];
        segment[0..2].copy_from_slice(&self.peer.port().to_be_bytes());
        segment[2..4].copy_from_slice(&self.survivor.port().to_be_bytes());
        segment[12..14].copy_from_slice(&[(TCP_HEADER_SIZE / 4) << 4, SYN_ACK]);
        let sum = checksum(&[&addresses[..], &[0, protocol, 0, TCP_HEADER_SIZE], &segment].concat());
        segment[16..18].copy_from_slice(&sum.to_be_bytes());
        [ip_header, &addresses, &segment].concat()
    }
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// The Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.as_chunks().0.iter().copied().map(u16::from_be_bytes);
    !words.fold(0, |sum: u16, word| {
        let (sum, has_carry) = sum.overflowing_add(word);
        sum + u16::from(has_carry)
    })
}
