//! Faults of this host's network: packets that vanish between it and others for a while.
//!
//! Each has a table of its own in the packet filter, whose rules count only while an element is in its set. The element
//! has a timeout: the kernel forgets it by itself, whatever has become of the agent by then, and the rules do nothing any
//! more. The next look removes them.
//!
//! Rules meet what comes from other hosts and what goes there, of the host itself, its containers and the tunnel between
//! hosts alike. Loopback, the containers' bridge and port 22 stay open, and so do IPv6's questions for neighbours, without
//! which port 22 could not be reached.

mod delay;

use std::{net::IpAddr, time::Duration};

use roster_model::{
    fault::{MILLION, Slowness},
    id::FaultId,
};
use serde_json::Value;

pub use self::delay::DelayError;
use super::{Network, NetworkError, nft};

/// Of what vanishes above a rate, bytes that may come at once: the kernel hands on pieces of up to 64 KiB.
const LEAST_BURST: u64 = 128 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Disturbance {
    /// Nothing passes between this host and those addresses; none: any other host.
    Cut(Vec<IpAddr>),
    Slow(Slowness),
}

impl Disturbance {
    fn delay(&self) -> Option<Duration> {
        match self {
            Self::Slow(Slowness { delay, .. }) if !delay.is_zero() => Some(*delay),
            _ => None,
        }
    }
}

impl Network {
    /// Whether the kernel would take it. Changes nothing for longer than that takes.
    pub async fn try_fault(&self, id: &FaultId, what: &Disturbance, lasts: Duration) -> Result<(), NetworkError> {
        let mut is_disturbed = self.is_disturbed.lock().await;
        if self.prepare_delay(&mut is_disturbed, id, what).await? {
            delay::clear().await?;
        }
        nft::check(&self.disturbing(id, what, lasts)).await.map_err(|source| self.fault_error(id, source))
    }

    /// From now on. The same again counts its time anew.
    pub async fn begin_fault(&self, id: &FaultId, what: &Disturbance, lasts: Duration) -> Result<(), NetworkError> {
        let mut is_disturbed = self.is_disturbed.lock().await;
        let prepared = self.prepare_delay(&mut is_disturbed, id, what).await?;
        *is_disturbed = true;
        let begun = nft::load(&self.disturbing(id, what, lasts)).await;
        if begun.is_err() && prepared {
            delay::clear().await?;
        }
        begun.map_err(|source| self.fault_error(id, source))
    }

    /// Whether there was something to prepare.
    async fn prepare_delay(
        &self,
        is_disturbed: &mut bool,
        id: &FaultId,
        what: &Disturbance,
    ) -> Result<bool, NetworkError> {
        let Some(delay) = what.delay() else { return Ok(false) };
        let on = self.look(is_disturbed).await?;
        if on.iter().any(|(known, _)| known == id) {
            return Ok(false);
        }
        if on.iter().any(|(_, delays)| *delays) {
            return Err(DelayError::Twice.into());
        }
        delay::prepare(&self.config.bridge, delay).await?;
        Ok(true)
    }

    /// Nothing happens where it is not on.
    pub async fn end_fault(&self, id: &FaultId) -> Result<(), NetworkError> {
        let _turn = self.is_disturbed.lock().await;
        match self.table_of(id).await? {
            Some(table) => self.remove_fault(id, &table).await,
            None => Ok(()),
        }
    }

    /// Those that are on. What is left of others is removed.
    pub async fn faults(&self) -> Result<Vec<FaultId>, NetworkError> {
        let on = self.look(&mut *self.is_disturbed.lock().await).await?;
        Ok(on.into_iter().map(|(id, _)| id).collect())
    }

    /// The same, each with whether it delays packets.
    async fn look(&self, is_disturbed: &mut bool) -> Result<Vec<(FaultId, bool)>, NetworkError> {
        let mut on = Vec::new();
        if !*is_disturbed {
            return Ok(on);
        }
        for id in self.disturbed_tables().await? {
            match self.table_of(&id).await? {
                Some(table) if has_elements(&table) => on.push((id, marks(&table))),
                Some(table) => self.remove_fault(&id, &table).await?,
                None => {}
            }
        }
        *is_disturbed = !on.is_empty();
        Ok(on)
    }

    /// Ends all.
    pub(super) async fn remove_faults(&self) -> Result<(), NetworkError> {
        for id in self.disturbed_tables().await? {
            self.end_fault(&id).await?;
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

    /// What is in it; `None`: it is not there.
    async fn table_of(&self, id: &FaultId) -> Result<Option<Vec<Value>>, NetworkError> {
        match nft::objects(&["list", "table", "inet", &self.fault_table(id)]).await {
            // Nobody can have begun any without nft.
            Err(nft::NftError::Refused(_) | nft::NftError::Run(_)) => Ok(None),
            table => table.map(Some).map_err(|source| self.fault_error(id, source)),
        }
    }

    async fn disturbed_tables(&self) -> Result<Vec<FaultId>, NetworkError> {
        let listed = match nft::objects(&["list", "tables", "inet"]).await {
            Err(nft::NftError::Run(_)) => return Ok(Vec::new()),
            listed => listed.map_err(|source| self.rules_error(source))?,
        };
        let prefix = self.fault_prefix();
        let id = |object: &Value| object.pointer("/table/name")?.as_str()?.strip_prefix(&prefix)?.parse().ok();
        Ok(listed.iter().filter_map(id).collect())
    }

    fn disturbing(&self, id: &FaultId, what: &Disturbance, lasts: Duration) -> String {
        rules(&self.fault_table(id), &self.config.bridge, what, lasts)
    }

    fn fault_prefix(&self) -> String {
        format!("{}_fault_", self.config.table)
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

/// Its rules change packets, which they do only to have them delayed.
fn marks(table: &[Value]) -> bool {
    let expressions = |object: &Value| object.pointer("/rule/expr").and_then(Value::as_array).cloned();
    table.iter().filter_map(expressions).flatten().any(|expression| expression.get("mangle").is_some())
}

/// Removes the table whether it exists or not.
fn removal(table: &str) -> String {
    format!("add table inet {table}\ndelete table inet {table}\n")
}

fn rules(table: &str, bridge: &str, what: &Disturbance, lasts: Duration) -> String {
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

/// What becomes of packets that have the others' address on this side.
fn effect(what: &Disturbance, side: &str) -> String {
    let lines = match what {
        Disturbance::Cut(from) if from.is_empty() => vec!["drop".to_owned()],
        Disturbance::Cut(from) => {
            let of = |family: &str, is_six: bool| {
                let addresses: Vec<String> =
                    from.iter().filter(|address| address.is_ipv6() == is_six).map(ToString::to_string).collect();
                (!addresses.is_empty()).then(|| format!("{family} {side} {{ {} }} drop", addresses.join(", ")))
            };
            [of("ip", false), of("ip6", true)].into_iter().flatten().collect()
        }
        Disturbance::Slow(Slowness { loss, rate, .. }) => {
            let loss = match *loss {
                0 => None,
                MILLION.. => Some("drop".to_owned()),
                some => Some(format!("numgen random mod {MILLION} < {some} drop")),
            };
            let rate = rate.map(|bits| {
                let bytes = (bits / 8).max(1);
                let burst = (bytes / 8).clamp(LEAST_BURST, u32::MAX.into());
                format!("limit rate over {bytes} bytes/second burst {burst} bytes drop")
            });
            [loss, rate].into_iter().flatten().collect()
        }
    };
    lines.into_iter().map(|line| format!("  {line}\n")).collect()
}

#[cfg(test)]
mod tests;
