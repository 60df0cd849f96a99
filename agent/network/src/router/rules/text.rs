//! Renders the rules of one IP version for nft(8).

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use roster_model::collect::CollectBTree;
use roster_proxy::REDIRECT_PORT;

use super::{
    Range, Table,
    edit::{Edit, Element, What},
    family::{IpFamily, TABLE},
};
use crate::{
    directory::RemoteHosts,
    dns,
    ifname::CONTAINER_INTERFACE as UPLINK,
    nft::nat::Nat,
    router::{
        fast_path::{BUSY, OFFERED},
        tunnel::DEVICE as TUNNEL,
        wireguard::DEVICE as WIREGUARD,
    },
};

const DNS_QUERY: &str = "meta l4proto { tcp, udp } th dport 53";
const NO_ROUTE: &str = "fib daddr oif missing fib daddr type != local";
/// A reset for any other segment, such as one that conntrack finds invalid, could end a working connection.
const RESET_SYN: &str = "tcp flags & (syn | ack) == syn reject with tcp reset";
/// The chains that both IP versions declare.
const FIXED_CHAINS: [&str; 8] =
    ["zones", "way_back", "choose", "refuse", "prohibit", "forward", "input", "postrouting"];

impl Table {
    /// A batch that replaces the whole table.
    pub(super) fn full(&self) -> String {
        let nothing = Self::of(self.spelling, self.host, self.uplink, self.own, &RemoteHosts::default());
        let (ip, removal) = (self.spelling.ip, removal(self.spelling));
        format!("add table {ip} {TABLE}\n{removal}{}{}", self.declaration(), nothing.change(self))
    }

