//! Evaluates firewalld's rules. firewalld passes a packet from zone to zone, so only the last step decides: the bridge
//! may be in a zone that drops its traffic, or in no zone and still be allowed, as when the default zone is trusted.
//!
//! The rules are therefore evaluated as the kernel would for the first packet of a connection. A rule with an unknown
//! condition is assumed not to match.

use serde_json::Value;

use super::{
    DNS, FIREWALLD, Table,
    rule::{Rule, is_meta, is_payload, members, names, overlaps, range},
};
use crate::rules::Scope;

/// Where a container's packet goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    Outside,
    NameServer,
}

impl Table<'_> {
    /// Whether the table has firewalld's rules. With its iptables backend, they are in a table shared with other
    /// programs.
    pub(super) fn is_firewalld(&self) -> bool {
        self.name == FIREWALLD || self.chains.contains_key("INPUT_ZONES")
    }

    /// Whether the chain accepts the packet. `None`: it returns to the calling chain without a verdict.
    pub(super) fn lets(&self, chain: &str, way: Way, own: &Scope) -> Option<bool> {
        for rule in self.chains.get(chain)?.rules.iter().filter(|rule| rule.is_for(way, own)) {
            if rule.drops() || rule.get("accept").is_some() {
                return Some(!rule.drops());
            }
            if rule.get("return").is_some() {
                return None;
            }
            let verdict = rule.target().and_then(|target| self.lets(target, way, own));
            if verdict.is_some() || rule.get("goto").is_some() {
                return verdict;
            }
        }
        None
    }
}

impl Rule<'_> {
    fn is_for(&self, way: Way, own: &Scope) -> bool {
        self.0.iter().all(|expression| match expression.get("match") {
            Some(comparison) => self.fits(comparison, way, own).unwrap_or(false),
            None => expression.pointer("/xt/type").and_then(Value::as_str) != Some("match"),
        })
    }

    /// Whether the packet satisfies the comparison. `None`: unknown.
    fn fits(&self, comparison: &Value, way: Way, own: &Scope) -> Option<bool> {
        let (left, right) = (comparison.get("left")?, comparison.get("right")?);
        let is_negative = comparison.get("op").and_then(Value::as_str) == Some("!=");
        let has = |word: &str| members(right).iter().any(|member| member.as_str() == Some(word));
        let is_so = if is_meta(left, "iifname") {
            names(right, &own.bridge)
        } else if is_meta(left, "oifname") {
            // The output interface may be any except the bridge. An interface that a zone lets its members send to is
            // assumed to be it. One that a policy matches regardless of the sender, such as Docker's bridge, is not.
            let may_be_out = self.get("accept").is_some() || self.names("iifname", &own.bridge);
            !is_negative && !names(right, &own.bridge) && may_be_out
        } else if left.pointer("/ct/key").and_then(Value::as_str) == Some("state") {
            has("new")
        } else if is_payload(left, "ip", "saddr") {
            overlaps(right, own.subnet)
        } else if is_payload(left, "udp", "dport") && way == Way::NameServer {
            members(right).into_iter().filter_map(range).any(|ports| ports.contains(&DNS))
        } else {
            return None;
        };
        Some(is_so != is_negative)
    }
}
