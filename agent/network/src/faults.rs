//! Network fault injection: temporarily drops or delays packets between this host and others.
//!
//! Each fault has its own nftables table, whose rules apply only while its set contains an element. The element has a
//! timeout, so the kernel expires it even if the agent has died, and the rules stop matching. The next check deletes
//! them.
//!
//! The rules match all traffic to and from other hosts: that of the host itself, its containers and the tunnel.
//! Loopback, the container bridge and port 22 are exempt, and so is IPv6 neighbour discovery, without which port 22
//! would be unreachable.

mod delay;

use std::{io, net::IpAddr, time::Duration};

use roster_model::{
    fault::{MILLION, Slowness},
    id::FaultId,
};
use serde_json::Value;
use tokio::sync::Mutex;

pub use self::delay::DelayError;
use super::{NetworkConfig, NetworkError, nft};

/// Minimum burst of a rate limit, in bytes: the kernel passes on packets of up to 64 KiB.
const MIN_BURST: u64 = 128 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetworkFault {
    /// Drops all traffic between this host and these addresses. Empty: all other hosts.
    Cut(Vec<IpAddr>),
    Slow(Slowness),
}

impl NetworkFault {
    fn delay(&self) -> Option<Duration> {
        match self {
            Self::Slow(Slowness { delay, .. }) if !delay.is_zero() => Some(*delay),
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
        let mut may_exist = self.may_exist.lock().await;
        if self.prepare_delay(&mut may_exist, id, what).await? {
            delay::clear().await?;
        }
        nft::check(&self.fault_rules(id, what, lasts)).await.map_err(|source| self.fault_error(id, source))
    }

    /// Starts the fault. Calling this again restarts its timeout.
    pub async fn begin(&self, id: &FaultId, what: &NetworkFault, lasts: Duration) -> Result<(), NetworkError> {
        let mut may_exist = self.may_exist.lock().await;
        let prepared = self.prepare_delay(&mut may_exist, id, what).await?;
        *may_exist = true;
        let begun = nft::load(&self.fault_rules(id, what, lasts)).await;
        if begun.is_err() && prepared {
            delay::clear().await?;
        }
        begun.map_err(|source| self.fault_error(id, source))
    }

    /// Installs the delay qdiscs if the fault needs them. Returns whether it did.
    async fn prepare_delay(
        &self,
        may_exist: &mut bool,
        id: &FaultId,
        what: &NetworkFault,
    ) -> Result<bool, NetworkError> {
        let Some(delay) = what.delay() else { return Ok(false) };
        let on = self.active_faults(may_exist).await?;
        if on.iter().any(|(known, _)| known == id) {
            return Ok(false);
        }
        if on.iter().any(|(_, delays)| *delays) {
            return Err(DelayError::Twice.into());
        }
        delay::prepare(&self.bridge, delay).await?;
        Ok(true)
    }

    /// Stops the fault. Does nothing if it is not active.
    pub async fn end(&self, id: &FaultId) -> Result<(), NetworkError> {
        let _turn = self.may_exist.lock().await;
        match self.table_of(id).await? {
            Some(table) => self.remove_fault(id, &table).await,
            None => Ok(()),
        }
    }

    /// Lists the active faults and removes the leftovers of expired ones.
    pub async fn list(&self) -> Result<Vec<FaultId>, NetworkError> {
        let on = self.active_faults(&mut *self.may_exist.lock().await).await?;
        Ok(on.into_iter().map(|(id, _)| id).collect())
    }

    /// Lists the active faults, each with whether it delays packets, and removes expired ones.
    async fn active_faults(&self, may_exist: &mut bool) -> Result<Vec<(FaultId, bool)>, NetworkError> {
        let mut on = Vec::new();
        if !*may_exist {
            return Ok(on);
        }
        for id in self.fault_ids().await? {
            match self.table_of(&id).await? {
                Some(table) if has_elements(&table) => on.push((id, marks(&table))),
                Some(table) => self.remove_fault(&id, &table).await?,
                None => {}
            }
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

    async fn remove_fault(&self, id: &FaultId, table: &[Value]) -> Result<(), NetworkError> {
        nft::load(&removal(&self.fault_table(id))).await.map_err(|source| self.fault_error(id, source))?;
        if marks(table) {
            delay::clear().await?;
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

    fn fault_rules(&self, id: &FaultId, what: &NetworkFault, lasts: Duration) -> String {
        rules(&self.fault_table(id), &self.bridge, what, lasts)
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

/// Whether the table's rules modify packets, which they do only to mark them for a delay.
fn marks(table: &[Value]) -> bool {
    let expressions = |object: &Value| object.pointer("/rule/expr").and_then(Value::as_array).cloned();
    table.iter().filter_map(expressions).flatten().any(|expression| expression.get("mangle").is_some())
}

/// Removes the table whether it exists or not.
fn removal(table: &str) -> String {
    format!("add table inet {table}\ndelete table inet {table}\n")
}

fn rules(table: &str, bridge: &str, what: &NetworkFault, lasts: Duration) -> String {
    let timeout = format!("{}ms", lasts.as_millis().max(1));
    let (from, mut to) = (effect(what, "saddr"), effect(what, "daddr"));
    if what.delay().is_some() {
        to += &format!("  meta mark set {}\n", delay::MARK);
    }
    let neighbours = "icmpv6 type { nd-router-solicit, nd-router-advert, nd-neighbor-solicit, nd-neighbor-advert }";
    let anew = removal(table);
    format!(
        "\
{anew}table inet {table} {{
 set on {{ type nf_proto; flags timeout; elements = {{ ipv4 timeout {timeout}, ipv6 timeout {timeout} }}; }}
 chain arriving {{ type filter hook prerouting priority -350;
  meta nfproto != @on accept
  iifname {{ \"lo\", \"{bridge}\" }} accept
  tcp dport 22 accept
  {neighbours} accept
{from} }}
 chain leaving {{ type filter hook postrouting priority 350;
  meta nfproto != @on accept
  oifname {{ \"lo\", \"{bridge}\" }} accept
  tcp sport 22 accept
  {neighbours} accept
{to} }}
}}
"
    )
}

/// The rules that apply the fault, matching the other hosts' addresses as `side` (`saddr` or `daddr`).
fn effect(what: &NetworkFault, side: &str) -> String {
    let lines = match what {
        NetworkFault::Cut(from) if from.is_empty() => vec!["drop".to_owned()],
        NetworkFault::Cut(from) => {
            let of = |family: &str, is_six: bool| {
                let addresses: Vec<String> =
                    from.iter().filter(|address| address.is_ipv6() == is_six).map(ToString::to_string).collect();
                (!addresses.is_empty()).then(|| format!("{family} {side} {{ {} }} drop", addresses.join(", ")))
            };
            [of("ip", false), of("ip6", true)].into_iter().flatten().collect()
        }
        NetworkFault::Slow(Slowness { loss, rate, .. }) => {
            let loss = match *loss {
                0 => None,
                MILLION.. => Some("drop".to_owned()),
                some => Some(format!("numgen random mod {MILLION} < {some} drop")),
            };
            let rate = rate.map(|bits| {
                let bytes = (bits / 8).max(1);
                let burst = (bytes / 8).clamp(MIN_BURST, u32::MAX.into());
                format!("limit rate over {bytes} bytes/second burst {burst} bytes drop")
            });
            [loss, rate].into_iter().flatten().collect()
        }
    };
    lines.into_iter().map(|line| format!("  {line}\n")).collect()
}

#[cfg(test)]
mod tests;
