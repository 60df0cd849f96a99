//! Counts the TCP connections that are refused because a service has no replica, so that they count as demand.
//!
//! A connection that was neither load-balanced nor held still has its original destination after NAT: a virtual address
//! in the router, or a published port on the host. Each of the two has a table for this, but only while it counts.

use std::{collections::BTreeMap, fmt::Write, fs::File, net::Ipv4Addr};

use roster_model::id::ServiceId;

use crate::{
    netfilter::{INET, Netfilter},
    nft::{self, NftError},
};

/// Where clients connect to a service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Destinations {
    pub addresses: Vec<Ipv4Addr>,
    /// Published TCP ports.
    pub ports: Vec<u16>,
}

pub(crate) type Services = BTreeMap<ServiceId, Destinations>;

/// The counters in one network namespace.
#[derive(Debug, Default)]
pub(crate) struct RefusalCounters {
    /// The batch that was loaded last. `None`: an earlier agent's table may still exist.
    loaded: Option<String>,
}

impl RefusalCounters {
    /// Counts for exactly these services, in the `router` or else on the host. Returns the totals since they last changed.
    pub(crate) async fn read(
        &mut self,
        netfilter: &Netfilter,
        router: Option<&File>,
        table: &str,
        services: &Services,
    ) -> Result<BTreeMap<ServiceId, u64>, NftError> {
        let rules = rules(services, router.is_some());
        let batch = batch(table, &rules, router.is_some());
        if self.loaded.as_ref() != Some(&batch) {
            self.loaded = None;
            if !rules.is_empty() || nft::has_table(netfilter, INET, table).map_err(NftError::Kernel)? {
                match router {
                    Some(netns) => nft::load_within(netns, &batch).await?,
                    None => nft::load(&batch).await?,
                }
            }
            self.loaded = Some(batch);
        }
        let mut totals = BTreeMap::new();
        if rules.is_empty() {
            return Ok(totals);
        }
        let counters = nft::counters(netfilter, INET, table).map_err(NftError::Kernel)?;
        if counters.is_empty() {
            // Another program has flushed the host's rules.
            self.loaded = None;
        }
        for (number, service) in services.keys().enumerate() {
            if let Some((_, packets)) = counters.iter().find(|(name, _)| *name == counter(number)) {
                totals.insert(service.clone(), *packets);
            }
        }
        Ok(totals)
    }
}

fn counter(number: usize) -> String {
    format!("service_{number}")
}

/// The counter and the match of each service that has a destination in the namespace.
fn rules(services: &Services, is_router: bool) -> Vec<(String, String)> {
    let mut rules = Vec::new();
    for (number, Destinations { addresses, ports }) in services.values().enumerate() {
        let (key, values): (&str, Vec<String>) = match is_router {
            true => ("ip daddr", addresses.iter().map(ToString::to_string).collect()),
            false => ("tcp dport", ports.iter().map(ToString::to_string).collect()),
        };
        if !values.is_empty() {
            rules.push((counter(number), format!("{key} {{ {} }}", values.join(", "))));
        }
    }
    rules
}

fn batch(table: &str, rules: &[(String, String)], is_router: bool) -> String {
    let mut text = format!("add table inet {table}\ndelete table inet {table}\n");
    if rules.is_empty() {
        return text;
    }
    // In the router, this is just before the chain `refuse`.
    let hook = if is_router { "prerouting priority -91" } else { "input priority 0" };
    text += &format!("add table inet {table}\nadd chain inet {table} count {{ type filter hook {hook}; }}\n");
    for (counter, destination) in rules {
        let rule = format!("tcp flags & (syn | ack) == syn {destination} counter name {counter}");
        writeln!(text, "add counter inet {table} {counter}\nadd rule inet {table} count {rule}")
            .expect("a String takes every write");
    }
    text
}
