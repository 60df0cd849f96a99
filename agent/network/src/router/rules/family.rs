//! The names and numbers that differ between the IPv4 and the IPv6 table.

use crate::netfilter::{IPV4, IPV6};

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

impl IpFamily {
    pub(super) fn is_four(&self) -> bool {
        self.family == IPV4
    }
}
