//! The NAT statements that load-balance published ports and virtual addresses.
//!
//! A transaction is not atomic for a packet that is being evaluated while it commits: the packet keeps the old rules,
//! but its lookups see the new elements of sets and maps. The map of a deleted rule is then empty, and a new element may
//! lead to a chain that has no rules yet. Such a packet would get no DNAT, and its connection would be refused. So a
//! change of backends replaces only the rules of an existing chain, and the last of them needs no lookup.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
};

use super::batch::{self, AFFINITY_SEED, Expressions, Table};
use crate::directory::RemoteHosts;

/// An address and a port. `None` keeps the packet's port.
pub(crate) type Backend = (IpAddr, Option<u16>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Nat {
    To(Backend),
    /// Round robin, or by client address.
    Balance {
        backends: Vec<Backend>,
        affinity: bool,
    },
    /// To this port of the host.
    Redirect(u16),
    /// Drops the first packet of a connection, so that its client tries again.
    Drop,
}

/// Where this host's round robin starts: its index among the cluster's hosts. If all started at the same backend, that
/// one would get the first connection through every host.
pub(crate) fn start_position(remote_hosts: &RemoteHosts) -> usize {
    remote_hosts.own.map_or(0, |own| remote_hosts.hosts.range(..own).count())
}

impl Nat {
    /// The statements that send a connection to one of the backends, one for each rule. Without backends, it waits.
    pub(crate) fn balance(mut backends: Vec<Backend>, affinity: bool, start_position: usize) -> Vec<Self> {
        if backends.len() < 2 {
            return vec![backends.pop().map_or(Self::Drop, Self::To)];
        }
        let first = if affinity { 0 } else { start_position % backends.len() };
        backends.rotate_left(first);
        let fallback = Self::To(backends[0]);
        vec![Self::Balance { backends, affinity }, fallback]
    }

    pub(crate) fn encode(&self, table: &mut Table<'_>) -> Expressions {
        match self {
            Self::To((address, port)) => table.dnat(*address, *port),
            Self::Balance { backends, affinity } => table.balance(backends, *affinity),
            Self::Redirect(port) => batch::redirect(*port),
            Self::Drop => batch::drop_packet(),
        }
    }
}

impl fmt::Display for Nat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::To((address, None)) => write!(f, "dnat to {address}"),
            Self::To((address, Some(port))) => write!(f, "dnat to {}", SocketAddr::new(*address, *port)),
            Self::Redirect(port) => write!(f, "redirect to :{port}"),
            Self::Drop => f.write_str("drop"),
            Self::Balance { backends, affinity } => {
                let entry = |(index, (address, port)): (usize, &Backend)| match port {
                    Some(port) => format!("{index} : {address} . {port}"),
                    None => format!("{index} : {address}"),
                };
                let map = backends.iter().enumerate().map(entry).collect::<Vec<_>>().join(", ");
                let (count, ip) = (backends.len(), if backends[0].0.is_ipv4() { "ip" } else { "ip6" });
                match affinity {
                    true => write!(f, "dnat to jhash {ip} saddr mod {count} seed {AFFINITY_SEED:#x} map {{ {map} }}"),
                    false => write!(f, "dnat to numgen inc mod {count} map {{ {map} }}"),
                }
            }
        }
    }
}
