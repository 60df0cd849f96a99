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

/// Where this host's round robins start. The hosts start evenly apart, so that their first connections reach different
/// backends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StartPosition {
    host_index: usize,
    other_hosts: usize,
}

impl StartPosition {
    pub(crate) fn new(remote_hosts: &RemoteHosts) -> Self {
        let host_index = remote_hosts.own.map_or(0, |own| remote_hosts.hosts.range(..own).count());
        Self { host_index, other_hosts: remote_hosts.hosts.len() }
    }

    fn first_backend(self, backends: usize) -> usize {
        let hosts = self.other_hosts + 1;
        if backends < hosts { self.host_index % backends } else { self.host_index * backends / hosts }
    }
}

impl Nat {
    /// The statements that send a connection to one of the backends, one for each rule. Without backends, it waits.
    pub(crate) fn balance(mut backends: Vec<Backend>, affinity: bool, start_position: StartPosition) -> Vec<Self> {
        if backends.len() < 2 {
            return vec![backends.pop().map_or(Self::Drop, Self::To)];
        }
        let first = if affinity { 0 } else { start_position.first_backend(backends.len()) };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_start_evenly_apart() {
        let starts =
            |backends| [0, 1, 2].map(|host_index| StartPosition { host_index, other_hosts: 2 }.first_backend(backends));
        assert_eq!([2, 3, 8, 12].map(starts), [[0, 1, 0], [0, 1, 2], [0, 2, 5], [0, 4, 8]]);
    }
}