    /// The sets and the base chains, without what [`edits`](Self::edits) add.
    fn declaration(&self) -> String {
        let IpFamily { ip, address, icmp, icmp_protocol, .. } = self.spelling;
        let (host, uplink) = (self.host, self.uplink);
        let internal = elements(self.internal.iter().map(Range::to_string));
        let own_ports = match self.uplink {
            Range::Four(_) => format!(
                "  iifname != {UPLINK} ip daddr {0} {DNS_QUERY} accept\n  ct status dnat ip daddr {0} accept\n",
                dns::ADDRESS
            ),
            // DNS queries use IPv4. Packets from WireGuard belong to the tunnel and can come only from cluster hosts.
            Range::Six(_) => format!("  iifname {WIREGUARD} accept\n"),
        };
        let guard = match self.uplink {
            Range::Four(_) => String::new(),
            Range::Six(_) => format!(
                " chain guard {{ type filter hook prerouting priority -300;
  iifname != {{ {UPLINK}, {TUNNEL} }} fib saddr . iif oif missing drop
 }}
"
            ),
        };
        let offer = match self.uplink {
            Range::Four(_) => format!(
                "  meta l4proto tcp ct state established ct packets > {BUSY} meta priority set {OFFERED:x}:0 accept\n"
            ),
            Range::Six(_) => String::new(),
        };
        let guests = match self.uplink {
            Range::Four(_) => {
                format!("  iifname {UPLINK} ip saddr {host} ip daddr @gateways {DNS_QUERY} dnat to {}\n", dns::ADDRESS)
            }
            Range::Six(_) => String::new(),
        };
        let own =
            self.own.map_or_else(String::new, |own| format!("  oifname {TUNNEL} {ip} saddr {uplink} snat to {own}\n"));
        let redirects = self.redirects();
        let redirected = match self.proxy {
            Some(_) => format!("  ct status dnat tcp dport {REDIRECT_PORT} accept\n"),
            None => String::new(),
        };
        format!(
            "\
table {ip} {TABLE} {{
 set together {{ type {address} . {address}; flags interval; }}
 set gateways {{ type {address}; }}
 set internal {{ type {address}; flags interval; {internal} }}
 set virtual {{ type {address}; }}
 set self {{ type {address} . {address}; }}
 set served {{ type {address}; }}
 map targets {{ type {address} : verdict; }}
 map host_marks {{ type ether_addr : mark; }}
 counter udp_flows {{ }}
{guard} chain zones {{ type filter hook prerouting priority -300;
  iifname {TUNNEL} ct original zone set @ll,80,16
 }}
 chain way_back {{ type filter hook prerouting priority -150;
  iifname {TUNNEL} ct state new ct mark set ether saddr map @host_marks
  iifname {TUNNEL} ct state new ct mark 0 drop
  iifname != {TUNNEL} ct direction reply ct mark != 0 meta mark set ct mark
 }}
 chain choose {{ type nat hook prerouting priority -100;
{guests}  meta l4proto udp {ip} daddr . {ip} daddr @together counter name udp_flows
{redirects}  {ip} daddr vmap @targets
 }}
 chain refuse {{ type filter hook prerouting priority -90;
  ct state new {ip} daddr @served drop
  {ip} daddr @virtual meta l4proto tcp reject with tcp reset
  {ip} daddr @virtual reject
  ct state new iifname != {TUNNEL} {ip} daddr . {ip} daddr @together {NO_ROUTE} {RESET_SYN}
 }}
 chain prohibit {{
  {RESET_SYN}
  reject with {icmp} admin-prohibited
 }}
 chain forward {{ type filter hook forward priority 0;
{offer}  ct state established,related accept
  iifname {TUNNEL} oifname != {UPLINK} accept
  iifname {TUNNEL} goto prohibit
  oifname {UPLINK} {ip} saddr @internal goto prohibit
  oifname {UPLINK} {ip} daddr {host} accept
  oifname {UPLINK} {ip} daddr {uplink} goto prohibit
  oifname {UPLINK} accept
  iifname {UPLINK} {ip} saddr {host} accept
  iifname {UPLINK} {ip} saddr {uplink} goto prohibit
  iifname {UPLINK} {ip} daddr @internal goto prohibit
  iifname {UPLINK} accept
  {ip} saddr . {ip} saddr != @together drop
  {ip} saddr . {ip} daddr @together accept
  goto prohibit
 }}
 chain input {{ type filter hook input priority 0;
  ct state established,related accept
  meta l4proto {icmp_protocol} accept
{own_ports}{redirected}  {RESET_SYN}
  reject
 }}
 chain postrouting {{ type nat hook postrouting priority 100;
  oifname {UPLINK} {ip} saddr != {uplink} masquerade
  {ip} saddr . {ip} daddr @self masquerade
{own} }}
}}
"
        )
    }

    /// The rules that send connections to the HTTP proxy. They admit the same clients as the chain `forward`.
    fn redirects(&self) -> String {
        let Some(proxy) = &self.proxy else { return String::new() };
        let (ip, host, uplink) = (self.spelling.ip, self.host, self.uplink);
        let from_host = format!("iifname {UPLINK} {ip} saddr {host}");
        let mut matches = Vec::new();
        for (address, balance) in &proxy.virtual_addresses {
            let ports = match balance.ports.iter().map(u16::to_string).collect::<Vec<_>>().join(", ") {
                all if all.is_empty() => "meta l4proto tcp".to_owned(),
                list => format!("tcp dport {{ {list} }}"),
            };
            let destination = format!("{ip} daddr {address} {ports} {ip} daddr @served");
            matches.push(format!("{destination} iifname != {UPLINK} {ip} saddr . {ip} daddr @together"));
            matches.push(format!("{destination} {from_host}"));
        }
        if proxy.has_ports {
            let destination = format!("{ip} daddr {} meta l4proto tcp", proxy.address);
            matches.push(format!("{destination} {from_host}"));
            matches.push(format!("{destination} iifname {UPLINK} {ip} saddr != {uplink}"));
        }
        let listener = SocketAddr::new(proxy.address, REDIRECT_PORT);
        matches.iter().map(|condition| format!("  {condition} dnat to {listener}\n")).collect()
    }

    /// A batch that turns this table into `next`. If edits are not enough, it recreates the sets of networks and the
    /// rules of the base chains. The chains of unchanged virtual addresses stay, and so does their round robin.
    pub(super) fn to(&self, next: &Self) -> String {
        if self.differs_by_elements(next) {
            return self.change(next);
        }
        let ip = self.spelling.ip;
        let chains = FIXED_CHAINS.into_iter().chain(self.host.is_ipv6().then_some("guard"));
        let mut text: String = chains.map(|chain| format!("flush chain {ip} {TABLE} {chain}\n")).collect();
        text.extend(["together", "gateways", "internal"].map(|set| format!("delete set {ip} {TABLE} {set}\n")));
        let kept = Self { together: BTreeSet::new(), gateways: BTreeSet::new(), ..self.clone() };
        format!("{text}delete counter {ip} {TABLE} udp_flows\n{}{}", next.declaration(), kept.change(next))
    }

    /// Whether [`edits`](Self::edits) can make the change. They never delete intervals, which several kernel versions
    /// do incorrectly; the isolation of networks depends on those sets.
    pub(super) fn differs_by_elements(&self, next: &Self) -> bool {
        self.together.is_subset(&next.together)
            && self.gateways.is_subset(&next.gateways)
            && (&self.internal, self.own, &self.proxy) == (&next.internal, next.own, &next.proxy)
    }

    fn change(&self, next: &Self) -> String {
        self.edits(next).iter().map(Edit::to_string).collect()
    }

    /// The edits that turn this table into `next`, if it [differs by elements](Self::differs_by_elements).
    pub(super) fn edits(&self, next: &Self) -> Vec<Edit> {
        let mut edits = Vec::new();
        let mut edit = |what: What| {
            if !matches!(&what, What::Add(_, elements) | What::Delete(_, elements) if elements.is_empty()) {
                edits.push(Edit { spelling: self.spelling, what });
            }
        };
        let together = next.together.difference(&self.together);
        edit(What::Add("together", together.map(|(from, to)| Element::Subnets(*from, *to)).collect()));
        let gateways = next.gateways.difference(&self.gateways);
        edit(What::Add("gateways", gateways.map(|gateway| Element::One((*gateway).into())).collect()));
        edit(What::Delete("host_marks", self.hosts.difference(&next.hosts).copied().map(Element::Mark).collect()));
        edit(What::Add("host_marks", next.hosts.difference(&self.hosts).copied().map(Element::Mark).collect()));
        let (old, new) = (self.sharing_one(), next.sharing_one());
        edit(What::Delete("self", old.difference(&new).copied().map(Element::Twice).collect()));
        edit(What::Add("self", new.difference(&old).copied().map(Element::Twice).collect()));
        let [old, new] = [self, next].map(|table| table.targets.keys().copied().collect_set());
        edit(What::Delete("virtual", old.difference(&new).copied().map(Element::One).collect()));
        edit(What::Add("virtual", new.difference(&old).copied().map(Element::One).collect()));
        // An address keeps its chain and its elements while it has backends; `nft::nat` explains why.
        let (old, new) = (self.served(), next.served());
        let goto = |address: &IpAddr| Element::Goto(*address, chain(*address));
        edit(What::Delete("served", old.difference(&new).copied().map(Element::One).collect()));
        edit(What::Delete("targets", old.difference(&new).map(goto).collect()));
        for address in old.difference(&new) {
            edit(What::DeleteChain(chain(*address)));
        }
        for (address, target) in &next.targets {
            if target.has_chain() && self.targets.get(address) != Some(target) {
                let backends = target.containers.iter().map(|container| (*container, None)).collect();
                edit(What::WriteChain(chain(*address), Nat::balance(backends, target.affinity, next.start_position)));
            }
        }
        edit(What::Add("served", new.difference(&old).copied().map(Element::One).collect()));
        edit(What::Add("targets", new.difference(&old).map(goto).collect()));
        edits
    }

    /// The virtual addresses that have backends, or wait for one.
    fn served(&self) -> BTreeSet<IpAddr> {
        self.targets.iter().filter(|(_, target)| target.has_chain()).map(|(address, _)| *address).collect_set()
    }

    /// Containers that may reach themselves through a virtual address (hairpin).
    fn sharing_one(&self) -> BTreeSet<IpAddr> {
        let containers = self.targets.values().flat_map(|target| &target.containers);
        containers.copied().filter(|address| *address != self.host).collect_set()
    }
}

pub(super) fn removal(spelling: &IpFamily) -> String {
    format!("delete table {} {TABLE}\n", spelling.ip)
}

fn elements(all: impl Iterator<Item = String>) -> String {
    let all = all.collect::<Vec<_>>().join(", ");
    if all.is_empty() { all } else { format!("elements = {{ {all} }};") }
}

fn chain(address: IpAddr) -> String {
    format!("to_{}", address.to_string().replace(['.', ':'], "_"))
}
