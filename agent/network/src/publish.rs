//! Keeps the host's nftables rules up to date: which ports forward to which containers over IPv4 and IPv6, and which
//! hosts may send to the tunnel. [`super::rules`] generates the rules.

use std::net::IpAddr;

use roster_model::spec::Protocol;
use tracing::warn;

use super::{
    Network, NetworkError, RemoteHosts, Rules, Subnet, conntrack, delete_flows,
    netfilter::{IPV6, Netfilter},
    nft::{self, Found, NftError},
    relay,
    rules::{self, TunnelPeers},
};
use crate::{ipv6_addresses, rules::Publication};

impl Network {
    /// Publishes exactly these ports on the host. Very cheap if nothing has changed.
    pub async fn publish(&self, ports: &[Publication]) -> Result<(), NetworkError> {
        let mut rules = self.rules.lock().await;
        let former = rules.ports.replace(ports.to_vec());
        let text = self.scope.full(ports, rules.hosts.as_ref());
        let found = rules.loaded.ensure(&text).await.map_err(|source| self.rules_error(source))?;
        self.publish_ipv6(&mut rules, ports).await?;
        let has_udp = |ports: &[Publication]| ports.iter().any(|port| port.protocol == Protocol::Udp);
        if found != Found::Whole && (has_udp(ports) || former.as_deref().is_none_or(has_udp)) {
            self.redirect_flows(ports).await;
        }
        Ok(())
    }

    /// Loads the IPv6 rules that the host needs before it routes IPv6 to the router.
    pub(super) async fn load_ipv6_rules(&self) -> Result<(), NetworkError> {
        let mut rules = self.rules.lock().await;
        let text = self.scope.v6(rules.ports.as_deref().unwrap_or_default(), rules.relay);
        let loaded = rules.loaded6.get_or_insert_with(|| nft::Loaded::new(IPV6, &self.config.table));
        loaded.ensure(&text).await.map(drop).map_err(|source| self.rules_error(source))
    }

    /// Updates the IPv6 rules. They are loaded when first needed and maintained until the agent exits.
    pub(super) async fn publish_ipv6(&self, rules: &mut Rules, ports: &[Publication]) -> Result<(), NetworkError> {
        let failed = |source| self.rules_error(source);
        if !ipv6_addresses::has_ipv6() {
            return Ok(());
        }
        rules.relay = relay::port(&self.router_directory());
        if rules.loaded6.is_none() {
            let is_left = || nft::has_table(&Netfilter::open()?, IPV6, &self.config.table);
            let is_needed = ports.iter().any(|port| rules::needs_ipv6_rules(port, rules.relay))
                || is_left().map_err(|error| failed(NftError::Kernel(error)))?;
            rules.loaded6 = is_needed.then(|| nft::Loaded::new(IPV6, &self.config.table));
        }
        match &mut rules.loaded6 {
            Some(loaded) => loaded.ensure(&self.scope.v6(ports, rules.relay)).await.map(drop).map_err(failed),
            None => Ok(()),
        }
    }

    /// Allows only these hosts to send to the tunnel.
    pub(super) async fn allow_tunnel_hosts(&self, remote_hosts: &RemoteHosts) -> Result<(), NetworkError> {
        let mut rules = self.rules.lock().await;
        let is_needed = remote_hosts.own.is_some() || rules.hosts.is_some();
        let hosts = TunnelPeers { port: remote_hosts.port, hosts: remote_hosts.hosts.keys().copied().collect() };
        if !is_needed || rules.hosts.as_ref() == Some(&hosts) {
            return Ok(());
        }
        rules.hosts = Some(hosts);
        // Do not wipe the ports that an earlier agent published. This agent's first `publish` loads the hosts too.
        let Some(ports) = rules.ports.clone() else { return Ok(()) };
        let text = self.scope.full(&ports, rules.hosts.as_ref());
        rules.loaded.ensure(&text).await.map(drop).map_err(|source| self.rules_error(source))
    }

    /// The other program, if any, that publishes this port with firewall rules, on this address or on all addresses.
    pub async fn publisher(
        &self,
        port: u16,
        protocol: Protocol,
        address: Option<IpAddr>,
    ) -> Result<Option<String>, NetworkError> {
        let address = match address {
            Some(IpAddr::V4(address)) => Some(address),
            // IPv4 rules cannot conflict with an IPv6 address.
            Some(IpAddr::V6(_)) => return Ok(None),
            None => None,
        };
        Ok(self.others().await?.owner(port, protocol, address).map(str::to_owned))
    }

    /// Deletes stale conntrack entries, so that UDP clients follow a change of the rules.
    pub(super) async fn redirect_flows(&self, ports: &[Publication]) {
        let subnets: Vec<Subnet> = std::iter::once(self.config.subnet).chain(self.routed().iter().copied()).collect();
        let local = match self.netlink.local_addresses().await {
            Ok(local) => local,
            Err(error) => {
                warn!("cannot list the host's addresses: {error}; existing UDP clients may not reach a new service");
                Vec::new()
            }
        };
        let relay = relay::port(&self.router_directory());
        let services = rules::udp_services(ports);
        delete_flows(move || {
            conntrack::end(&Netfilter::open()?, ipv6_addresses::has_ipv6(), |flow| {
                flow.is_misrouted(&services, &subnets, &local, relay)
            })
        })
        .await;
    }
}
