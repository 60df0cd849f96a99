//! Generates the host's nftables rules.
//!
//! Pure. One table of family `ip`, loaded as one atomic batch (nft(8)):
//!
//! - `published`: DNATs the first packet to a published port to one of its backends, round robin. Reached from the
//!   network (`prerouting`) and from the host itself (`output`), for all local addresses. A port without backends has
//!   no rule, so connections are refused as on any closed port.
//! - `postrouting`: masquerades traffic that leaves the subnet. It also SNATs hairpin traffic that returns to the
//!   bridge through a published port, and traffic from 127.0.0.1, because the replies must pass through the host.
//! - `guard`: the bridge has `route_localnet` on, without which the kernel would not route from 127.0.0.1 to it. That
//!   would also let containers reach services on the host's loopback (CVE-2020-8558), so packets from the bridge with a
//!   loopback address are dropped before routing.
//! - `strangers`: only the cluster's hosts may send to the tunnel, which trusts every packet. No container may,
//!   whatever source address it uses.
//! - `tunnel_output`: the tunnel's outgoing packets skip conntrack, like its incoming ones, to save a lookup per
//!   packet.
//! - `forward`: from outside the bridge, only replies and connections to published ports reach a container, even from a
//!   neighbouring machine that has a route to the subnet.
//!
//! Toward the bridge, `postrouting` uses SNAT with an explicit address. The kernel drops masqueraded connections when
//! the bridge loses its address or goes down, so they would hang even after the repair.
//!
//! Every packet between hosts passes through `guard`, `strangers` and `tunnel_output`. Their rules therefore start with
//! header fields, which the kernel compares without a function call.
//!
//! If any network has IPv6, there is an IPv6 table of the same name. It sends traffic for IPv4-only containers to a
//! userspace relay on the host ([`super::relay`]), which reaches them through the IPv4 rules.
//!
//! A drop in another table cannot be overridden here. If the host's firewall drops forwarded packets (Docker sets the
//! policy of iptables' FORWARD chain to DROP), it must be configured to accept the bridge's traffic in both directions.

mod ruleset;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use roster_model::spec::Protocol;

pub(super) use self::ruleset::Ruleset;
use self::ruleset::{Action, Port, PortRule};
use super::{
    conntrack::Service,
    ipv6,
    netfilter::{IPV4, IPV6},
    subnet::Subnet,
};

/// The name of `tunnel_output` in commit 89596bf. It is a keyword in nft 1.1.7, so only netlink can refer to that
/// chain.
pub(super) const OBSOLETE_CHAIN: &str = "tunnel";

/// The size of the `hosts` set. With a declared size, the kernel uses a faster set implementation.
const MAX_HOSTS: u32 = 16_384;

/// The names and the subnet that the rules refer to. `bridge` and `table` have already been validated.
#[derive(Clone, Debug)]
pub(super) struct Scope {
    pub(super) table: String,
    pub(super) bridge: String,
    pub(super) subnet: Subnet,
}

/// The tunnel's port, and the hosts that may send to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TunnelPeers {
    pub(super) port: u16,
    pub(super) hosts: BTreeSet<Ipv4Addr>,
}

impl Scope {
    /// All rules except the published ports and the known hosts, which are left unchanged. Idempotent.
    pub(super) fn base(&self) -> Ruleset {
        let chains = ["guard", "forward", "prerouting", "output", "postrouting"];
        let flush = chains.iter().map(|chain| format!("flush chain ip {} {chain}\n", self.table)).collect::<String>();
        let fixed = format!("{}{flush}{}", self.declarations(), self.fixed_rules());
        Ruleset { family: IPV4, table: self.table.clone(), fixed, ports: Vec::new() }
    }

    /// The whole table, with exactly these ports and these hosts that may send to the tunnel. `None` leaves the hosts
    /// unchanged.
    pub(super) fn full(&self, ports: &[Publication], hosts: Option<&TunnelPeers>) -> Ruleset {
        let mut rules = self.base();
        rules.fixed += &format!("flush chain ip {} published\n", self.table);
        rules.fixed.extend(hosts.map(|hosts| self.strangers(hosts)));
        for (port, backends) in canonical(ports).into_iter().filter(|(_, backends)| !backends.is_empty()) {
            rules.ports.push(PortRule { chain: "published", port, action: Action::dnat(&backends) });
        }
        rules
    }

