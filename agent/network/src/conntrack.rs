//! Flows in the kernel's conntrack table, which records where each flow's packets go.
//!
//! NAT rules are evaluated only for a flow's first packet. UDP flows are never closed, so a client that keeps sending
//! from one port would stay bound to its first destination: a removed container, or nothing. Flows are therefore
//! deleted when their rules change, and the next packet creates a new one. TCP connections outlive such changes;
//! [`super::failover`] decides when to delete them.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use nix::{
    errno::Errno,
    libc::{IPPROTO_TCP, IPPROTO_UDP},
};
use roster_model::spec::Protocol;
use rtnetlink::packet_core::{DefaultNla, NLA_F_NESTED, NLM_F_ACK};

use super::{
    netfilter::{IPV4, IPV6, Kind, Netfilter, attribute, nest, nested},
    subnet::Subnet,
};
use crate::ipv6_addresses::stand_in;

/// Address and port of one side.
type End = (IpAddr, u16);

/// A conntrack entry: its original tuple and its reply tuple.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Flow {
    pub(super) from: End,
    pub(super) to: End,
    /// The source of replies: `to`, unless the flow is DNATed.
    pub(super) answers: End,
    /// The destination of replies: `from`, unless the flow is SNATed.
    pub(super) answered: End,
}

/// A published UDP port, against which flows are checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Service {
    /// `None`: every address of the host.
    pub(super) address: Option<IpAddr>,
    pub(super) port: u16,
    pub(super) backends: Vec<(Ipv4Addr, u16)>,
}

impl Flow {
    /// Whether any address of the flow satisfies `is_one`.
    pub(super) fn touches(&self, is_one: impl Fn(Ipv4Addr) -> bool) -> bool {
        [self.from, self.to, self.answers, self.answered].iter().any(|end| is_one(v4(end.0)))
    }

    /// Whether load balancing has sent the flow to one of these containers.
    pub(super) fn is_balanced_to(&self, containers: &BTreeSet<Ipv4Addr>) -> bool {
        self.answers != self.to && containers.contains(&v4(self.answers.0))
    }

    /// Whether the flow is stale: its packets do not go where a new flow's would. `subnets` are the container subnets,
    /// `local` the host's own addresses, and `relay` the port of [`super::relay`].
    pub(super) fn is_misrouted(
        &self,
        services: &[Service],
        subnets: &[Subnet],
        local: &[IpAddr],
        relay: Option<u16>,
    ) -> bool {
        let to = match self.to.0 {
            IpAddr::V4(address) => address,
            IpAddr::V6(address) => stand_in(address),
        };
        let is_published =
            |service: &&Service| service.port == self.to.1 && service.address.is_none_or(|address| address == to);
        let answers = (v4(self.answers.0), self.answers.1);
        // As in the rules, a port bound to one address takes precedence over a wildcard.
        let service = services.iter().filter(is_published).max_by_key(|service| service.address.is_some());
        let is_sent_on = self.answers != self.to && subnets.iter().any(|subnet| subnet.contains(answers.0));
        let is_relayed = self.to.0.is_ipv6() && self.answers != self.to && Some(self.answers.1) == relay;
        match service {
            _ if is_relayed => service.is_none_or(|service| service.backends.is_empty()),
            Some(service) if is_sent_on => !service.backends.contains(&answers),
            Some(service) => {
                let to_host = self.to.0.is_loopback() || local.contains(&self.to.0);
                to_host && self.answers == self.to && !service.backends.is_empty()
            }
            None => is_sent_on,
        }
    }

    fn read(entry: &[u8]) -> Option<Self> {
        let end = |tuple, [v4, v6]: [u16; 2], port| {
            let v6 = || Some(Ipv6Addr::from(<[u8; 16]>::try_from(nested(entry, &[tuple, CTA_TUPLE_IP, v6])?).ok()?));
            let address = match nested(entry, &[tuple, CTA_TUPLE_IP, v4]) {
                Some(v4) => Ipv4Addr::from(<[u8; 4]>::try_from(v4).ok()?).into(),
                None => v6()?.into(),
            };
            let port: [u8; 2] = nested(entry, &[tuple, CTA_TUPLE_PROTO, port])?.try_into().ok()?;
            Some((address, u16::from_be_bytes(port)))
        };
        Some(Self {
            from: end(CTA_TUPLE_ORIG, CTA_IP_SRC, CTA_PROTO_SRC_PORT)?,
            to: end(CTA_TUPLE_ORIG, CTA_IP_DST, CTA_PROTO_DST_PORT)?,
            answers: end(CTA_TUPLE_REPLY, CTA_IP_SRC, CTA_PROTO_SRC_PORT)?,
            answered: end(CTA_TUPLE_REPLY, CTA_IP_DST, CTA_PROTO_DST_PORT)?,
        })
    }
}

