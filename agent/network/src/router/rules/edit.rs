//! Incremental rule changes for replicas, networks and hosts, as data. They can be rendered as text for nft(8) or sent
//! to the kernel as a [`Batch`].

use std::{
    fmt, io,
    net::{IpAddr, Ipv4Addr},
};

use rtnetlink::packet_core::DefaultNla;

use super::family::{IpFamily, Range, TABLE};
use crate::{
    ifname,
    netfilter::Netfilter,
    nft::{
        batch::{self, Batch, bytes},
        nat::Nat,
    },
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Edit {
    pub(super) spelling: &'static IpFamily,
    pub(super) what: What,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum What {
    Add(&'static str, Vec<Element>),
    Delete(&'static str, Vec<Element>),
    /// Creates a chain, or replaces its rules.
    WriteChain(String, Vec<Nat>),
    DeleteChain(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Element {
    One(IpAddr),
    /// An address concatenated with itself, to match hairpin traffic.
    Twice(IpAddr),
    Subnets(Range, Range),
    Goto(IpAddr, String),
    /// Maps the MAC address that a host has in the tunnel to its mark.
    Mark(Ipv4Addr),
}

/// Applies the edits atomically.
pub(crate) fn apply(netfilter: &Netfilter, edits: &[Edit]) -> io::Result<()> {
    let mut batch = Batch::default();
    for Edit { spelling, what } in edits {
        let mut table = batch.table(spelling.family, TABLE);
        match what {
            What::Add(set, all) => table.add_elements(set, &all.iter().map(Element::encoded).collect::<Vec<_>>()),
            What::Delete(set, all) => {
                table.delete_elements(set, &all.iter().map(|it| batch::element(it.key())).collect::<Vec<_>>());
            }
            What::DeleteChain(chain) => table.delete_chain(chain),
            What::WriteChain(chain, rules) => {
                table.add_chain(chain);
                table.flush_chain(chain);
                for nat in rules {
                    let rule = nat.encode(&mut table);
                    table.add_rule(chain, rule);
                }
            }
        }
    }
    batch.commit(netfilter)
}

impl fmt::Display for Edit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ip = self.spelling.ip;
        let elements = |elements: &[Element]| elements.iter().map(Element::to_string).collect::<Vec<_>>().join(", ");
        match &self.what {
            What::Add(set, all) => writeln!(f, "add element {ip} {TABLE} {set} {{ {} }}", elements(all)),
            What::Delete(set, all) => writeln!(f, "delete element {ip} {TABLE} {set} {{ {} }}", elements(all)),
            What::WriteChain(chain, rules) => {
                writeln!(f, "add chain {ip} {TABLE} {chain}\nflush chain {ip} {TABLE} {chain}")?;
                rules.iter().try_for_each(|nat| writeln!(f, "add rule {ip} {TABLE} {chain} {nat}"))
            }
            What::DeleteChain(chain) => {
                writeln!(f, "flush chain {ip} {TABLE} {chain}\ndelete chain {ip} {TABLE} {chain}")
            }
        }
    }
}

impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One(address) => write!(f, "{address}"),
            Self::Twice(address) => write!(f, "{address} . {address}"),
            Self::Subnets(from, to) => write!(f, "{from} . {to}"),
            Self::Goto(address, chain) => write!(f, "{address} : goto {chain}"),
            Self::Mark(host) => {
                let mac = ifname::tunnel_mac(*host).map(|byte| format!("{byte:02x}")).join(":");
                write!(f, "{mac} : {:#x}", ifname::mark(*host))
            }
        }
    }
}

impl Element {
    fn key(&self) -> Vec<u8> {
        match self {
            Self::One(address) | Self::Goto(address, _) => bytes(*address),
            Self::Twice(address) => bytes(*address).repeat(2),
            Self::Subnets(from, to) => [bytes(from.first()), bytes(to.first())].concat(),
            Self::Mark(host) => ifname::tunnel_mac(*host).to_vec(),
        }
    }

    fn encoded(&self) -> DefaultNla {
        match self {
            Self::One(_) | Self::Twice(_) => batch::element(self.key()),
            Self::Subnets(from, to) => batch::interval(self.key(), [bytes(from.last()), bytes(to.last())].concat()),
            Self::Goto(_, chain) => batch::goto(self.key(), chain),
            Self::Mark(host) => batch::mapping(self.key(), ifname::mark(*host).to_ne_bytes().to_vec()),
        }
    }
}
