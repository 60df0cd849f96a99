//! Network fault injection: temporarily drops or delays packets between this host and others.
//!
//! Each fault has its own nftables table, whose rules apply only while its set contains an element. The element has a
//! timeout, so the kernel expires it even if the agent has died, and the rules stop matching. The next check deletes
//! them.
//!
//! The rules match all traffic to and from other hosts: that of the host itself, its containers and the tunnel.
//! Loopback, the container bridge and port 22 are exempt, and so is IPv6 neighbour discovery, without which port 22
//! would be unreachable. A link's rules match only the tunnel's outgoing packets.

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use roster_model::{
    fault::{MILLION, Slowness},
    id::FaultId,
};
use serde_json::Value;
use tokio::sync::Mutex;

use super::{
    NetworkConfig, NetworkError,
    netem::{self, DelayError},
    nft,
};

/// Minimum burst of a rate limit, in bytes: the kernel passes on packets of up to 64 KiB.
const MIN_BURST: u64 = 128 << 10;
/// The fast path's shortcut bypasses these rules, except for packets with a priority. Qdiscs treat 8 like none.
const AVOID_SHORTCUT: &str = "meta priority none meta priority set 0:8";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetworkFault {
    /// Drops all traffic between this host and these addresses. Empty: all other hosts.
    Cut(Vec<IpAddr>),
    Slow(Slowness),
    /// Degrades what the tunnel, VXLAN or WireGuard, sends to this UDP port of each peer.
    Link {
        peers: Vec<Ipv4Addr>,
        port: u16,
        slowness: Slowness,
    },
}

impl NetworkFault {
    fn delay(&self) -> Option<Duration> {
        match self {
            Self::Slow(slowness) | Self::Link { slowness, .. } if !slowness.delay.is_zero() => Some(slowness.delay),
            _ => None,
        }
    }
}

/// The network faults that are injected on this host. Their state is in the kernel: one nftables table each.
#[derive(Debug)]
pub struct Faults {
    bridge: String,
    /// The network's table, after which the faults' tables are named.
    table: String,
    /// Whether faults, or their leftovers, may exist. Locked during every change.
    may_exist: Mutex<bool>,
}

impl Faults {
    pub(super) fn new(config: &NetworkConfig) -> Self {
        Self { bridge: config.bridge.clone(), table: config.table.clone(), may_exist: Mutex::new(true) }
    }

    /// Checks whether the kernel would accept the fault. Leaves no lasting change.
    pub async fn check(&self, id: &FaultId, what: &NetworkFault, lasts: Duration) -> Result<(), NetworkError> {
        self.load(id, what, lasts, true).await
    }

    /// Starts the fault. Calling this again restarts its timeout.
    pub async fn begin(&self, id: &FaultId, what: &NetworkFault, lasts: Duration) -> Result<(), NetworkError> {
        self.load(id, what, lasts, false).await
    }

    async fn load(
        &self,
        id: &FaultId,
        what: &NetworkFault,
        lasts: Duration,
        dry_run: bool,
    ) -> Result<(), NetworkError> {
        let mut may_exist = self.may_exist.lock().await;
        let (mut band, mut is_only_delay) = (None, false);
        if what.delay().is_some() {
            let active = self.active_faults(&mut may_exist, None).await?;
            let is_free = |band: &u8| active.iter().all(|(other, used)| other == id || *used != Some(*band));
            band = Some(netem::BANDS.filter(is_free).min().ok_or(DelayError::TooMany)?);
            is_only_delay = active.iter().all(|(_, band)| band.is_none());
        }
        *may_exist |= !dry_run;
        let loaded: Result<(), NetworkError> = async {
            if let Some((band, delay)) = band.zip(what.delay()) {
                netem::prepare(&self.bridge, band, delay).await?;
            }
            let rules = rules(&self.fault_table(id), &self.bridge, what, band, lasts);
            let loaded = if dry_run { nft::check(&rules).await } else { nft::load(&rules).await };
            loaded.map_err(|source| self.fault_error(id, source))
        }
        .await;
        if is_only_delay && (dry_run || loaded.is_err()) {
            netem::clear().await?;
        }
        loaded
    }

