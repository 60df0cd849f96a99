//! The IPv4 addresses of this host's network interfaces.

use std::net::Ipv4Addr;

use nix::{ifaddrs::getifaddrs, net::if_::InterfaceFlags};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InterfaceAddress {
    pub interface: String,
    pub address: Ipv4Addr,
    pub netmask: Ipv4Addr,
}

impl InterfaceAddress {
    pub fn is_in_subnet(&self, other: Ipv4Addr) -> bool {
        self.address & self.netmask == other & self.netmask
    }

    /// `None` for a /31 or /32 subnet, which has no broadcast address.
    pub fn broadcast(&self) -> Option<Ipv4Addr> {
        (self.netmask.to_bits().count_zeros() > 1).then(|| self.address | !self.netmask)
    }
}

/// The addresses of the interfaces that are up, without loopback addresses. An error is logged, and gives none.
pub fn list() -> Vec<InterfaceAddress> {
    let all = getifaddrs().inspect_err(|error| tracing::warn!(%error, "cannot list this host's addresses"));
    (all.into_iter().flatten())
        .filter(|entry| entry.flags.contains(InterfaceFlags::IFF_UP))
        .filter_map(|entry| {
            let (address, netmask) = (entry.address?.as_sockaddr_in()?.ip(), entry.netmask?.as_sockaddr_in()?.ip());
            (!address.is_loopback()).then_some(InterfaceAddress { interface: entry.interface_name, address, netmask })
        })
        .collect()
}

/// This host's entry for `address`.
pub fn with_address(address: Ipv4Addr) -> Option<InterfaceAddress> {
    list().into_iter().find(|entry| entry.address == address)
}
