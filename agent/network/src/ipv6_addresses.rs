//! Whether the host has IPv6, and the addresses that are derived from others.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    path::Path,
};

use roster_model::subnet6::Subnet6;

pub(super) const SETTINGS: &str = "/proc/sys/net/ipv6/conf";

/// A host's link-local address in the tunnel, used as the next hop.
pub(super) fn next_hop(host: Ipv4Addr) -> Ipv6Addr {
    const LINK_LOCAL: Subnet6 = Subnet6::new_unchecked(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 64);
    LINK_LOCAL.of(host)
}

/// Whether this host's kernel supports IPv6.
pub fn has_ipv6() -> bool {
    Path::new(SETTINGS).exists()
}

/// The subnet of the hosts' addresses inside WireGuard.
pub(super) const INSIDE: Subnet6 =
    Subnet6::new_unchecked(Ipv6Addr::new(0xfd52, 0x6f73, 0x7465, 0x7202, 0, 0, 0, 0), 96);

/// The loopback address that represents a host IPv6 address in the IPv4 rules. Nothing listens on it.
pub(super) fn stand_in(address: Ipv6Addr) -> Ipv4Addr {
    // FNV-1a. Avoids the first half of 127.0.0.0/8, which programs use, and the last address.
    let add = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    let hash = address.octets().into_iter().fold(0x811c_9dc5, add);
    Ipv4Addr::from(0x7f80_0000 | (hash % 0x007f_ffff))
}