    /// Atomically restarts the timeout, unless the fault has expired. The rules stay, because a new rate limit would
    /// allow another burst.
    pub async fn renew(&self, id: &FaultId, lasts: Duration) -> Result<(), NetworkError> {
        let _turn = self.may_exist.lock().await;
        if !self.table_of(id).await?.is_some_and(|table| has_elements(&table)) {
            return Ok(());
        }
        let table = self.fault_table(id);
        let batch = format!("flush set inet {table} on\nadd element inet {table} on {}\n", elements(lasts));
        nft::load(&batch).await.map_err(|source| self.fault_error(id, source))
    }

    /// Stops the fault. Does nothing if it is not active.
    pub async fn end(&self, id: &FaultId) -> Result<(), NetworkError> {
        self.active_faults(&mut *self.may_exist.lock().await, Some(id)).await.map(drop)
    }

    /// Lists the active faults and removes the leftovers of expired ones.
    pub async fn list(&self) -> Result<Vec<FaultId>, NetworkError> {
        let on = self.active_faults(&mut *self.may_exist.lock().await, None).await?;
        Ok(on.into_iter().map(|(id, _)| id).collect())
    }

    /// Removes the expired faults and `ending`. Lists the others, each with the band of its delay.
    async fn active_faults(
        &self,
        may_exist: &mut bool,
        ending: Option<&FaultId>,
    ) -> Result<Vec<(FaultId, Option<u8>)>, NetworkError> {
        let (mut on, mut removed_delay) = (Vec::new(), false);
        if !*may_exist && ending.is_none() {
            return Ok(on);
        }
        for id in self.fault_ids().await? {
            let Some(table) = self.table_of(&id).await? else { continue };
            if has_elements(&table) && ending != Some(&id) {
                on.push((id, delay_band(&table)));
            } else {
                nft::load(&removal(&self.fault_table(&id))).await.map_err(|source| self.fault_error(&id, source))?;
                removed_delay |= delay_band(&table).is_some();
            }
        }
        if removed_delay && on.iter().all(|(_, band)| band.is_none()) {
            netem::clear().await?;
        }
        *may_exist = !on.is_empty();
        Ok(on)
    }

    /// Stops all faults.
    pub(super) async fn end_all(&self) -> Result<(), NetworkError> {
        for id in self.fault_ids().await? {
            self.end(&id).await?;
        }
        Ok(())
    }

    /// The objects in the fault's table; `None` if the table does not exist.
    async fn table_of(&self, id: &FaultId) -> Result<Option<Vec<Value>>, NetworkError> {
        match nft::objects(&["list", "table", "inet", &self.fault_table(id)]).await {
            // Without nft, no fault can have been started.
            Err(nft::NftError::Run(error)) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(nft::NftError::Refused(_)) if !self.fault_ids().await?.contains(id) => Ok(None),
            table => table.map(Some).map_err(|source| self.fault_error(id, source)),
        }
    }

    async fn fault_ids(&self) -> Result<Vec<FaultId>, NetworkError> {
        let listed = match nft::objects(&["list", "tables", "inet"]).await {
            Err(nft::NftError::Run(error)) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            listed => listed.map_err(|source| NetworkError::Rules { table: self.table.clone(), source })?,
        };
        let prefix = self.fault_prefix();
        let id = |object: &Value| object.pointer("/table/name")?.as_str()?.strip_prefix(&prefix)?.parse().ok();
        Ok(listed.iter().filter_map(id).collect())
    }

    fn fault_prefix(&self) -> String {
        format!("{}_fault_", self.table)
    }

    fn fault_table(&self, id: &FaultId) -> String {
        self.fault_prefix() + id.as_str()
    }

    fn fault_error(&self, id: &FaultId, source: nft::NftError) -> NetworkError {
        NetworkError::Rules { table: self.fault_table(id), source }
    }
}

fn has_elements(table: &[Value]) -> bool {
    table.iter().any(|object| object.pointer("/set/elem").is_some())
}

