//! Lists the TCP sockets of the calling thread's network namespace with sock_diag(7).

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use nix::libc::{AF_INET, IPPROTO_TCP, NETLINK_SOCK_DIAG};
use rtnetlink::packet_core::NLM_F_DUMP;

use crate::{
    netfilter::attribute,
    netlink::synchronous::{Socket, request},
};

// linux/net/tcp_states.h.
pub(crate) const TCP_ESTABLISHED: u8 = 1;
pub(crate) const TCP_FIN_WAIT1: u8 = 4;
pub(crate) const TCP_CLOSE_WAIT: u8 = 8;
pub(crate) const TCP_LISTEN: u8 = 10;

// linux/sock_diag.h and inet_diag.h.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const SOCKET_ID_SIZE: usize = 48;
const MESSAGE_SIZE: usize = 72;
const INET_DIAG_INFO: u16 = 2;
const INET_DIAG_SKV6ONLY: u16 = 11;

// linux/tcp.h and net/tcp.h.
const TCPI_OPT_TIMESTAMPS: u8 = 1;
const TCPOLEN_TSTAMP_ALIGNED: u32 = 12;

/// Fields of struct inet_diag_msg.
pub(crate) struct TcpSocket<'a> {
    pub(crate) state: u8,
    pub(crate) local: SocketAddr,
    pub(crate) peer: SocketAddr,
    pub(crate) unread_bytes: u32,
    pub(crate) cookie: u64,
    attributes: &'a [u8],
}

/// Fields of struct tcp_info. The times have the resolution of a kernel tick, which is 1 to 10 ms.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TcpInfo {
    /// The maximum size of the segments that it sends, including the TCP options in each.
    pub(crate) mss: u32,
    pub(crate) unacked_segments: u32,
    pub(crate) since_data_sent: Duration,
    pub(crate) since_data_received: Duration,
    pub(crate) since_ack_received: Duration,
    pub(crate) bytes_received: u64,
    pub(crate) segments_sent: u32,
    pub(crate) segments_received: u32,
    pub(crate) unsent_bytes: u32,
    pub(crate) data_segments_received: u32,
    pub(crate) data_segments_sent: u32,
}

/// Calls `each` for the sockets of an address family that are in one of the states.
pub(crate) fn dump(family: i32, states: &[u8], mut each: impl FnMut(TcpSocket<'_>)) -> io::Result<()> {
    // struct inet_diag_req_v2.
    let header = [family as u8, IPPROTO_TCP as u8, 1 << (INET_DIAG_INFO - 1), 0];
    let states: u32 = states.iter().map(|state| 1u32 << state).sum();
    let filter = [&header[..], &states.to_ne_bytes(), &[0; SOCKET_ID_SIZE]].concat();
    let netlink = Socket::open(NETLINK_SOCK_DIAG)?;
    netlink.send(&request(SOCK_DIAG_BY_FAMILY, NLM_F_DUMP, &filter))?;
    netlink.receive(true, |message| {
        if let Some(socket) = TcpSocket::parse(message) {
            each(socket);
        }
    })
}

impl<'a> TcpSocket<'a> {
    fn parse(message: &'a [u8]) -> Option<Self> {
        let (fields, attributes) = message.split_at_checked(MESSAGE_SIZE)?;
        let length = if i32::from(fields[0]) == AF_INET { 4 } else { 16 };
        let address = |port: usize, ip: usize| {
            let port = u16::from_be_bytes([fields[port], fields[port + 1]]);
            Some(SocketAddr::new(ip_address(&fields[ip..ip + length])?, port))
        };
        let (local, peer) = (address(4, 8)?, address(6, 24)?);
        let cookie = u64::from_ne_bytes(*fields[44..].first_chunk()?);
        Some(Self { state: fields[1], local, peer, unread_bytes: u32_at(fields, 56)?, cookie, attributes })
    }

    pub(crate) fn is_ipv6_only(&self) -> bool {
        attribute(self.attributes, INET_DIAG_SKV6ONLY) == Some(&[1])
    }

    pub(crate) fn info(&self) -> Option<TcpInfo> {
        let info = attribute(self.attributes, INET_DIAG_INFO)?;
        let millis_at = |offset| Some(Duration::from_millis(u32_at(info, offset)?.into()));
        let option_bytes = if info.get(5)? & TCPI_OPT_TIMESTAMPS == 0 { 0 } else { TCPOLEN_TSTAMP_ALIGNED };
        Some(TcpInfo {
            mss: u32_at(info, 16)? + option_bytes,
            unacked_segments: u32_at(info, 24)?,
            since_data_sent: millis_at(44)?,
            since_data_received: millis_at(52)?,
            since_ack_received: millis_at(56)?,
            bytes_received: u64::from_ne_bytes(*info.get(128..)?.first_chunk()?),
            segments_sent: u32_at(info, 136)?,
            segments_received: u32_at(info, 140)?,
            unsent_bytes: u32_at(info, 144)?,
            data_segments_received: u32_at(info, 152)?,
            data_segments_sent: u32_at(info, 156)?,
        })
    }
}

fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(*bytes.get(offset..)?.first_chunk()?))
}

pub(crate) fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}
