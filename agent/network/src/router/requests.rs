//! Counts the requests to containers on networks, in the router.
//!
//! The payload is not inspected, because it may be encrypted. A request is the first packet with the PSH flag (which
//! ends each write) that a client sends on a new connection, or after the container has pushed a response. So a request
//! counts once, however many packets it takes and however many requests share the connection. Concurrent requests on
//! one connection (HTTP/2, pipelining) count as one. UDP works the same way, with every packet treated as a push.
//!
//! The HTTP proxies count their own requests exactly, so their packets are left out.
//!
//! The connections of counted containers are kept off the [fast path](super::fast_path), where no rule would see them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
};

use roster_model::{
    collect::CollectBTree,
    id::{ServiceId, TaskId},
};
use roster_proxy::UPSTREAM_TTL;

use super::{OpenRouter, Router};
use crate::{
    NetworkError, ifname,
    netfilter::INET,
    nft::{self, NftError},
    refusals::Services,
};

/// A separate table, so that the counters survive the more frequent reloads of the router's own rules.
const TABLE: &str = "roster_requests";

/// The interfaces on which requests are counted.
pub(super) type Counted = BTreeSet<String>;

impl Router {
    /// The number of requests that each task has received since it was first passed here. Tasks on no network are
    /// omitted. Counting stops for all other tasks.
    pub(crate) async fn count_requests(&self, tasks: &BTreeSet<TaskId>) -> Result<BTreeMap<TaskId, u64>, NetworkError> {
        let mut routing = self.routing.lock().await;
        let joined = |task: &&TaskId| routing.joined.contains_key(*task);
        let interface = |task: &TaskId| (ifname::veth(&self.config.bridge, task), task.clone());
        let by_interface: BTreeMap<String, TaskId> = tasks.iter().filter(joined).map(interface).collect_map();
        let Some(router) = &mut routing.router else { return Ok(BTreeMap::new()) };
        let failed = |source| NetworkError::RouterRules { source };
        let wanted: Counted = by_interface.keys().cloned().collect_set();
        router.count_at(wanted).await.map_err(failed)?;
        if by_interface.is_empty() {
            return Ok(BTreeMap::new());
        }
        let counters = nft::counters(&router.netfilter, INET, TABLE);
        let counters = counters.map_err(|error| failed(NftError::Kernel(error)))?.into_iter();
        Ok(counters.filter_map(|(name, packets)| Some((by_interface.get(&name)?.clone(), packets))).collect_map())
    }

    /// See [`crate::refusals`].
    pub(crate) async fn count_refusals(&self, services: &Services) -> Result<BTreeMap<ServiceId, u64>, NetworkError> {
        let mut routing = self.routing.lock().await;
        let Some(router) = &mut routing.router else { return Ok(BTreeMap::new()) };
        router.count_refusals(services).await.map_err(NetworkError::RefusalCounters)
    }
}

impl OpenRouter {
    async fn count_refusals(&mut self, services: &Services) -> Result<BTreeMap<ServiceId, u64>, NftError> {
        let before = self.generation()?;
        let totals = self.refusals.read(&self.netfilter, Some(&self.netns.file), "roster_refusals", services).await?;
        self.accept_changes_since(before)?;
        Ok(totals)
    }

    /// Keeps a change of the counters from looking like damage to the router's own rules.
    fn accept_changes_since(&mut self, before: u32) -> Result<(), NftError> {
        let current = self.generation()?;
        if let Some((generation, _)) = &mut self.loaded
            && *generation == before
        {
            *generation = current;
        }
        Ok(())
    }

    async fn count_at(&mut self, wanted: Counted) -> Result<(), NftError> {
        let text = match &self.counted {
            Some(counted) if *counted == wanted => return Ok(()),
            Some(counted) if !counted.is_empty() && !wanted.is_empty() => change(counted, &wanted),
            // An earlier agent's counters may still exist.
            _ if wanted.is_empty() => match nft::has_table(&self.netfilter, INET, TABLE) {
                Ok(true) => format!("delete table inet {TABLE}\n"),
                Ok(false) => String::new(),
                Err(error) => return Err(NftError::Kernel(error)),
            },
            _ => whole(&wanted),
        };
        self.counted = None;
        if !text.is_empty() {
            let before = self.generation()?;
            nft::load_within(&self.netns.file, &text).await?;
            self.accept_changes_since(before)?;
        }
        self.counted = Some(wanted);
        Ok(())
    }
}

fn whole(wanted: &Counted) -> String {
    // Only the proxy's host and this one decrement it, because the tunnel hides all other hops.
    let lowest_ttl = UPSTREAM_TTL - 4;
    let mut text = format!(
        "\
add table inet {TABLE}
delete table inet {TABLE}
table inet {TABLE} {{
 set asked {{ typeof ct id; size 65536; flags dynamic,timeout; timeout 1m; }}
 map request_counters {{ type ifname : counter; }}
 set counted {{ type ifname; }}
 chain count {{ type filter hook forward priority 10;
  iifname != @counted oifname != @counted return
  meta priority set none
  meta l4proto != {{ tcp, udp }} return
  tcp flags & psh == 0 return
  ip ttl {lowest_ttl}-{UPSTREAM_TTL} return
  ct direction reply delete @asked {{ ct id }}
  ct direction original ct id != @asked counter name oifname map @request_counters add @asked {{ ct id }}
 }}
}}
"
    );
    text.push_str(&change(&Counted::new(), wanted));
    text
}

fn change(counted: &Counted, wanted: &Counted) -> String {
    let mut text = String::new();
    for name in counted.difference(wanted) {
        let gone =
            format!("delete element inet {TABLE} request_counters {{ {name:?} }}\ndelete counter inet {TABLE} {name}");
        writeln!(text, "{gone}\ndelete element inet {TABLE} counted {{ {name:?} }}")
            .expect("a String takes every write");
    }
    for name in wanted.difference(counted) {
        let come = format!(
            "add counter inet {TABLE} {name}\nadd element inet {TABLE} request_counters {{ {name:?} : {name:?} }}"
        );
        writeln!(text, "{come}\nadd element inet {TABLE} counted {{ {name:?} }}").expect("a String takes every write");
    }
    text
}
