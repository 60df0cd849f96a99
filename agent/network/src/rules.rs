//! Generates the host's nftables rules, as text for `nft -f -`.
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

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Write},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use roster_model::spec::Protocol;

use super::{conntrack::Service, ipv6, subnet::Subnet};
use crate::ipv6_addresses::stand_in;

/// A fixed hash seed, so that all hosts send a client to the same container.
pub(super) const AFFINITY_SEED: u32 = 0x726f_7374;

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
    pub(super) fn base(&self) -> String {
        let chains = ["guard", "forward", "prerouting", "output", "postrouting"];
        let flush = chains.iter().map(|chain| format!("flush chain ip {} {chain}\n", self.table)).collect::<String>();
        format!("{}{flush}{}", self.declarations(), self.fixed_rules())
    }

    /// The whole table, with exactly these ports and these hosts that may send to the tunnel. `None` leaves the hosts
    /// unchanged.
    pub(super) fn full(&self, ports: &[Publication], hosts: Option<&TunnelPeers>) -> String {
        let table = &self.table;
        let mut text = format!("{}flush chain ip {table} published\n", self.base());
        if let Some(hosts) = hosts {
            text.push_str(&self.strangers(hosts));
        }
        for (port, backends) in canonical(ports) {
            let backends: Vec<Backend> = backends.into_iter().map(|(address, port)| (address.into(), port)).collect();
            if !backends.is_empty() {
                writeln!(text, "add rule ip {table} published {}", Rule { port, backends: &backends })
                    .expect("a String takes every write");
            }
        }
        text
    }

    /// The whole IPv6 table. `relay` is the port of the userspace relay, which takes traffic for IPv4-only containers,
    /// and traffic from the host's loopback, which the kernel does not route elsewhere.
    pub(super) fn v6(&self, ports: &[Publication], relay: Option<u16>) -> String {
        let Self { table, bridge, subnet } = self;
        let uplink = ipv6::UPLINK;
        let gateway = uplink.of(subnet.gateway());
        let mut text = format!(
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
        let mut by_six: Vec<(Port, &Publication)> = ports.iter().map(|port| (Port::of(port), port)).collect();
        by_six.retain(|(port, _)| !port.host_ip.is_some_and(|address| address.is_ipv4()));
        by_six.sort_by_key(|(port, _)| *port);
        let mut add = |chain: &str, rule: &dyn fmt::Display| {
            writeln!(text, "add rule ip6 {table} {chain} {rule}").expect("a String takes every write");
        };
        for (port, publication) in by_six {
            let relayed = relay.filter(|_| is_relayed(publication)).map(|relay| format!("{port} redirect to :{relay}"));
            let backends: Vec<Backend> =
                publication.backends6.iter().map(|(address, port)| ((*address).into(), *port)).collect();
            let is_loopback = port.host_ip.is_some_and(|address| address.is_loopback());
            match &relayed {
                _ if is_loopback => {}
                _ if !backends.is_empty() => add("published", &Rule { port, backends: &backends }),
                Some(relayed) => add("published", relayed),
                None => {}
            }
            if let Some(relayed) = relayed.filter(|_| is_loopback || port.host_ip.is_none()) {
                add("loopback", &relayed);
            }
        }
        text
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

type Backend = (IpAddr, u16);

fn is_relayed(port: &Publication) -> bool {
    !port.backends.is_empty() && !matches!(port.host_ip, Some(IpAddr::V4(_)))
}

/// Whether the port needs IPv6 rules.
pub(super) fn needs_ipv6_rules(port: &Publication, relay: Option<u16>) -> bool {
    !port.backends6.is_empty() || (relay.is_some() && is_relayed(port))
}

/// The key of a published port. A port bound to one address sorts, and therefore matches, before a wildcard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Port {
    /// Inverted for sorting: `false` if the port is bound to an address.
    any_address: bool,
    host_ip: Option<IpAddr>,
    udp: bool,
    port: u16,
    affinity: bool,
}

impl Port {
    fn of(publication: &Publication) -> Self {
        let host_ip = publication.host_ip.filter(|address| !address.is_unspecified());
        let Publication { port, affinity, .. } = *publication;
        Self { any_address: host_ip.is_none(), host_ip, udp: publication.protocol == Protocol::Udp, port, affinity }
    }

    /// The port as it appears in the IPv4 rules.
    fn by_four(self) -> Self {
        match self.host_ip {
            Some(IpAddr::V6(address)) => Self { host_ip: Some(stand_in(address).into()), ..self },
            _ => self,
        }
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host_ip {
            Some(IpAddr::V4(address)) => write!(f, "ip daddr {address} ")?,
            Some(IpAddr::V6(address)) => write!(f, "ip6 daddr {address} ")?,
            None => {}
        }
        write!(f, "{} dport {}", if self.udp { "udp" } else { "tcp" }, self.port)
    }
}

/// Sorts the ports and merges the backends of equal ones, so that equivalent input renders as the same text.
fn canonical(ports: &[Publication]) -> BTreeMap<Port, Vec<(Ipv4Addr, u16)>> {
    let mut all: BTreeMap<Port, Vec<_>> = BTreeMap::new();
    for publication in ports {
        let port = Port::of(publication).by_four();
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

struct Rule<'a> {
    port: Port,
    /// All of the same IP version.
    backends: &'a [Backend],
}

impl fmt::Display for Rule<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} dnat to ", self.port)?;
        if let [(address, port)] = self.backends {
            return write!(f, "{}", SocketAddr::new(*address, *port));
        }
        let count = self.backends.len();
        let ip = if self.backends.iter().any(|(address, _)| address.is_ipv6()) { "ip6" } else { "ip" };
        match self.port.affinity {
            true => write!(f, "jhash {ip} saddr mod {count} seed {AFFINITY_SEED:#x} map {{ ")?,
            false => write!(f, "numgen inc mod {count} map {{ ")?,
        }
        for (turn, (address, port)) in self.backends.iter().enumerate() {
            write!(f, "{}{turn} : {address} . {port}", if turn == 0 { "" } else { ", " })?;
        }
        f.write_str(" }")
    }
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

#[cfg(test)]
mod tests;