    /// The whole IPv6 table. `relay` is the port of the userspace relay, which takes traffic for IPv4-only containers,
    /// and traffic from the host's loopback, which the kernel does not route elsewhere.
    pub(super) fn v6(&self, ports: &[Publication], relay: Option<u16>) -> Ruleset {
        let Self { table, bridge, subnet } = self;
        let uplink = ipv6::UPLINK;
        let gateway = uplink.of(subnet.gateway());
        let fixed = format!(
            "\
add table ip6 {table}
delete table ip6 {table}
table ip6 {table} {{
 chain published {{
 }}
 chain loopback {{
 }}
 chain forward {{ type filter hook forward priority 0;
  oifname \"{bridge}\" ct state established,related accept
  oifname \"{bridge}\" ct status dnat accept
  oifname \"{bridge}\" iifname != \"{bridge}\" drop
 }}
 chain prerouting {{ type nat hook prerouting priority -100;
  fib daddr type local jump published
 }}
 chain output {{ type nat hook output priority -100;
  ip6 daddr ::1 goto loopback
  fib daddr type local jump published
 }}
 chain postrouting {{ type nat hook postrouting priority 100;
  oifname \"{bridge}\" ip6 saddr {uplink} ct status dnat snat to {gateway}
  oifname != \"{bridge}\" ip6 saddr {uplink} masquerade
 }}
}}
"
        );
        let mut by_six: Vec<(Port, &Publication)> = ports.iter().map(|port| (port.key(), port)).collect();
        by_six.retain(|(port, _)| !port.host_ip.is_some_and(|address| address.is_ipv4()));
        by_six.sort_by_key(|(port, _)| *port);
        let mut rules = Vec::new();
        for (port, publication) in by_six {
            let mut add = |chain, action| rules.push(PortRule { chain, port, action });
            let relay = relay.filter(|_| is_relayed(publication));
            let is_loopback = port.host_ip.is_some_and(|address| address.is_loopback());
            match relay {
                _ if is_loopback => {}
                _ if !publication.backends6.is_empty() => add("published", Action::dnat(&publication.backends6)),
                Some(relay) => add("published", Action::Redirect(relay)),
                None => {}
            }
            if let Some(relay) = relay.filter(|_| is_loopback || port.host_ip.is_none()) {
                add("loopback", Action::Redirect(relay));
            }
        }
        Ruleset { family: IPV6, table: table.clone(), fixed, ports: rules }
    }

    fn strangers(&self, TunnelPeers { port, hosts }: &TunnelPeers) -> String {
        let Self { table, bridge, .. } = self;
        let known = hosts.iter().map(Ipv4Addr::to_string).collect::<Vec<_>>().join(", ");
        let add = if known.is_empty() { known } else { format!("add element ip {table} hosts {{ {known} }}\n") };
        format!(
            "\
flush chain ip {table} strangers
flush set ip {table} hosts
{add}add rule ip {table} strangers ip protocol udp udp dport {port} ip saddr @hosts iifname != \"{bridge}\" notrack accept
add rule ip {table} strangers udp dport {port} iifname \"{bridge}\" drop
add rule ip {table} strangers udp dport {port} fib daddr type local drop
flush chain ip {table} tunnel_output
add rule ip {table} tunnel_output ip protocol udp udp dport {port} ip daddr @hosts notrack
"
        )
    }

    /// A batch that removes the table whether or not it exists, and the IPv6 table if `has_ipv6`.
    pub(super) fn removal(&self, has_ipv6: bool) -> String {
        let v6 = if has_ipv6 { format!("delete table ip6 {}\n", self.table) } else { String::new() };
        format!("add table ip {0}\ndelete table ip {0}\n{v6}", self.table)
    }

