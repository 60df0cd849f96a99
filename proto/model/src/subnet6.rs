//! An IPv6 subnet in which each address is derived from an IPv4 address and belongs to the same holder.

use std::{
    fmt,
    net::{Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

use ipnet::Ipv6Net;
use serde::{Deserialize, Serialize};

/// A subnet of /8 to /96. The last 32 bits of an address in it are those of the IPv4 address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Subnet6(Ipv6Net);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{value:?} is not an IPv6 subnet: {rule}; write it like fd12:3456:789a::/64")]
pub struct InvalidSubnet6 {
    value: String,
    rule: &'static str,
}

const PREFIXES: std::ops::RangeInclusive<u8> = 8..=96;

impl Subnet6 {
    pub const fn new_unchecked(network: Ipv6Addr, prefix: u8) -> Self {
        Self(Ipv6Net::new_assert(network, prefix))
    }

    pub fn new(network: Ipv6Addr, prefix: u8) -> Result<Self, InvalidSubnet6> {
        let invalid = |rule| InvalidSubnet6 { value: format!("{network}/{prefix}"), rule };
        if !PREFIXES.contains(&prefix) {
            return Err(invalid("the prefix must be 8 to 96, because the rest holds the IPv4 address"));
        }
        let net = Ipv6Net::new_assert(network, prefix);
        if net.network() != network {
            return Err(invalid("the address has bits set after the prefix"));
        }
        if !is_private_or_global(network) {
            return Err(invalid("this range is reserved; use a private one (RFC 4193)"));
        }
        Ok(Self(net))
    }

    /// A unique local /64 (RFC 4193) that is derived from a name and unlikely to be in use elsewhere.
    pub fn named(name: &str) -> Self {
        // FNV-1a, because its output is stable across releases.
        let hash = name
            .bytes()
            .fold(0xcbf2_9ce4_8422_2325u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
        Self::new_unchecked(Ipv6Addr::from(u128::from(0xfd << 56 | hash >> 8) << 64), 64)
    }

    pub fn of(&self, address: Ipv4Addr) -> Ipv6Addr {
        Ipv6Addr::from(u128::from(self.network()) | u128::from(u32::from(address)))
    }

    /// Returns the IPv4 address that an address was derived from, if it belongs to this subnet.
    pub fn whose(&self, address: Ipv6Addr) -> Option<Ipv4Addr> {
        let owner = Ipv4Addr::from(u128::from(address) as u32);
        (self.of(owner) == address).then_some(owner)
    }

    pub fn network(&self) -> Ipv6Addr {
        self.0.addr()
    }

    pub fn prefix(&self) -> u8 {
        self.0.prefix_len()
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        self.0.contains(&other.0) || other.0.contains(&self.0)
    }
}

fn is_private_or_global(address: Ipv6Addr) -> bool {
    matches!(address.segments()[0], 0x2000..=0x3fff | 0xfc00..=0xfdff)
}

impl fmt::Display for Subnet6 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Subnet6 {
    type Err = InvalidSubnet6;

    fn from_str(value: &str) -> Result<Self, InvalidSubnet6> {
        let invalid = |rule| InvalidSubnet6 { value: value.to_owned(), rule };
        let (network, prefix) = value.split_once('/').ok_or_else(|| invalid("the prefix is missing"))?;
        let network = network.parse().map_err(|_| invalid("the part before the slash is not an IPv6 address"))?;
        let prefix = prefix.parse().map_err(|_| invalid("the part after the slash is not a number"))?;
        Self::new(network, prefix)
    }
}

impl TryFrom<String> for Subnet6 {
    type Error = InvalidSubnet6;
    fn try_from(value: String) -> Result<Self, InvalidSubnet6> {
        value.parse()
    }
}

impl From<Subnet6> for String {
    fn from(value: Subnet6) -> String {
        value.to_string()
    }
}

/// An IPv6 route of a host that does not belong to Roster's networks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Route6 {
    pub address: Ipv6Addr,
    /// 0 to 128.
    pub prefix: u8,
    /// The device's name on that host.
    pub device: String,
}

impl Route6 {
    /// Whether a network could use these addresses. Default, link-local and multicast routes are excluded.
    pub fn is_of_networks(&self) -> bool {
        PREFIXES.start() <= &self.prefix && is_private_or_global(self.address)
    }

    /// Whether this route would capture traffic for the subnet. The kernel uses the longest prefix, so a wider one does
    /// not.
    pub fn takes_from(&self, subnet: &Subnet6) -> bool {
        self.prefix >= subnet.prefix() && subnet.0.contains(&self.address)
    }
}

impl fmt::Display for Route6 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the route {}/{} of {}", self.address, self.prefix, self.device)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_and_ipv4_addresses_map_to_each_other() {
        let subnet: Subnet6 = "fd12:3456:789a::/64".parse().unwrap();
        let address = subnet.of(Ipv4Addr::new(10, 1, 2, 3));
        assert_eq!(address, "fd12:3456:789a::a01:203".parse::<Ipv6Addr>().unwrap());
        assert_eq!(subnet.whose(address), Some(Ipv4Addr::new(10, 1, 2, 3)));
        assert_eq!(subnet.whose("fd12:3456:789b::a01:203".parse().unwrap()), None);
        assert_eq!(subnet.whose("fd12:3456:789a::1:a01:203".parse().unwrap()), None);
    }

    #[test]
    fn a_name_has_its_own_private_subnet() {
        let (shop, test) = (Subnet6::named("shop_default"), Subnet6::named("test_default"));
        assert_eq!(shop.to_string(), "fdee:ae2:a37a:3231::/64");
        assert!(!shop.overlaps(&test) && shop.overlaps(&shop));
        assert_eq!(shop.to_string().parse(), Ok(shop));
    }

    #[test]
    fn only_an_equal_or_more_specific_route_conflicts() {
        let subnet: Subnet6 = "fd12:3456:789a::/64".parse().unwrap();
        for (address, prefix, takes) in [
            ("fd12:3456:789a::", 64, true),
            ("fd12:3456:789a::1", 128, true),
            ("fd12:3456::", 32, false),
            ("fd12:3456:789b::", 64, false),
        ] {
            let route = Route6 { address: address.parse().unwrap(), prefix, device: "eth0".to_owned() };
            assert!(route.takes_from(&subnet) == takes && route.is_of_networks(), "{route}");
        }
        let link = Route6 { address: "fe80::".parse().unwrap(), prefix: 64, device: "eth0".to_owned() };
        assert!(
            !link.is_of_networks()
                && !Route6 { address: "2000::".parse().unwrap(), prefix: 3, ..link }.is_of_networks()
        );
    }

    #[test]
    fn wrong_subnets_are_told() {
        for (text, part) in [
            ("fd00::", "prefix is missing"),
            ("fd00::/112", "8 to 96"),
            ("fd00::1/64", "bits set"),
            ("fe80::/64", "is reserved"),
            ("::/64", "is reserved"),
            ("10.0.0.0/8", "not an IPv6"),
        ] {
            let error = text.parse::<Subnet6>().unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}
