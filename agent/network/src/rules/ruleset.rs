//! One of the host's tables as data, and the changes that lead to it. A change can be rendered as text for nft(8), and a
//! change of published ports also as a [`Batch`].

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
};

use super::port::{Dispatch, Port};
use crate::{
    netfilter::IPV4,
    nft::{
        batch::{self, Batch},
        nat::{Backend, Nat, StartPosition},
    },
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ruleset {
    pub(crate) family: u8,
    pub(crate) table: String,
    /// Commands for everything but `ports`.
    pub(super) fixed: String,
    /// `None`: those of an earlier agent are left unchanged.
    pub(super) ports: Option<BTreeMap<Port, Action>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Dnat {
        backends: Vec<Backend>,
        affinity: bool,
    },
    /// To this port of the host.
    Redirect(u16),
    /// No NAT.
    Exempt,
}

/// The elements of the kernel's verdict maps: the chain that each port leads to.
#[derive(Debug)]
pub(crate) struct Elements(BTreeMap<Port, String>);

/// One transaction. A port that stays keeps its chain and its element; [`crate::nft::nat`] explains why.
#[derive(Debug)]
pub(crate) struct Change<'a> {
    rules: &'a Ruleset,
    reloads_fixed: bool,
    deleted_elements: Vec<Port>,
    deleted_chains: Vec<String>,
    written_chains: Vec<(Port, &'a Action)>,
    added_elements: Vec<Port>,
}

impl Ruleset {
    /// The change from these rules to `next`. `None`: the ports of one of them are unknown.
    pub(crate) fn change<'a>(&self, next: &'a Self) -> Option<Change<'a>> {
        let mut change = Change::new(next, self.fixed != next.fixed);
        let mut old = self.ports.as_ref()?.iter().peekable();
        for (port, action) in next.ports.as_ref()? {
            while let Some((removed, _)) = old.next_if(|(old, _)| *old < port) {
                change.deleted_elements.push(*removed);
            }
            match old.next_if(|(old, _)| *old == port) {
                Some((_, old)) if old == action => continue,
                Some(_) => {}
                None => change.added_elements.push(*port),
            }
            change.written_chains.push((*port, action));
        }
        change.deleted_elements.extend(old.map(|(port, _)| port));
        change.deleted_chains = change.deleted_elements.iter().map(|port| port.chain()).collect();
        Some(change)
    }

    /// The change that writes all rules to a table with these chains and elements.
    pub(crate) fn reload(&self, mut chains: BTreeSet<String>, Elements(mut elements): Elements) -> Change<'_> {
        let mut change = Change::new(self, true);
        for (port, action) in self.ports.iter().flatten() {
            let chain = port.chain();
            chains.remove(&chain);
            match elements.get(port) == Some(&chain) {
                true => _ = elements.remove(port),
                false => change.added_elements.push(*port),
            }
            change.written_chains.push((*port, action));
        }
        chains.retain(|chain| self.dispatch_chains().iter().any(|dispatch| dispatch.owns(chain)));
        change.deleted_elements.extend(elements.into_keys());
        change.deleted_chains.extend(chains);
        change
    }

    /// Collects the elements of this table's maps. `read` returns the keys and chains of one map.
    pub(crate) fn elements(
        &self,
        read: impl Fn(&str) -> io::Result<BTreeMap<Vec<u8>, String>>,
    ) -> io::Result<Elements> {
        let mut elements = BTreeMap::new();
        for dispatch in self.dispatch_chains() {
            let both = read(&dispatch.map(true))?.into_iter().chain(read(&dispatch.map(false))?);
            elements.extend(both.filter_map(|(key, chain)| Some((Port::from_key(*dispatch, &key)?, chain))));
        }
        Ok(Elements(elements))
    }

    pub(crate) fn has_exactly(&self, Elements(elements): Elements) -> bool {
        self.ports.iter().flatten().map(|(port, _)| (*port, port.chain())).eq(elements)
    }

    fn dispatch_chains(&self) -> &'static [Dispatch] {
        match (&self.ports, self.family) {
            (None, _) => &[],
            (Some(_), IPV4) => &[Dispatch::Published],
            (Some(_), _) => &[Dispatch::Published, Dispatch::Loopback],
        }
    }
}

