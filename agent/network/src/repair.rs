//! Repairs the host's container network when other programs reload the firewall, remove addresses or reset sysctls.
//! Also detects host settings that interfere with containers, for the user to fix.
//!
//! A check that finds nothing wrong costs about ten syscalls: it reads the nftables generation and two sysctls, and
//! looks up the route to the containers.

use std::{convert::Infallible, net::Ipv4Addr, time::Duration};

use roster_util::error::Chain;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tracing::{info, warn};

use super::{
    Network, NetworkError, bridge, host,
    host_firewall::{self, HostFirewall},
    nft, subnet,
};

/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum interval between checks, reached when another program keeps undoing the repairs.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(64);
/// Minimum interval between searches for interfering host settings; each takes milliseconds.
const SEARCH_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between probes of other hosts.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Warnings about host settings that interfere with container networking, each with its remedy.
pub type Warnings = watch::Receiver<Vec<String>>;

impl Network {
    /// Restores missing network state and logs each repair. Never returns.
    pub async fn keep(&self) -> Infallible {
        let mut reported = None;
        let mut tell = |error: &NetworkError| {
            let text = Chain(error).to_string();
            if reported.as_ref() != Some(&text) {
                warn!("cannot maintain the containers' network: {text}; trying again");
                reported = Some(text);
            }
        };
        if let Err(error) = self.adopt().await {
            tell(&error);
        }
        let mut period = CHECK_INTERVAL;
        let mut searched: Option<Instant> = None;
        let (mut probed, mut silent) = (Instant::now(), None);
        loop {
            let repaired = async {
                let missing = self.repair().await?;
                Ok([missing, self.repair_router().await?].concat())
            };
            match repaired.await {
                Ok(missing) if missing.is_empty() => period = CHECK_INTERVAL,
                Ok(missing) => {
                    warn!("repaired the containers' network: {}", missing.join(", "));
                    period = (period * 2).min(MAX_CHECK_INTERVAL);
                }
                Err(error) => tell(&error),
            }
            if let Err(error) = self.faults().list().await {
                tell(&error);
            }
            if probed.elapsed() >= PROBE_INTERVAL {
                probed = Instant::now();
                if let Err(error) = self.reconcile_fast_path().await {
                    tell(&error);
                }
                let announced = self.keyring.announce_next_key(self.routing.lock().await.remote_hosts());
                if let Err(error) = announced {
                    tell(&error);
                }
                match self.probe().await {
                    Ok(found) if found != silent => (silent, searched) = (found, None),
                    Ok(_) => {}
                    Err(error) => tell(&error),
                }
            }
            if searched.is_none_or(|at| at.elapsed() >= SEARCH_INTERVAL) && *self.prepared.lock().await {
                searched = Some(Instant::now());
                if let Err(error) = self.search(silent.clone()).await {
                    tell(&error);
                }
            }
            sleep(period).await;
        }
    }

    pub fn warnings(&self) -> Warnings {
        self.warnings.subscribe()
    }

    /// Adopts the network that an earlier agent set up for containers that are still running.
    async fn adopt(&self) -> Result<(), NetworkError> {
        if !self.attached().await?.is_empty() {
            self.bridge().await?;
        }
        self.adopt_router().await
    }

    /// Repairs the bridge, sysctls and rules. Returns what was missing.
    pub(super) async fn repair(&self) -> Result<Vec<String>, NetworkError> {
        let prepared = self.prepared.lock().await;
        if *prepared && !self.is_reachable() {
            let link = self.link(&self.config.bridge).await?;
            return Ok(self.prepare(link).await?.missing);
        }
        let is_loaded = self.rules.lock().await.loaded.rules().is_some();
        let missing = if is_loaded { self.restore_rules().await? } else { None };
        Ok(missing.into_iter().collect())
    }

    /// Whether the host forwards the containers' traffic and routes to them through their bridge.
    fn is_reachable(&self) -> bool {
        let subnet = self.config.subnet;
        self.settings().iter().all(|setting| bridge::is_on(setting).is_ok_and(|is_on| is_on))
            && source_toward(subnet.first()) == Some(subnet.gateway())
    }

