//! Finds the chains that drop incoming connections to the ports of `x-route`. Unlike published ports, these are not
//! forwarded, so a firewall's input rules apply.

use roster_model::spec::{HTTP_PORT, HTTPS_PORT};

use super::{DropChain, Table, Tool};
use crate::rules::Scope;

impl Table<'_> {
    pub(super) fn route_blockers(&self, own: &Scope) -> Vec<(u16, DropChain)> {
        let mut blockers = Vec::new();
        for chain in self.dropping("input") {
            for port in [HTTP_PORT, HTTPS_PORT] {
                if !self.reached_from(chain).flat_map(|chain| &chain.rules).any(|rule| rule.may_allow(port, own)) {
                    let (chain, remedy) = (self.place(chain), self.remedy_for_port(chain, port));
                    blockers.push((port, DropChain { chain, drops: "incoming connections", remedy, v6: false }));
                }
            }
        }
        blockers
    }

    fn remedy_for_port(&self, chain: &str, port: u16) -> String {
        if self.is_firewalld() {
            format!("firewall-cmd --permanent --add-port={port}/tcp && firewall-cmd --reload")
        } else if self.chains.contains_key("ufw-user-input") {
            format!("ufw allow {port}/tcp")
        } else if self.tool == Tool::IptablesLegacy {
            format!("iptables-legacy -I {chain} -p tcp --dport {port} -j ACCEPT")
        } else {
            format!("nft 'insert rule {} {} {chain} tcp dport {port} accept'", self.family, self.name)
        }
    }
}