/// The band into which the table's rules direct packets.
fn delay_band(table: &[Value]) -> Option<u8> {
    let mut expressions = table.iter().filter_map(|object| object.pointer("/rule/expr")?.as_array()).flatten();
    expressions.find_map(|expression| match expression.pointer("/mangle/key/meta/key")?.as_str()? {
        // Earlier releases select their only band with a mark.
        "mark" => Some(*netem::BANDS.start()),
        _ => u8::from_str_radix(expression["mangle"]["value"].as_str()?.strip_prefix(netem::HANDLE)?, 16).ok(),
    })
}

/// Removes the table whether it exists or not.
fn removal(table: &str) -> String {
    format!("add table inet {table}\ndelete table inet {table}\n")
}

fn elements(lasts: Duration) -> String {
    format!("{{ ipv4 timeout {0}ms, ipv6 timeout {0}ms }}", lasts.as_millis().max(1))
}

fn rules(table: &str, bridge: &str, what: &NetworkFault, band: Option<u8>, lasts: Duration) -> String {
    let elements = elements(lasts);
    let classify =
        band.map_or(AVOID_SHORTCUT.to_owned(), |band| format!("meta priority set {}{band:x}", netem::HANDLE));
    let outgoing = |slowness: &Slowness| [vec![classify.clone()], loss_and_rate(slowness)].concat();
    let lines = match what {
        NetworkFault::Cut(from) => [cut(from, "saddr"), cut(from, "daddr")],
        NetworkFault::Slow(slowness) => [loss_and_rate(slowness), outgoing(slowness)],
        NetworkFault::Link { peers, port, slowness } => {
            let lines = peers.iter().flat_map(|peer| {
                outgoing(slowness).into_iter().map(move |line| format!("ip daddr {peer} udp dport {port} {line}"))
            });
            [Vec::new(), lines.collect()]
        }
    };
    let [from, to] = lines.map(|lines| lines.iter().map(|line| format!("  {line}\n")).collect::<String>());
    // A packet enters only one band. The chain of the longest delay runs last, so that its choice applies.
    let priority = 350 + what.delay().unwrap_or_default().as_micros().min(1 << 30);
    let neighbours = "icmpv6 type { nd-router-solicit, nd-router-advert, nd-neighbor-solicit, nd-neighbor-advert }";
    let anew = removal(table);
    format!(
        "\
{anew}table inet {table} {{
 set on {{ type nf_proto; flags timeout; elements = {elements}; }}
 chain arriving {{ type filter hook prerouting priority -350;
  meta nfproto != @on accept
  iifname {{ \"lo\", \"{bridge}\" }} accept
  tcp dport 22 accept
  {neighbours} accept
{from} }}
 chain leaving {{ type filter hook postrouting priority {priority};
  meta nfproto != @on accept
  oifname {{ \"lo\", \"{bridge}\" }} accept
  tcp sport 22 accept
  {neighbours} accept
{to} }}
}}
"
    )
}

/// The rules of a partition, matching the other hosts' addresses as `side` (`saddr` or `daddr`).
fn cut(from: &[IpAddr], side: &str) -> Vec<String> {
    if from.is_empty() {
        return vec!["drop".to_owned()];
    }
    let rule = |family: &str, is_ipv6: bool| {
        let addresses: Vec<String> =
            from.iter().filter(|address| address.is_ipv6() == is_ipv6).map(ToString::to_string).collect();
        (!addresses.is_empty()).then(|| format!("{family} {side} {{ {} }} drop", addresses.join(", ")))
    };
    [rule("ip", false), rule("ip6", true)].into_iter().flatten().collect()
}

fn loss_and_rate(slowness: &Slowness) -> Vec<String> {
    let loss = match slowness.loss {
        0 => None,
        MILLION.. => Some("drop".to_owned()),
        some => Some(format!("numgen random mod {MILLION} < {some} drop")),
    };
    let rate = slowness.rate.map(|bits| {
        let bytes = (bits / 8).max(1);
        let burst = (bytes / 8).clamp(MIN_BURST, u32::MAX.into());
        format!("limit rate over {bytes} bytes/second burst {burst} bytes drop")
    });
    [loss, rate].into_iter().flatten().collect()
}

#[cfg(test)]
mod tests;