// linux/netfilter/nfnetlink.h and nfnetlink_conntrack.h.
const NFNL_SUBSYS_CTNETLINK: u16 = 1;
const GET: Kind = Kind { subsystem: NFNL_SUBSYS_CTNETLINK, message: 1 };
const DELETE: Kind = Kind { subsystem: NFNL_SUBSYS_CTNETLINK, message: 2 };
const GET_STATS: Kind = Kind { subsystem: NFNL_SUBSYS_CTNETLINK, message: 5 };
const CTA_STATS_GLOBAL_ENTRIES: u16 = 1;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_STATUS: u16 = 3;
const CTA_PROTOINFO: u16 = 4;
const CTA_ID: u16 = 12;
const CTA_ZONE: u16 = 18;
const CTA_FILTER: u16 = 25;
const CTA_STATUS_MASK: u16 = 26;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
/// The attribute types for IPv4 and IPv6.
const CTA_IP_SRC: [u16; 2] = [1, 3];
const CTA_IP_DST: [u16; 2] = [2, 4];
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;
const CTA_PROTOINFO_TCP: u16 = 1;
const CTA_PROTOINFO_TCP_STATE: u16 = 1;
/// ESTABLISHED, FIN_WAIT and CLOSE_WAIT (linux/netfilter/nf_conntrack_tcp.h).
const OPEN_TCP_STATES: [u8; 3] = [3, 4, 5];
const CTA_FILTER_ORIG_FLAGS: u16 = 1;
/// In CTA_FILTER_ORIG_FLAGS: the protocol's number must match.
const FILTER_PROTO_NUM: u32 = 1 << 3;
/// In CTA_STATUS (linux/netfilter/nf_conntrack_common.h).
const IPS_SEEN_REPLY: u32 = 1 << 1;

/// The kind of entries that a scan covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Filter {
    Udp,
    Tcp,
    /// TCP connections whose server has not replied.
    PendingTcp,
}

impl Filter {
    fn protocol(self) -> u8 {
        (if self == Self::Udp { IPPROTO_UDP } else { IPPROTO_TCP }) as u8
    }

    /// Keeps the kernel from sending the whole table. Kernels before 5.15 ignore some or all of these attributes.
    fn attributes(self) -> Vec<DefaultNla> {
        let number = DefaultNla::new(CTA_PROTO_NUM, vec![self.protocol()]);
        let flags = DefaultNla::new(CTA_FILTER_ORIG_FLAGS, FILTER_PROTO_NUM.to_ne_bytes().to_vec());
        let mut attributes = vec![nest(CTA_TUPLE_ORIG, [nest(CTA_TUPLE_PROTO, [number])]), nest(CTA_FILTER, [flags])];
        if self == Self::PendingTcp {
            let status = [(CTA_STATUS, 0), (CTA_STATUS_MASK, IPS_SEEN_REPLY)];
            attributes.extend(status.map(|(kind, bits)| DefaultNla::new(kind, bits.to_be_bytes().to_vec())));
        }
        attributes
    }

    fn matches(self, entry: &[u8]) -> bool {
        let status = || attribute(entry, CTA_STATUS)?.try_into().ok().map(u32::from_be_bytes);
        nested(entry, &[CTA_TUPLE_ORIG, CTA_TUPLE_PROTO, CTA_PROTO_NUM]) == Some(&[self.protocol()])
            && (self != Self::PendingTcp || status().is_some_and(|status| status & IPS_SEEN_REPLY == 0))
    }
}

/// An entry that a scan has found.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) flow: Flow,
    /// It is a TCP connection on which at least one end may still wait for data.
    pub(super) is_open: bool,
    filter: Filter,
    family: u8,
    /// The reply tuple and the ID, because the client may reuse its port before the deletion. The ID is a hash of the
    /// original tuple and the entry's memory address, so the next flow often has the same one. Only the reply tuple
    /// shows that this flow has another backend.
    key: Vec<DefaultNla>,
}