impl Action {
    pub(super) fn dnat(backends: &[(impl Into<IpAddr> + Copy, u16)], affinity: bool) -> Self {
        let backends = backends.iter().map(|(address, port)| ((*address).into(), Some(*port))).collect();
        Self::Dnat { backends, affinity }
    }

    fn statements(&self, start_position: StartPosition) -> Vec<Nat> {
        match self {
            Self::Dnat { backends, affinity } => Nat::balance(backends.clone(), *affinity, start_position),
            Self::Redirect(port) => vec![Nat::Redirect(*port)],
            Self::Exempt => Vec::new(),
        }
    }
}

impl<'a> Change<'a> {
    fn new(rules: &'a Ruleset, reloads_fixed: bool) -> Self {
        let (deleted_elements, deleted_chains, written_chains, added_elements) = Default::default();
        Self { rules, reloads_fixed, deleted_elements, deleted_chains, written_chains, added_elements }
    }

    /// The chains of the ports that are added, changed or removed.
    pub(crate) fn chains(&self) -> impl Iterator<Item = String> {
        self.written_chains.iter().map(|(port, _)| port.chain()).chain(self.deleted_chains.iter().cloned())
    }

    /// `None`: more than the ports changes.
    pub(crate) fn batch(&self, start_position: StartPosition) -> Option<Batch> {
        if self.reloads_fixed {
            return None;
        }
        let mut batch = Batch::default();
        let mut table = batch.table(self.rules.family, &self.rules.table);
        for port in &self.deleted_elements {
            table.delete_elements(&port.map(), &[batch::element(port.key())]);
        }
        for chain in &self.deleted_chains {
            table.delete_chain(chain);
        }
        for (port, action) in &self.written_chains {
            let chain = port.chain();
            table.add_chain(&chain);
            table.flush_chain(&chain);
            for nat in action.statements(start_position) {
                let nat = nat.encode(&mut table);
                table.add_rule(&chain, [batch::destination(port.host_ip, port.udp, port.port), nat].concat());
            }
        }
        for port in &self.added_elements {
            table.add_elements(&port.map(), &[batch::goto(port.key(), &port.chain())]);
        }
        Some(batch)
    }

    /// The commands for nft. They always reload the fixed rules.
    pub(crate) fn text(&self, start_position: StartPosition) -> String {
        let (ip, address) = if self.rules.family == IPV4 { ("ip", "ipv4_addr") } else { ("ip6", "ipv6_addr") };
        let table = format!("{ip} {}", self.rules.table);
        let mut text = self.rules.fixed.clone();
        for dispatch in self.rules.dispatch_chains() {
            let (bound, wildcard) = (dispatch.map(true), dispatch.map(false));
            text += &format!(
                "\
add map {table} {bound} {{ type {address} . inet_proto . inet_service : verdict; }}
add map {table} {wildcard} {{ type inet_proto . inet_service : verdict; }}
flush chain {table} {dispatch}
add rule {table} {dispatch} {ip} daddr . meta l4proto . th dport vmap @{bound}
add rule {table} {dispatch} meta l4proto . th dport vmap @{wildcard}
"
            );
        }
        for port in &self.deleted_elements {
            text += &format!("delete element {table} {} {{ {} }}\n", port.map(), port.key_text());
        }
        for chain in &self.deleted_chains {
            text += &format!("flush chain {table} {chain}\ndelete chain {table} {chain}\n");
        }
        for (port, action) in &self.written_chains {
            let chain = port.chain();
            let address = port.host_ip.map(|address| format!("{ip} daddr {address} ")).unwrap_or_default();
            text += &format!("add chain {table} {chain}\nflush chain {table} {chain}\n");
            for nat in action.statements(start_position) {
                text += &format!("add rule {table} {chain} {address}{} dport {} {nat}\n", port.protocol(), port.port);
            }
        }
        for port in &self.added_elements {
            text += &format!("add element {table} {} {{ {} : goto {} }}\n", port.map(), port.key_text(), port.chain());
        }
        text
    }
}
