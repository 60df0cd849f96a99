//! The router's nftables rules for [`crate::failover`], in a table of their own for each IP version.
//!
//! - `track_hosts`: records the hosts that get new connections, which are the ones to probe.
//! - `unassigned`: handles TCP packets to an address without a container, for which the kernel would send an ICMP error.
//!   An established connection ignores that error, so it gets a reset once its conntrack entry is deleted. A pending
//!   connection would fail, so its SYN is dropped if load balancing can choose another backend for the retransmission.

use std::{collections::BTreeSet, fmt::Display, io, net::Ipv4Addr};

use rtnetlink::packet_core::DefaultNla;

use super::tunnel::DEVICE as TUNNEL;
use crate::{
    ifname::CONTAINER_INTERFACE as UPLINK,
    ipv6,
    netfilter::{IPV4, IPV6, Netfilter, attribute, nested, parse_attributes},
    nft,
    subnet::Subnet,
};

const TABLE: &str = "roster_failover";
const SET: &str = "contacted";

// linux/netfilter/nf_tables.h.
const NFT_MSG_GETSETELEM: u16 = 13;
const NFTA_SET_ELEM_LIST_TABLE: u16 = 1;
const NFTA_SET_ELEM_LIST_SET: u16 = 2;
const NFTA_SET_ELEM_LIST_ELEMENTS: u16 = 3;
const NFTA_SET_ELEM_KEY: u16 = 1;
const NFTA_DATA_VALUE: u16 = 1;

/// A batch that replaces the tables. `uplink` is the subnet between the host and the router.
pub(super) fn batch(uplink: Subnet, had_ipv6: bool, needs_ipv6: bool) -> String {
    let v6 = match (needs_ipv6, had_ipv6) {
        (true, _) => table("ip6", "ipv6_addr", ipv6::UPLINK),
        (false, true) => removal("ip6"),
        (false, false) => String::new(),
    };
    table("ip", "ipv4_addr", uplink) + &v6
}

fn removal(ip: &str) -> String {
    format!("add table {ip} {TABLE}\ndelete table {ip} {TABLE}\n")
}

/// The priority of `check_route` is after load balancing, and before virtual IPs without backends are refused.
///
/// The set has no declared size, because the kernel would allocate that many buckets and walk them for each read.
fn table(ip: &str, address_type: &str, uplink: impl Display) -> String {
    let removal = removal(ip);
    format!(
        "\
{removal}table {ip} {TABLE} {{
 set {SET} {{ type {address_type}; flags dynamic,timeout; timeout 1s; }}
 chain track_hosts {{ type filter hook forward priority 5;
  ct state new oifname {TUNNEL} update @{SET} {{ rt {ip} nexthop }}
 }}
 chain unassigned {{
  tcp flags & syn == 0 reject with tcp reset
  ct status dnat drop
  iifname {UPLINK} {ip} saddr != {uplink} drop
 }}
 chain check_route {{ type filter hook prerouting priority -95;
  ct state new meta l4proto tcp iifname != {TUNNEL} fib daddr oif missing fib daddr type != local goto unassigned
 }}
}}
"
    )
}

/// The hosts that have got a new connection from this host in the last second.
pub(super) fn contacted_hosts(netfilter: &Netfilter, has_ipv6: bool) -> io::Result<BTreeSet<Ipv4Addr>> {
    let names = [(NFTA_SET_ELEM_LIST_TABLE, TABLE), (NFTA_SET_ELEM_LIST_SET, SET)];
    let names = names.map(|(kind, name)| DefaultNla::new(kind, [name.as_bytes(), &[0]].concat()));
    let mut hosts = BTreeSet::new();
    for family in [IPV4].into_iter().chain(has_ipv6.then_some(IPV6)) {
        let dumped = netfilter.dump(nft::kind(NFT_MSG_GETSETELEM), family, &names, |message| {
            let elements = attribute(message, NFTA_SET_ELEM_LIST_ELEMENTS).unwrap_or_default();
            for element in parse_attributes(elements) {
                // An IPv6 next hop ends in the host's IPv4 address.
                let next_hop = nested(element.value(), &[NFTA_SET_ELEM_KEY, NFTA_DATA_VALUE]);
                hosts.extend(next_hop.and_then(<[u8]>::last_chunk::<4>).copied().map(Ipv4Addr::from));
            }
        });
        match dumped {
            // No network has IPv6 any more, or the table is about to be repaired.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
    }
    Ok(hosts)
}
