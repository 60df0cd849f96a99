//! What differs between the IPv4 and the IPv6 table.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use roster_model::subnet6::Subnet6;

use crate::{
    netfilter::{IPV4, IPV6},
    subnet::Subnet,
};

pub(crate) const TABLE: &str = "roster";

/// The nftables names and numbers that differ between IPv4 and IPv6.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct IpFamily {
    /// The name of the table's family and of the IP header.
    pub(super) ip: &'static str,
    /// The family's number.
    pub(super) family: u8,
    pub(super) address: &'static str,
    pub(super) icmp: &'static str,
    /// A number, because not every host can resolve protocol names.
    pub(super) icmp_protocol: u8,
}

pub(super) static FOUR: IpFamily =
    IpFamily { ip: "ip", family: IPV4, address: "ipv4_addr", icmp: "icmp", icmp_protocol: 1 };

pub(super) static SIX: IpFamily =
    IpFamily { ip: "ip6", family: IPV6, address: "ipv6_addr", icmp: "icmpv6", icmp_protocol: 58 };

/// A subnet of either IP version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Range {
    Four(Subnet),
    Six(Subnet6),
}

impl Range {
    pub(super) fn first(self) -> IpAddr {
        match self {
            Self::Four(subnet) => subnet.network().into(),
            Self::Six(subnet) => subnet.network().into(),
        }
    }

    pub(super) fn last(self) -> IpAddr {
        match self {
            Self::Four(subnet) => (subnet.network() | Ipv4Addr::from(u32::MAX >> subnet.prefix())).into(),
            Self::Six(subnet) => (subnet.network() | Ipv6Addr::from(u128::MAX >> subnet.prefix())).into(),
        }
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Four(subnet) => subnet.fmt(f),
            Self::Six(subnet) => subnet.fmt(f),
        }
    }
}