impl Entry {
    /// Returns whether the entry was deleted.
    fn delete(&self, socket: &Netfilter) -> io::Result<bool> {
        // A reply may have arrived since the scan, and deleting the entry would then reset the connection.
        if self.filter == Filter::PendingTcp && !self.filter.matches(&socket.ask(GET, 0, self.family, &self.key)?) {
            return Ok(false);
        }
        socket.ask(DELETE, NLM_F_ACK, self.family, &self.key).map(|_| true)
    }
}

/// Deletes the UDP flows that `which` selects and returns their number. Blocks for a scan of the whole conntrack table,
/// or two scans if `with_six` is set.
pub(super) fn end(socket: &Netfilter, with_six: bool, which: impl Fn(&Flow) -> bool) -> io::Result<usize> {
    delete(socket, &scan(socket, Filter::Udp, with_six, which)?)
}

/// The entries that `which` selects. Blocks like [`end`].
pub(super) fn scan(
    socket: &Netfilter,
    filter: Filter,
    with_ipv6: bool,
    which: impl Fn(&Flow) -> bool,
) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    // A dump walks the hash table that all namespaces share, even if this one has no entry.
    if attribute(&socket.ask(GET_STATS, 0, IPV4, &[])?, CTA_STATS_GLOBAL_ENTRIES) == Some(&[0; 4]) {
        return Ok(entries);
    }
    for family in [IPV4].into_iter().chain(with_ipv6.then_some(IPV6)) {
        socket.dump(GET, family, &filter.attributes(), |entry| {
            if filter.matches(entry)
                && let Some(flow) = Flow::read(entry).filter(&which)
            {
                let copy = |kind| Some(DefaultNla::new(nesting(kind), attribute(entry, kind)?.to_vec()));
                let key = [CTA_TUPLE_REPLY, CTA_ZONE, CTA_ID].into_iter().filter_map(copy).collect();
                let state = nested(entry, &[CTA_PROTOINFO, CTA_PROTOINFO_TCP, CTA_PROTOINFO_TCP_STATE]);
                let is_open = matches!(state, Some([state]) if OPEN_TCP_STATES.contains(state));
                entries.push(Entry { flow, is_open, filter, family, key });
            }
        })?;
    }
    Ok(entries)
}

/// Deletes the entries that still exist, and returns their number.
pub(super) fn delete(socket: &Netfilter, entries: &[Entry]) -> io::Result<usize> {
    let mut ended = 0;
    for entry in entries {
        match entry.delete(socket) {
            Ok(is_deleted) => ended += usize::from(is_deleted),
            Err(error) if error.raw_os_error() == Some(Errno::ENOENT as i32) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(ended)
}

/// The client's original destination, before DNAT sent it to this server.
pub(super) fn meant(socket: &Netfilter, protocol: Protocol, client: SocketAddr, server: SocketAddr) -> io::Result<End> {
    let address = |[v4, v6]: [u16; 2], end: SocketAddr| match end.ip() {
        IpAddr::V4(address) => DefaultNla::new(v4, address.octets().to_vec()),
        IpAddr::V6(address) => DefaultNla::new(v6, address.octets().to_vec()),
    };
    let port = |kind, end: SocketAddr| DefaultNla::new(kind, end.port().to_be_bytes().to_vec());
    let number = if protocol == Protocol::Udp { IPPROTO_UDP } else { IPPROTO_TCP };
    let number = DefaultNla::new(CTA_PROTO_NUM, vec![number as u8]);
    let reply = [
        nest(CTA_TUPLE_IP, [address(CTA_IP_SRC, server), address(CTA_IP_DST, client)]),
        nest(CTA_TUPLE_PROTO, [number, port(CTA_PROTO_SRC_PORT, server), port(CTA_PROTO_DST_PORT, client)]),
    ];
    let entry = socket.ask(GET, 0, if client.is_ipv4() { IPV4 } else { IPV6 }, &[nest(CTA_TUPLE_REPLY, reply)])?;
    Flow::read(&entry).map(|flow| flow.to).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// The IPv4 address embedded at the end of a container's IPv6 address. Meaningless for other IPv6 addresses.
pub(super) fn v4(address: IpAddr) -> Ipv4Addr {
    match address {
        IpAddr::V4(address) => address,
        IpAddr::V6(address) => Ipv4Addr::from(u128::from(address) as u32),
    }
}

fn nesting(kind: u16) -> u16 {
    if kind == CTA_TUPLE_REPLY { kind | NLA_F_NESTED } else { kind }
}
