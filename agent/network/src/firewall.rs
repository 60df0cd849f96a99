//! Keeps the host's nftables rules up to date: which ports forward to which containers over IPv4 and IPv6, and which
//! hosts may send to the tunnel. [`super::rules`] generates the rules.

mod loaded;

use std::{
    io,
    net::IpAddr,
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use roster_model::{collect::CollectBTree, spec::Protocol};
use tokio::sync::{Mutex, watch};
use tracing::warn;

use self::loaded::{Found, Loaded, Shared};
use super::{
    NetworkConfig, NetworkError, RemoteHosts, Subnet, conntrack, delete_flows,
    host_firewall::{self, HostFirewall},
    netfilter::{IPV4, IPV6, Netfilter},
    netlink::Netlink,
    nft::{self, NftError},
    relay,
    rules::{self, Ruleset, Scope, TunnelPeers},
};
use crate::{ipv6_addresses, rules::Publication};

#[derive(Debug)]
pub(crate) struct Firewall {
    scope: Scope,
    netlink: Netlink,
    /// Where the IPv6 relay announces its port.
    router_directory: PathBuf,
    rules: Mutex<Rules>,
    /// Used only while `rules` is locked. Opened on first use, so that the agent starts on a kernel without netfilter.
    netfilter: OnceLock<Netfilter>,
    /// Cached analysis of other programs' rules, with the number of foreign ruleset changes at the time it was read.
    others: Mutex<Option<(u32, HostFirewall)>>,
    /// The subnets behind the router, which sets them. A copy, because the router calls the firewall under its own lock.
    routed: watch::Sender<Vec<Subnet>>,
}

#[derive(Debug, Default)]
struct Rules {
    shared: Shared,
    loaded: Loaded,
    /// The IPv6 rules; `None` if there are none.
    loaded6: Option<Loaded>,
    /// The port of [`relay`] that the IPv6 rules use.
    relay: Option<u16>,
    /// The ports published last. `None`: this process has not published any yet.
    ports: Option<Vec<Publication>>,
    /// The hosts that may send to the tunnel. `None`: unchanged from an earlier agent.
    hosts: Option<TunnelPeers>,
}

impl Firewall {
    pub(crate) fn open(config: &NetworkConfig, netlink: Netlink) -> Self {
        if let Err(error) = nft::delete_chain(IPV4, &config.table, rules::OBSOLETE_CHAIN) {
            warn!(
                "cannot delete an earlier agent's chain {} from the nftables table {}: {error}",
                rules::OBSOLETE_CHAIN,
                config.table
            );
        }
        Self {
            scope: Scope { table: config.table.clone(), bridge: config.bridge.clone(), subnet: config.subnet },
            netlink,
            router_directory: config.router_directory(),
            rules: Mutex::default(),
            netfilter: OnceLock::new(),
            others: Mutex::default(),
            routed: watch::Sender::default(),
        }
    }

    pub(crate) fn set_routed(&self, subnets: Vec<Subnet>) {
        self.routed.send_replace(subnets);
    }

    /// Whether this process has loaded any rules.
    pub(crate) async fn is_loaded(&self) -> bool {
        self.rules.lock().await.loaded.rules().is_some()
    }

    /// Publishes exactly these ports on the host. Changes only the rules of those that differ.
    pub(crate) async fn publish(&self, ports: &[Publication]) -> Result<(), NetworkError> {
        let rules = &mut *self.rules.lock().await;
        let former = rules.ports.replace(ports.to_vec());
        let wanted = self.scope.full(ports, rules.hosts.as_ref());
        let found = self.ensure(&mut rules.shared, &mut rules.loaded, wanted).await?;
        let found6 = self.publish_ipv6(rules, ports).await?;
        let is_udp = |port: &&Publication| port.protocol == Protocol::Udp;
        let has_same_udp = former.is_some_and(|former| former.iter().filter(is_udp).eq(ports.iter().filter(is_udp)));
        let was_reloaded = found != Found::Whole || found6 != Found::Whole;
        if !has_same_udp || (was_reloaded && ports.iter().any(|port| is_udp(&port))) {
            self.redirect_flows(ports).await;
        }
        Ok(())
    }

    /// Loads the IPv6 rules that the host needs before it routes IPv6 to the router.
    pub(crate) async fn load_ipv6_rules(&self) -> Result<(), NetworkError> {
        let rules = &mut *self.rules.lock().await;
        let wanted = rules.ports.as_ref().map_or_else(|| self.scope.base6(), |ports| self.scope.v6(ports, rules.relay));
        self.ensure(&mut rules.shared, rules.loaded6.get_or_insert_default(), wanted).await.map(drop)
    }

    /// Updates the IPv6 rules. They are loaded when first needed and maintained until the agent exits.
    async fn publish_ipv6(&self, rules: &mut Rules, ports: &[Publication]) -> Result<Found, NetworkError> {
        if !ipv6_addresses::has_ipv6() {
            return Ok(Found::Whole);
        }
        rules.relay = relay::port(&self.router_directory);
        if rules.loaded6.is_none() {
            let is_left = || nft::has_table(self.netfilter()?, IPV6, &self.scope.table);
            let is_needed = ports.iter().any(|port| rules::needs_ipv6_rules(port, rules.relay))
                || is_left().map_err(|error| self.kernel_error(error))?;
            rules.loaded6 = is_needed.then(Loaded::default);
        }
        match &mut rules.loaded6 {
            Some(loaded) => self.ensure(&mut rules.shared, loaded, self.scope.v6(ports, rules.relay)).await,
            None => Ok(Found::Whole),
        }
    }

    /// Allows only these hosts to send to the tunnel.
    pub(crate) async fn allow_tunnel_hosts(&self, remote_hosts: &RemoteHosts) -> Result<(), NetworkError> {
        let rules = &mut *self.rules.lock().await;
        rules.shared.start_position = nft::nat::StartPosition::new(remote_hosts);
        let is_needed = remote_hosts.own.is_some() || rules.hosts.is_some();
        let hosts = TunnelPeers { port: remote_hosts.port, hosts: remote_hosts.hosts.keys().copied().collect_set() };
        if !is_needed || rules.hosts.as_ref() == Some(&hosts) {
            return Ok(());
        }
        rules.hosts = Some(hosts);
        // Do not wipe the ports that an earlier agent published. This agent's first `publish` loads the hosts too.
        let Some(ports) = rules.ports.clone() else { return Ok(()) };
        let wanted = self.scope.full(&ports, rules.hosts.as_ref());
        self.ensure(&mut rules.shared, &mut rules.loaded, wanted).await.map(drop)
    }

    /// Returns a lookup of the other program, if any, that publishes a port on an address or on all addresses.
    pub(crate) async fn publishers(
        &self,
    ) -> Result<impl Fn(u16, Protocol, Option<IpAddr>) -> Option<String>, NetworkError> {
        let others = self.others().await?;
        Ok(move |port, protocol, address| {
            let address = match address {
                Some(IpAddr::V4(address)) => Some(address),
                // IPv4 rules cannot conflict with an IPv6 address.
                Some(IpAddr::V6(_)) => return None,
                None => None,
            };
            others.owner(port, protocol, address).map(str::to_owned)
        })
    }

    /// Deletes stale conntrack entries, so that UDP clients follow a change of the rules.
    async fn redirect_flows(&self, ports: &[Publication]) {
        let subnets: Vec<Subnet> =
            std::iter::once(self.scope.subnet).chain(self.routed.borrow().iter().copied()).collect();
        let local = match self.netlink.local_addresses().await {
            Ok(local) => local,
            Err(error) => {
                warn!("cannot list the host's addresses: {error}; existing UDP clients may not reach a new service");
                Vec::new()
            }
        };
        let relay = relay::port(&self.router_directory);
        let services = rules::udp_services(ports);
        delete_flows(move || {
            conntrack::end(&Netfilter::open()?, ipv6_addresses::has_ipv6(), |flow| {
                flow.is_misrouted(&services, &subnets, &local, relay)
            })
        })
        .await;
    }

    /// Reloads the rules if the kernel no longer has them, and returns what was wrong.
    pub(crate) async fn restore_rules(&self) -> Result<Option<String>, NetworkError> {
        let rules = &mut *self.rules.lock().await;
        if rules.relay != relay::port(&self.router_directory)
            && let Some(ports) = rules.ports.clone()
        {
            self.publish_ipv6(rules, &ports).await?;
        }
        let wanted = rules.loaded.rules().unwrap_or_else(|| self.scope.base().into());
        let found = self.ensure(&mut rules.shared, &mut rules.loaded, wanted).await?;
        let table = &self.scope.table;
        let found6 = match &mut rules.loaded6 {
            Some(loaded) => {
                let wanted = loaded.rules().unwrap_or_else(|| self.scope.base6().into());
                self.ensure(&mut rules.shared, loaded, wanted).await?
            }
            None => Found::Whole,
        };
        let found = if matches!(found, Found::Whole | Found::Unknown) { found6 } else { found };
        let what = match found {
            Found::Whole | Found::Unknown => return Ok(None),
            Found::Changed => format!("the nftables table {table} was changed"),
            Found::Gone => format!("there was no nftables table {table}"),
        };
        if let Some(ports) = &rules.ports {
            self.redirect_flows(ports).await;
        }
        Ok(Some(what))
    }

    /// Analyzes how other programs' firewall rules affect this network.
    pub(crate) async fn others(&self) -> Result<HostFirewall, NetworkError> {
        // iptables-legacy has no generation counter, so its rules are read every time.
        let legacy = host_firewall::legacy::save().await;
        Ok(self.others_in_nftables().await?.and(HostFirewall::read_legacy(&legacy, &self.scope)))
    }

    /// Analyzes other programs' nftables rules. Cached until another program changes the ruleset.
    async fn others_in_nftables(&self) -> Result<HostFirewall, NetworkError> {
        let mut known = self.others.lock().await;
        let changes = {
            let rules = self.rules.lock().await;
            let changes = self.netfilter().and_then(|netfilter| rules.shared.foreign_changes(netfilter));
            changes.map_err(|error| self.kernel_error(error))?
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

    /// Deletes the tables.
    pub(crate) async fn remove(&self) -> Result<(), NetworkError> {
        let rules = &mut *self.rules.lock().await;
        rules.loaded.forget();
        rules.loaded6 = None;
        rules.ports = None;
        rules.hosts = None;
        let has_ipv6 = self.netfilter().and_then(|socket| nft::has_table(socket, IPV6, &self.scope.table));
        let removed = match has_ipv6 {
            Ok(has_ipv6) => nft::load(&self.scope.removal(has_ipv6)).await,
            Err(error) => Err(NftError::Kernel(error)),
        };
        removed.map_err(|source| self.rules_error(source))
    }

    async fn ensure(
        &self,
        shared: &mut Shared,
        loaded: &mut Loaded,
        wanted: impl Into<Arc<Ruleset>>,
    ) -> Result<Found, NetworkError> {
        let netfilter = self.netfilter().map_err(|error| self.kernel_error(error))?;
        loaded.ensure(netfilter, shared, wanted.into()).await.map_err(|source| self.rules_error(source))
    }

    fn netfilter(&self) -> io::Result<&Netfilter> {
        match self.netfilter.get() {
            Some(open) => Ok(open),
            None => Netfilter::open().map(|opened| self.netfilter.get_or_init(|| opened)),
        }
    }

    fn kernel_error(&self, error: io::Error) -> NetworkError {
        self.rules_error(NftError::Kernel(error))
    }

    fn rules_error(&self, source: NftError) -> NetworkError {
        NetworkError::Rules { table: self.scope.table.clone(), source }
    }
}
