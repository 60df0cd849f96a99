//! A published port's names and map key in the host's tables.

use std::{fmt, net::IpAddr};

use nix::libc::{IPPROTO_TCP, IPPROTO_UDP};

use crate::{ipv6_addresses::stand_in, nft::batch::bytes};

/// A chain that looks up a new connection's destination in its two verdict maps, and goes to that port's chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Dispatch {
    Published,
    /// For connections to `::1`.
    Loopback,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Port {
    pub(super) port: u16,
    pub(super) udp: bool,
    /// `None`: every address of the host.
    pub(super) host_ip: Option<IpAddr>,
    pub(super) dispatch: Dispatch,
}

impl Dispatch {
    /// The map of the ports that are bound to one address, or that of the others.
    pub(super) fn map(self, is_bound: bool) -> String {
        format!("{self}_{}", if is_bound { "bound" } else { "wildcard" })
    }

    /// Whether this is the chain of one of its ports.
    pub(super) fn owns(self, chain: &str) -> bool {
        chain.starts_with(&format!("{self}_"))
    }
}

impl fmt::Display for Dispatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Published => "published",
            Self::Loopback => "loopback",
        })
    }
}

impl Port {
    /// The port as it appears in the IPv4 rules.
    pub(super) fn in_ipv4(self) -> Self {
        match self.host_ip {
            Some(IpAddr::V6(address)) => Self { host_ip: Some(stand_in(address).into()), ..self },
            _ => self,
        }
    }

    pub(super) fn protocol(self) -> &'static str {
        if self.udp { "udp" } else { "tcp" }
    }

    pub(super) fn chain(self) -> String {
        let address = self.host_ip.map(|address| format!("_{address}").replace(['.', ':'], "_"));
        format!("{}_{}_{}{}", self.dispatch, self.protocol(), self.port, address.unwrap_or_default())
    }

    pub(super) fn map(self) -> String {
        self.dispatch.map(self.host_ip.is_some())
    }

    /// The map key in nft's syntax.
    pub(super) fn key_text(self) -> String {
        let address = self.host_ip.map(|address| format!("{address} . "));
        format!("{}{} . {}", address.unwrap_or_default(), self.protocol(), self.port)
    }

    /// The map key as the kernel stores it, with each part padded to four bytes.
    pub(super) fn key(self) -> Vec<u8> {
        let (protocol, [high, low]) = (if self.udp { IPPROTO_UDP } else { IPPROTO_TCP }, self.port.to_be_bytes());
        self.host_ip.into_iter().flat_map(bytes).chain([protocol as u8, 0, 0, 0, high, low, 0, 0]).collect()
    }

    /// `None`: the agent does not create such a key.
    pub(super) fn from_key(dispatch: Dispatch, key: &[u8]) -> Option<Self> {
        let (address, &[protocol, _, _, _, high, low, _, _]) = key.split_last_chunk()?;
        let v6 = || <[u8; 16]>::try_from(address).map(IpAddr::from);
        let host_ip = <[u8; 4]>::try_from(address).map(IpAddr::from).or_else(|_| v6()).ok();
        let port =
            Self { port: u16::from_be_bytes([high, low]), udp: protocol == IPPROTO_UDP as u8, host_ip, dispatch };
        (port.key() == key).then_some(port)
    }
}