    /// Searches for host settings that interfere with containers and logs new findings. `silent`: the warning about
    /// hosts that do not respond.
    pub(super) async fn search(&self, silent: Option<String>) -> Result<(), NetworkError> {
        let mut found: Vec<String> = silent.into_iter().collect();
        let others = self.others().await?;
        let has_ipv6 = self.has_ipv6_networks().await;
        for barrier in others.barriers.into_iter().filter(|barrier| has_ipv6 || !barrier.v6) {
            found.push(format!(
                "the firewall of this host drops {} ({}); to allow it: {}",
                barrier.drops, barrier.chain, barrier.remedy
            ));
        }
        let (subnet, claims) = (self.config.subnet, self.claims().await?);
        for claim in subnet::surroundings(subnet, &claims) {
            let interface = self.interface(claim).await?;
            found.push(format!(
                "{claim} on {interface} includes the containers' subnet {subnet}: addresses of {subnet} on that interface \
                 cannot be reached from this host; if that is needed, choose another subnet with --subnet"
            ));
        }
        // Containers on networks are unaffected: their DNS server forwards queries from the host's namespace.
        let has_bridged = self.attached().await?.len() > self.connected()?.len();
        let servers = self.resolv_conf()?.servers;
        if has_bridged && servers.contains(&subnet.gateway()) {
            found.extend(others.dns_blockers.iter().map(|blocker| {
                format!(
                    "containers use this host's own DNS server, and the firewall of this host drops {} ({}); to allow \
                     it: {}",
                    blocker.drops, blocker.chain, blocker.remedy
                )
            }));
        }
        if has_bridged && servers.is_empty() {
            found.push(
                "containers cannot resolve names: this host has no IPv4 DNS server that they can reach; set one \
                 with --dns (ROSTER_DNS)"
                    .to_owned(),
            );
        }
        let former = self.warnings.borrow().clone();
        for warning in found.iter().filter(|warning| !former.contains(warning)) {
            warn!("{warning}");
        }
        if found.is_empty() && !former.is_empty() {
            info!("all network warnings of this host are resolved");
        }
        self.warnings.send_if_modified(|warnings| {
            let is_new = *warnings != found;
            *warnings = found;
            is_new
        });
        Ok(())
    }

    /// Analyzes how other programs' firewall rules affect this network.
    pub(super) async fn others(&self) -> Result<HostFirewall, NetworkError> {
        // iptables-legacy has no generation counter, so its rules are read every time.
        let legacy = host_firewall::legacy::save().await;
        Ok(self.others_in_nftables().await?.and(HostFirewall::read_legacy(&legacy, &self.scope)))
    }

    /// Analyzes other programs' nftables rules. Cached until another program changes the ruleset.
    async fn others_in_nftables(&self) -> Result<HostFirewall, NetworkError> {
        let mut known = self.others.lock().await;
        let changes = {
            let rules = self.rules.lock().await;
            let own = [Some(&rules.loaded), rules.loaded6.as_ref()].into_iter().flatten().map(nft::Loaded::own);
            let generation = nft::own_generation().map_err(|error| self.rules_error(nft::NftError::Kernel(error)))?;
            own.fold(generation, u32::wrapping_sub)
        };
        if let Some((at, others)) = &*known
            && *at == changes
        {
            return Ok(others.clone());
        }
        let listed = nft::list().await.map_err(|error| self.rules_error(error))?;
        let others =
            HostFirewall::read(&listed, &self.scope).ok_or_else(|| self.rules_error(nft::NftError::Unreadable))?;
        *known = Some((changes, others.clone()));
        Ok(others)
    }
}

/// The source address that the kernel would use to reach `address`. No packet is sent.
pub(super) fn source_toward(address: Ipv4Addr) -> Option<Ipv4Addr> {
    const ANY_PORT: u16 = 9;
    host::source_toward((address, ANY_PORT).into())
}
