//! Renders the rules of one IP version for nft(8).

use std::{collections::BTreeSet, net::IpAddr};

use super::{
    Range, Table, Target,
    edit::{Edit, Element, What},
    family::{IpFamily, TABLE},
};
use crate::{
    directory::RemoteHosts,
    dns,
    ifname::CONTAINER_INTERFACE as UPLINK,
    router::{
        fast_path::{BUSY, OFFERED},
        tunnel::DEVICE as TUNNEL,
        wireguard::DEVICE as WIREGUARD,
    },
};

const DNS_QUERY: &str = "meta l4proto { tcp, udp } th dport 53";

impl Table {
    /// A batch that replaces the whole table.
    pub(super) fn full(&self) -> String {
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
        let mut text = format!(
            "\
add table {ip} {TABLE}
delete table {ip} {TABLE}
table {ip} {TABLE} {{
 set together {{ type {address} . {address}; flags interval; }}
 set gateways {{ type {address}; }}
 set internal {{ type {address}; flags interval; {internal} }}
 set virtual {{ type {address}; }}
 set self {{ type {address} . {address}; }}
 map single {{ type {address} : {address}; }}
 map several {{ type {address} : verdict; }}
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
  dnat to {ip} daddr map @single
  {ip} daddr vmap @several
 }}
 chain refuse {{ type filter hook prerouting priority -90;
  {ip} daddr @virtual reject
 }}
 chain forward {{ type filter hook forward priority 0;
{offer}  ct state established,related accept
  iifname {TUNNEL} oifname != {UPLINK} accept
  iifname {TUNNEL} reject with {icmp} admin-prohibited
  oifname {UPLINK} {ip} saddr @internal reject with {icmp} admin-prohibited
  oifname {UPLINK} {ip} daddr {host} accept
  oifname {UPLINK} {ip} daddr {uplink} reject with {icmp} admin-prohibited
  oifname {UPLINK} accept
  iifname {UPLINK} {ip} saddr {host} accept
  iifname {UPLINK} {ip} saddr {uplink} reject with {icmp} admin-prohibited
  iifname {UPLINK} {ip} daddr @internal reject with {icmp} admin-prohibited
  iifname {UPLINK} accept
  {ip} saddr . {ip} daddr @together accept
  reject with {icmp} admin-prohibited
 }}
 chain input {{ type filter hook input priority 0;
  ct state established,related accept
  meta l4proto {icmp_protocol} accept
{own_ports}  reject
 }}
 chain postrouting {{ type nat hook postrouting priority 100;
  oifname {UPLINK} {ip} saddr != {uplink} masquerade
  {ip} saddr . {ip} daddr @self masquerade
{own} }}
}}
"
        );
        let nothing = Self::of(self.spelling, host, uplink, self.own, &RemoteHosts::default());
        text.push_str(&nothing.change(self));
        text
    }

    /// A batch that turns this table into `next`: incremental if possible, otherwise a full reload.
    pub(super) fn to(&self, next: &Self) -> String {
        if self.differs_by_elements(next) { self.change(next) } else { next.full() }
    }

    /// Whether [`edits`](Self::edits) can make the change. They never delete intervals, which several kernel versions
    /// do incorrectly; the isolation of networks depends on those sets.
    pub(super) fn differs_by_elements(&self, next: &Self) -> bool {
        self.together.is_subset(&next.together)
            && self.gateways.is_subset(&next.gateways)
            && (&self.internal, self.own) == (&next.internal, next.own)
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
        let (gone, come) = (self.beside(next), next.beside(self));
        edit(What::Delete("virtual", gone.iter().map(|(address, _)| Element::One(**address)).collect()));
        edit(What::Delete("single", gone.iter().filter_map(single).collect()));
        edit(What::Delete("several", gone.iter().filter_map(several).collect()));
        for (address, _) in gone.iter().filter(|(_, target)| target.containers.len() > 1) {
            edit(What::DeleteChain(chain(**address)));
        }
        for (address, target) in come.iter().filter(|(_, target)| target.containers.len() > 1) {
            let (containers, affinity) = (target.containers.clone(), target.affinity);
            edit(What::Spread { chain: chain(**address), containers, affinity });
        }
        edit(What::Add("virtual", come.iter().map(|(address, _)| Element::One(**address)).collect()));
        edit(What::Add("single", come.iter().filter_map(single).collect()));
        edit(What::Add("several", come.iter().filter_map(several).collect()));
        edits
    }

    /// The targets that are different or missing in `other`.
    fn beside<'a>(&'a self, other: &Self) -> Vec<(&'a IpAddr, &'a Target)> {
        self.targets.iter().filter(|(address, target)| other.targets.get(*address) != Some(*target)).collect()
    }

    /// Containers that may reach themselves through a virtual address (hairpin).
    fn sharing_one(&self) -> BTreeSet<IpAddr> {
        let containers = self.targets.values().flat_map(|target| &target.containers);
        containers.copied().filter(|address| *address != self.host).collect()
    }
}

pub(super) fn removal(spelling: &IpFamily) -> String {
    format!("delete table {} {TABLE}\n", spelling.ip)
}

fn elements(all: impl Iterator<Item = String>) -> String {
    let all = all.collect::<Vec<_>>().join(", ");
    if all.is_empty() { all } else { format!("elements = {{ {all} }};") }
}

fn single((address, target): &(&IpAddr, &Target)) -> Option<Element> {
    let [container] = target.containers[..] else { return None };
    Some(Element::To(**address, container))
}

fn several((address, target): &(&IpAddr, &Target)) -> Option<Element> {
    (target.containers.len() > 1).then(|| Element::Goto(**address, chain(**address)))
}

fn chain(address: IpAddr) -> String {
    format!("to_{}", address.to_string().replace(['.', ':'], "_"))
}
