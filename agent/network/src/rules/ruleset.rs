//! One of the host's tables, as data. It can be rendered as text for nft(8), and a change of its published ports also
//! as a [`Batch`].

use std::{
    collections::BTreeSet,
    fmt,
    net::{IpAddr, SocketAddr},
};

use crate::{
    ipv6_addresses::stand_in,
    netfilter::IPV4,
    nft::batch::{self, AFFINITY_SEED, Batch},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ruleset {
    pub(crate) family: u8,
    pub(crate) table: String,
    /// Commands for everything but `ports`.
    pub(super) fixed: String,
    /// Their chains have no other rules.
    pub(super) ports: Vec<PortRule>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PortRule {
    pub(super) chain: &'static str,
    pub(super) port: Port,
    pub(super) action: Action,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// To one of these backends.
    Dnat(Vec<(IpAddr, u16)>),
    /// To this port of the host.
    Redirect(u16),
}

/// The key of a published port. A port bound to one address sorts, and therefore matches, before a wildcard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Port {
    /// Inverted for sorting: `false` if the port is bound to an address.
    pub(super) any_address: bool,
    pub(super) host_ip: Option<IpAddr>,
    pub(super) udp: bool,
    pub(super) port: u16,
    pub(super) affinity: bool,
}

impl Ruleset {
    /// The batch that turns these rules into `next`. `None`: more than the ports differs.
    pub(crate) fn change(&self, next: &Self) -> Option<Batch> {
        if self.fixed != next.fixed {
            return None;
        }
        let mut batch = Batch::default();
        let mut table = batch.table(self.family, &self.table);
        for chain in self.ports.iter().map(|rule| rule.chain).collect::<BTreeSet<_>>() {
            table.flush_chain(chain);
        }
        for PortRule { chain, port, action } in &next.ports {
            let action = match action {
                Action::Redirect(to) => batch::redirect(*to),
                Action::Dnat(backends) => match backends[..] {
                    [(address, to)] => table.dnat(address, to),
                    _ => {
                        let backends: Vec<_> = backends.iter().map(|(address, to)| (*address, Some(*to))).collect();
                        table.balance(&backends, port.affinity)
                    }
                },
            };
            table.add_rule(chain, [batch::destination(port.host_ip, port.udp, port.port), action].concat());
        }
        Some(batch)
    }
}

impl Action {
    pub(super) fn dnat(backends: &[(impl Into<IpAddr> + Copy, u16)]) -> Self {
        Self::Dnat(backends.iter().map(|(address, port)| ((*address).into(), *port)).collect())
    }
}

impl Port {
    /// The port as it appears in the IPv4 rules.
    pub(super) fn by_four(self) -> Self {
        match self.host_ip {
            Some(IpAddr::V6(address)) => Self { host_ip: Some(stand_in(address).into()), ..self },
            _ => self,
        }
    }
}

impl fmt::Display for Ruleset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ip = if self.family == IPV4 { "ip" } else { "ip6" };
        f.write_str(&self.fixed)?;
        for PortRule { chain, port, action } in &self.ports {
            write!(f, "add rule {ip} {} {chain} ", self.table)?;
            if let Some(address) = port.host_ip {
                write!(f, "{ip} daddr {address} ")?;
            }
            write!(f, "{} dport {} ", if port.udp { "udp" } else { "tcp" }, port.port)?;
            match action {
                Action::Redirect(to) => writeln!(f, "redirect to :{to}")?,
                Action::Dnat(backends) => writeln!(f, "dnat to {}", choice(ip, backends, port.affinity))?,
            }
        }
        Ok(())
    }
}

/// The expression that chooses a backend.
fn choice(ip: &str, backends: &[(IpAddr, u16)], affinity: bool) -> String {
    if let [backend] = backends {
        return SocketAddr::from(*backend).to_string();
    }
    let entry = |(index, (address, port)): (usize, &(IpAddr, u16))| format!("{index} : {address} . {port}");
    let (count, map) = (backends.len(), backends.iter().enumerate().map(entry).collect::<Vec<_>>().join(", "));
    match affinity {
        true => format!("jhash {ip} saddr mod {count} seed {AFFINITY_SEED:#x} map {{ {map} }}"),
        false => format!("numgen inc mod {count} map {{ {map} }}"),
    }
}