    fn declarations(&self) -> String {
        let table = &self.table;
        format!(
            "\
add table ip {table}
add set ip {table} hosts {{ type ipv4_addr; size {MAX_HOSTS}; }}
add chain ip {table} published
add chain ip {table} strangers {{ type filter hook prerouting priority -300; policy accept; }}
add chain ip {table} tunnel_output {{ type filter hook output priority -300; policy accept; }}
add chain ip {table} guard {{ type filter hook prerouting priority -300; policy accept; }}
add chain ip {table} forward {{ type filter hook forward priority 0; policy accept; }}
add chain ip {table} prerouting {{ type nat hook prerouting priority -100; policy accept; }}
add chain ip {table} output {{ type nat hook output priority -100; policy accept; }}
add chain ip {table} postrouting {{ type nat hook postrouting priority 100; policy accept; }}
"
        )
    }

    fn fixed_rules(&self) -> String {
        let Self { table, bridge, subnet } = self;
        let gateway = subnet.gateway();
        format!(
            "\
add rule ip {table} guard ip daddr 127.0.0.0/8 iifname \"{bridge}\" drop
add rule ip {table} guard ip saddr 127.0.0.0/8 iifname \"{bridge}\" drop
add rule ip {table} forward oifname \"{bridge}\" ct state established,related accept
add rule ip {table} forward oifname \"{bridge}\" ct status dnat accept
add rule ip {table} forward oifname \"{bridge}\" iifname != \"{bridge}\" drop
add rule ip {table} prerouting fib daddr type local jump published
add rule ip {table} output fib daddr type local jump published
add rule ip {table} postrouting oifname \"{bridge}\" ip saddr 127.0.0.0/8 snat to {gateway}
add rule ip {table} postrouting oifname \"{bridge}\" ip saddr {subnet} ct status dnat snat to {gateway}
add rule ip {table} postrouting oifname != \"{bridge}\" ip saddr {subnet} masquerade
"
        )
    }
}

fn is_relayed(port: &Publication) -> bool {
    !port.backends.is_empty() && !matches!(port.host_ip, Some(IpAddr::V4(_)))
}

/// Whether the port needs IPv6 rules.
pub(super) fn needs_ipv6_rules(port: &Publication, relay: Option<u16>) -> bool {
    !port.backends6.is_empty() || (relay.is_some() && is_relayed(port))
}

/// Sorts the ports and merges the backends of equal ones, so that equivalent input renders as the same text.
fn canonical(ports: &[Publication]) -> BTreeMap<Port, Vec<(Ipv4Addr, u16)>> {
    let mut all: BTreeMap<Port, Vec<_>> = BTreeMap::new();
    for publication in ports {
        let port = publication.key().by_four();
        all.entry(port).or_default().extend(publication.backends.iter().copied());
    }
    for backends in all.values_mut() {
        backends.sort_unstable();
        backends.dedup();
    }
    all
}

/// The published UDP ports, against which conntrack flows are checked.
pub(super) fn udp_services(ports: &[Publication]) -> Vec<Service> {
    let udp = canonical(ports).into_iter().filter(|(port, _)| port.udp);
    udp.map(|(port, backends)| Service { address: port.host_ip, port: port.port, backends }).collect()
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Publication {
    pub host_ip: Option<IpAddr>,
    pub port: u16,
    pub protocol: Protocol,
    /// Address and port of each container that may receive traffic, sorted.
    pub backends: Vec<(Ipv4Addr, u16)>,
    /// The IPv6 addresses and ports of the backends that have one.
    pub backends6: Vec<(Ipv6Addr, u16)>,
    /// Session affinity: a client is always sent to the same backend.
    pub affinity: bool,
}

impl Publication {
    fn key(&self) -> Port {
        let host_ip = self.host_ip.filter(|address| !address.is_unspecified());
        let Self { port, affinity, .. } = *self;
        Port { any_address: host_ip.is_none(), host_ip, udp: self.protocol == Protocol::Udp, port, affinity }
    }
}

#[cfg(test)]
mod tests;
