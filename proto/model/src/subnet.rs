//! An IPv4 subnet in CIDR notation. See `subnet6` for IPv6.

use std::{fmt, net::Ipv4Addr, str::FromStr};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

/// A subnet of /8 to /30. Host bits are always zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Subnet(Ipv4Net);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{value:?} is not a subnet: {rule}; write it like 10.42.0.0/16")]
pub struct InvalidSubnet {
    value: String,
    rule: &'static str,
}

const PREFIXES: std::ops::RangeInclusive<u8> = 8..=30;

impl Subnet {
    /// The default of the cluster setting `subnet-pool`.
    pub const DEFAULT_POOL: Self = Self(Ipv4Net::new_assert(Ipv4Addr::new(10, 192, 0, 0), 10));
    /// The default of the agent's `ROSTER_SUBNET`.
    pub const DEFAULT_BRIDGE: Self = Self(Ipv4Net::new_assert(Ipv4Addr::new(10, 209, 0, 0), 16));

    pub fn new(network: Ipv4Addr, prefix: u8) -> Result<Self, InvalidSubnet> {
        let invalid = |rule| InvalidSubnet { value: format!("{network}/{prefix}"), rule };
        let net = Ipv4Net::new(network, prefix).ok().filter(|_| PREFIXES.contains(&prefix));
        let net = net.ok_or_else(|| invalid("the prefix must be 8 to 30"))?;
        if net.network() != network {
            return Err(invalid("the address has bits set after the prefix"));
        }
        if network.is_loopback() || network.is_multicast() || network.is_link_local() || network.octets()[0] == 0 {
            return Err(invalid("this range is reserved; use a private one (RFC 1918)"));
        }
        Ok(Self(net))
    }

    pub fn network(&self) -> Ipv4Addr {
        self.0.addr()
    }

    pub fn prefix(&self) -> u8 {
        self.0.prefix_len()
    }

    /// The host's address in the subnet: the first usable one.
    pub fn gateway(&self) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.network()) + 1)
    }

    /// The first address for containers. They may get any except the network, gateway and broadcast addresses.
    pub fn first(&self) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.network()) + 2)
    }

    pub fn last(&self) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.0.broadcast()) - 1)
    }

    /// How many addresses there are from [`first`](Self::first) to [`last`](Self::last).
    pub fn capacity(&self) -> usize {
        (u32::from(self.last()) - u32::from(self.first())) as usize + 1
    }

    pub fn contains(&self, address: Ipv4Addr) -> bool {
        self.0.contains(&address)
    }

    /// Whether the two ranges share an address. `prefix` may be anything from 0 to 32.
    pub fn overlaps(&self, address: Ipv4Addr, prefix: u8) -> bool {
        Ipv4Net::new_assert(address, prefix.min(self.prefix())).contains(&self.network())
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Subnet {
    type Err = InvalidSubnet;

    fn from_str(value: &str) -> Result<Self, InvalidSubnet> {
        let invalid = |rule| InvalidSubnet { value: value.to_owned(), rule };
        let (network, prefix) = value.split_once('/').ok_or_else(|| invalid("the prefix is missing"))?;
        let network = network.parse().map_err(|_| invalid("the part before the slash is not an IPv4 address"))?;
        let prefix = prefix.parse().map_err(|_| invalid("the part after the slash is not a number"))?;
        Self::new(network, prefix)
    }
}

impl TryFrom<String> for Subnet {
    type Error = InvalidSubnet;
    fn try_from(value: String) -> Result<Self, InvalidSubnet> {
        value.parse()
    }
}

impl From<Subnet> for String {
    fn from(value: Subnet) -> String {
        value.to_string()
    }
}

/// An address or route of a host that does not belong to Roster's networks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Claim {
    pub what: ClaimKind,
    pub address: Ipv4Addr,
    /// 0 to 32.
    pub prefix: u8,
    /// The device's name on that host.
    pub device: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ClaimKind {
    Address,
    Route,
}

impl Claim {
    /// Whether this claim would capture traffic for the subnet. The kernel uses the longest prefix, so a wider claim
    /// does not, unless it is an address inside the subnet.
    pub fn takes_from(&self, subnet: Subnet) -> bool {
        let is_within = self.what == ClaimKind::Address && subnet.contains(self.address);
        subnet.overlaps(self.address, self.prefix) && (self.prefix >= subnet.prefix() || is_within)
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.what {
            ClaimKind::Address => "address",
            ClaimKind::Route => "route",
        };
        write!(f, "the {what} {}/{} of {}", self.address, self.prefix, self.device)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subnet(text: &str) -> Subnet {
        text.parse().unwrap()
    }

    #[test]
    fn bounds_of_a_subnet() {
        let it = subnet("10.42.7.0/24");
        assert_eq!(it.gateway(), Ipv4Addr::new(10, 42, 7, 1));
        assert_eq!(it.first(), Ipv4Addr::new(10, 42, 7, 2));
        assert_eq!(it.last(), Ipv4Addr::new(10, 42, 7, 254));
        assert_eq!(it.capacity(), 253);
        assert_eq!(subnet("192.168.0.0/30").capacity(), 1);
        assert_eq!(it.to_string(), "10.42.7.0/24");
    }

    #[test]
    fn wrong_subnets_are_told() {
        for (text, part) in [
            ("10.42.0.0", "prefix is missing"),
            ("10.42.0.0/31", "8 to 30"),
            ("10.42.0.0/255", "8 to 30"),
            ("10.42.0.0/256", "not a number"),
            ("10.42.0.1/16", "bits set"),
            ("127.0.0.0/16", "is reserved"),
            ("roster/16", "not an IPv4"),
        ] {
            let error = text.parse::<Subnet>().unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    #[test]
    fn a_wider_route_does_not_conflict_but_an_address_inside_does() {
        let claim =
            |what, address: [u8; 4], prefix| Claim { what, address: address.into(), prefix, device: "x".into() };
        let it = subnet("10.42.0.0/16");
        for (claim, takes) in [
            (claim(ClaimKind::Route, [10, 42, 7, 0], 24), true),
            (claim(ClaimKind::Route, [10, 0, 0, 0], 8), false),
            (claim(ClaimKind::Route, [0; 4], 0), false),
            (claim(ClaimKind::Address, [10, 42, 0, 9], 8), true),
            (claim(ClaimKind::Address, [10, 7, 0, 9], 8), false),
        ] {
            assert_eq!(claim.takes_from(it), takes, "{claim}");
        }
    }
}
