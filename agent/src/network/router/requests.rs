//! How many requests containers on networks are sent, as their router sees it.
//!
//! Nothing here reads what is said, which may be encrypted. A request is what a client pushes (TCP's flag PSH, which ends
//! each write) when it is its turn: at the beginning of a connection, and again once the container has pushed an answer.
//! So a request counts once, whether it comes in one packet or in many, and however many follow on one connection.
//! Several that are under way at once on one connection (HTTP/2, pipelining) count as one. The same goes for UDP, where
//! every packet is a push.
//!
//! The connections of these containers are kept off the [fast path](super::fast_path), where no rule would see them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
};

use roster_model::id::TaskId;
use rtnetlink::packet_core::DefaultNla;

use super::Router;
use crate::network::{
    Network, NetworkError, naming,
    netfilter::{Kind, attribute, nested},
    nft::{self, NftError},
};

/// Beside the router's own rules, which are made anew more often: these counters go on.
const TABLE: &str = "roster_requests";

/// linux/netfilter.h
const NFPROTO_INET: u8 = 1;
// linux/netfilter/nfnetlink.h and nf_tables.h.
const GET_OBJECTS: Kind = Kind { subsystem: 10, message: 19 };
const NFTA_OBJ_TABLE: u16 = 1;
const NFTA_OBJ_NAME: u16 = 2;
const NFTA_OBJ_DATA: u16 = 4;
const NFTA_COUNTER_PACKETS: u16 = 2;

/// The interfaces that are counted at.
pub(super) type Counted = BTreeSet<String>;

impl Network {
    /// How many requests each of these has got since it was first asked for here; none of those that are on no network.
    /// The others' counting ends.
    pub async fn count_requests(&self, tasks: &BTreeSet<TaskId>) -> Result<BTreeMap<TaskId, u64>, NetworkError> {
        let mut routing = self.routing.lock().await;
        let joined = |task: &&TaskId| routing.joined.contains_key(*task);
        let interface = |task: &TaskId| (naming::veth(&self.config.bridge, task), task.clone());
        let by_interface: BTreeMap<String, TaskId> = tasks.iter().filter(joined).map(interface).collect();
        let Some(router) = &mut routing.router else { return Ok(BTreeMap::new()) };
        let failed = |source| NetworkError::RouterRules { source };
        let wanted: Counted = by_interface.keys().cloned().collect();
        router.count_at(wanted).await.map_err(failed)?;
        if by_interface.is_empty() {
            return Ok(BTreeMap::new());
        }
        let mut counts = BTreeMap::new();
        let table = DefaultNla::new(NFTA_OBJ_TABLE, [TABLE.as_bytes(), &[0]].concat());
        let read = router.netfilter.dump(GET_OBJECTS, NFPROTO_INET, &[table], |counter| {
            let name = attribute(counter, NFTA_OBJ_NAME).and_then(|name| std::str::from_utf8(name).ok());
            let task = name.and_then(|name| by_interface.get(name.trim_end_matches('\0')));
            let packets = nested(counter, &[NFTA_OBJ_DATA, NFTA_COUNTER_PACKETS]).and_then(|it| it.try_into().ok());
            counts.extend(task.cloned().zip(packets.map(u64::from_be_bytes)));
        });
        read.map_err(|error| failed(NftError::Kernel(error)))?;
        Ok(counts)
    }
}

impl Router {
    async fn count_at(&mut self, wanted: Counted) -> Result<(), NftError> {
        let text = match &self.counted {
            Some(counted) if *counted == wanted => return Ok(()),
            Some(counted) if !counted.is_empty() && !wanted.is_empty() => change(counted, &wanted),
            // What an earlier agent counted may still be there.
            _ if wanted.is_empty() => match nft::has_table(&self.netfilter, NFPROTO_INET, TABLE) {
                Ok(true) => format!("delete table inet {TABLE}\n"),
                Ok(false) => String::new(),
                Err(error) => return Err(NftError::Kernel(error)),
            },
            _ => whole(&wanted),
        };
        self.counted = None;
        if !text.is_empty() {
            let before = nft::generation(&self.netfilter).map_err(NftError::Kernel)?;
            nft::load_within(&self.netns.file, &text).await?;
            let after = nft::generation(&self.netfilter).map_err(NftError::Kernel)?;
            // The router's own rules are still as they were.
            if let Some((generation, _)) = self.loaded.as_mut().filter(|(generation, _)| *generation == before) {
                *generation = after;
            }
        }
        self.counted = Some(wanted);
        Ok(())
    }
}

fn whole(wanted: &Counted) -> String {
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
