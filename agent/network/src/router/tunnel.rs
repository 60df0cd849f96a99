//! The tunnel to containers on other hosts: one VXLAN device (RFC 7348) in the router's namespace, whose packets travel
//! between the hosts' own addresses.
//!
//! Everything is routed: each remote container has a route through its host, and each host a permanent neighbour entry.
//! There is no MAC learning, ARP or flooding. A host is identified by its address alone, which determines its MAC
//! address in the tunnel and the mark of the connections that come through it ([`super::rules`]).
//!
//! The kernel's state is read and compared with the directory, never assumed, so an agent that adopts a router changes
//! nothing that is already correct.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddrV4},
    os::fd::AsFd,
};

use nix::errno::Errno;
use roster_model::{collect::CollectBTree, network::NetworkSettings, remote::TunnelKey};
use rtnetlink::RouteMessageBuilder;

use super::{
    OpenRouter, Router,
    arp::ArpSocket,
    wireguard::{self, Wireguard},
};
use crate::{
    NetworkError,
    directory::RemoteHosts,
    ifname, ipv6, ipv6_addresses,
    netlink::{self, Link, Netlink, Removals, TunnelEntries},
    netns,
    wireguard_keys::Key,
};

pub(crate) const DEVICE: &str = "rst0";
/// Bytes of Ethernet, IPv4, UDP and VXLAN headers around each packet.
const OVERHEAD: u32 = 50;
/// The tunnel device's address. Connections of clients anywhere on the internet pass through the tunnel, and
/// `rp_filter` accepts their packets only if the device has an address.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 2);
/// Loose `rp_filter`, for the same reason: the source only has to be reachable through some device.
const LOOSE: (&str, &str) = ("/proc/sys/net/ipv4/conf/rst0/rp_filter", "2");
/// With the value 8, the kernel replies to no ARP request on the device.
const ARP_IGNORE: &str = "/proc/sys/net/ipv4/conf/rst0/arp_ignore";

/// The tunnel device and the routes through it.
#[derive(Debug)]
pub(super) struct Tunnel {
    own: Ipv4Addr,
    port: u16,
    /// The MTU of the host's uplink, from which the tunnel's was derived.
    pub(super) uplink_mtu: u32,
    /// `None`: the tunnel is not encrypted.
    wireguard: Option<Wireguard>,
    /// The key last given to WireGuard. It differs from the host's key after a rotation.
    own_key: Option<TunnelKey>,
    /// The keys of the WireGuard peers.
    keys: BTreeMap<Ipv4Addr, TunnelKey>,
    index: u32,
    /// Whether the tunnel also carries IPv6.
    v6: bool,
    hosts: BTreeSet<Ipv4Addr>,
    /// Hosts whose kernel entries are incomplete. They are recreated or removed.
    broken: BTreeSet<Ipv4Addr>,
    /// Maps a container's address to its next hop, which is its host.
    container_routes: BTreeMap<IpAddr, IpAddr>,
    removals: Removals,
    /// Opened on first use.
    arp: Option<ArpSocket>,
    /// What this process has written to [`ARP_IGNORE`].
    ignores_probes: Option<bool>,
}

impl Router {
    /// Sets up the tunnel and the routes to other hosts' containers as `remote_hosts` specifies.
    pub(super) async fn reach(
        &self,
        router: &mut OpenRouter,
        remote_hosts: &RemoteHosts,
        container_routes: &BTreeMap<IpAddr, IpAddr>,
    ) -> Result<(), NetworkError> {
        let key = self.keyring.key();
        // A host that cannot encrypt sends nothing, instead of clear text.
        let Some(own) = remote_hosts.own.filter(|_| !remote_hosts.encrypted || key.is_some()) else {
            router.tunnel = None;
            return cut_off(&router.netns.netlink).await;
        };
        let mut tunnel = match router.tunnel.take() {
            Some(tunnel) if tunnel.is_for(own, remote_hosts.port, remote_hosts.encrypted) => tunnel,
            _ => self.open_tunnel(router, own, remote_hosts.port, remote_hosts.encrypted).await?,
        };
        if tunnel.ignores_probes.replace(remote_hosts.ignores_probes) != Some(remote_hosts.ignores_probes) {
            let value = if remote_hosts.ignores_probes { "8" } else { "0" };
            let written = netns::within(&router.netns.file, || fs::write(ARP_IGNORE, value)).flatten();
            written.map_err(NetworkError::file("set", ARP_IGNORE))?;
        }
        let known = tunnel.sync_keys(key.as_ref(), remote_hosts).await;
        known.map_err(NetworkError::file("configure the peers of", wireguard::DEVICE))?;
        let updated = tunnel.follow(&router.netns.netlink, remote_hosts, container_routes).await;
        updated.map_err(NetworkError::netlink("add the routes to the containers of other hosts"))?;
        // Store the tunnel only on success, so that its state is reread after a partial change.
        router.tunnel = Some(tunnel);
        Ok(())
    }

    /// Removes the stale routes and hosts that `reach` leaves. Call this only after the rules are updated: a freshly
    /// started agent may know fewer containers than its router, whose old rules would send packets nowhere.
    pub(super) async fn prune_tunnel(
        &self,
        router: &mut OpenRouter,
        remote_hosts: &RemoteHosts,
        container_routes: &BTreeMap<IpAddr, IpAddr>,
    ) -> Result<(), NetworkError> {
        let Some(mut tunnel) = router.tunnel.take() else { return Ok(()) };
        let forgotten = tunnel.forget(&router.netns.netlink, remote_hosts, container_routes).await;
        forgotten.map_err(NetworkError::netlink("remove the routes to the containers of other hosts"))?;
        // Store the tunnel only on success, so that its state is reread after a partial change.
        router.tunnel = Some(tunnel);
        Ok(())
    }

    /// The source address of the tunnel's packets. Behind NAT it is unspecified, so that the kernel chooses it by the route.
    async fn source_address(&self, own: Ipv4Addr) -> Result<Ipv4Addr, rtnetlink::Error> {
        let is_behind_nat =
            self.config.advertise == Some(own) && !self.netlink.local_addresses().await?.contains(&own.into());
        Ok(if is_behind_nat { Ipv4Addr::UNSPECIFIED } else { own })
    }

    /// Adopts the existing tunnel device if it has the right address, port and MTU, or creates one.
    pub(super) async fn open_tunnel(
        &self,
        router: &OpenRouter,
        own: Ipv4Addr,
        port: u16,
        encrypted: bool,
    ) -> Result<Tunnel, NetworkError> {
        let inside = &router.netns.netlink;
        let failed = || NetworkError::netlink("create the tunnel to other hosts");
        let uplink_mtu = self.bridge.mtu().await?;
        let mtu = if encrypted { wireguard::mtu_within(uplink_mtu) } else { uplink_mtu.saturating_sub(OVERHEAD) };
        let known = inside.link(DEVICE).await.map_err(failed())?.filter(|link| link.mtu == Some(mtu));
        let was_encrypted = inside.link(wireguard::DEVICE).await.map_err(failed())?.is_some();
        if known.as_ref().is_none_or(|link| !is_of(link, own, port)) || was_encrypted != encrypted {
            cut_off(inside).await?;
        }
        let key = self.keyring.key().filter(|_| encrypted);
        let wireguard = match &key {
            Some(key) => Some(Wireguard::open(&self.netlink, &router.netns, own, port, key, uplink_mtu).await?),
            None => None,
        };
        let (own_key, keys) = (key.map(|key| key.public), BTreeMap::new());
        let removals = netns::within(&router.netns.file, || inside.removals()).and_then(|opened| opened);
        let removals = removals.map_err(NetworkError::Socket)?;
        if let Some(link) = known.filter(|link| was_encrypted == encrypted && is_of(link, own, port)) {
            let v6 = ipv6_addresses::has_ipv6() && link.mtu.is_some_and(|mtu| mtu >= ipv6::MIN_MTU);
            let TunnelEntries { hosts, broken, container_routes } =
                inside.behind(link.index, v6).await.map_err(failed())?;
            inside.spare_unmarked().await.map_err(failed())?;
            if v6 {
                let _is_new =
                    inside.add_address(link.index, ipv6_addresses::next_hop(own), 64).await.map_err(failed())?;
            }
            return Ok(Tunnel {
                own,
                port,
                uplink_mtu,
                wireguard,
                own_key,
                keys,
                index: link.index,
                v6,
                hosts,
                broken,
                container_routes,
                removals,
                arp: None,
                ignores_probes: None,
            });
        }
        // The device lives in the router, but its packets are routed in the namespace whose socket creates it: the
        // host's or, with encryption, the router's, which passes them to WireGuard.
        let (maker, end) = match &wireguard {
            Some(_) => (inside, wireguard::end(own)),
            None => (&self.netlink, self.source_address(own).await.map_err(failed())?.into()),
        };
        let made = maker.add_tunnel(DEVICE, (own, end), port, mtu, router.netns.file.as_fd()).await;
        made.map_err(|source| match netlink::errno(&source) {
            Some(Errno::EOPNOTSUPP) => NetworkError::NoTunnels,
            Some(Errno::EADDRINUSE | Errno::EEXIST) => NetworkError::TunnelTaken { port },
            _ => failed()(source),
        })?;
        let (path, value) = LOOSE;
        let loosened = netns::within(&router.netns.file, || fs::write(path, value)).and_then(|written| written);
        loosened.map_err(NetworkError::file("set", path))?;
        let v6 = ipv6_addresses::has_ipv6() && mtu >= ipv6::MIN_MTU;
        if v6 {
            ipv6::enable_tunnel(&router.netns.file, DEVICE).map_err(NetworkError::file("turn on IPv6 for", DEVICE))?;
        }
        let steps = async {
            let index = inside.link(DEVICE).await?.ok_or(rtnetlink::Error::RequestFailed)?.index;
            let _is_new = inside.add_address(index, ADDRESS, 32).await?;
            if v6 {
                let _is_new = inside.add_address(index, ipv6_addresses::next_hop(own), 64).await?;
            }
            inside.forget_marks(None).await?;
            inside.spare_unmarked().await?;
            if router.fast_path.is_some() {
                inside.share_filters(index).await?;
            }
            inside.set_up(index).await?;
            Ok(index)
        };
        // The device binds its port only when it is set up.
        let index = steps.await.map_err(|source| match netlink::errno(&source) {
            Some(Errno::EADDRINUSE) => NetworkError::TunnelTaken { port },
            _ => failed()(source),
        })?;
        let TunnelEntries { hosts, broken, container_routes } = TunnelEntries::default();
        Ok(Tunnel {
            own,
            port,
            uplink_mtu,
            wireguard,
            own_key,
            keys,
            index,
            v6,
            hosts,
            broken,
            container_routes,
            removals,
            arp: None,
            ignores_probes: None,
        })
    }
}

async fn cut_off(inside: &Netlink) -> Result<(), NetworkError> {
    for device in [DEVICE, wireguard::DEVICE] {
        inside.delete_link(device).await.map_err(NetworkError::netlink("remove the tunnel to other hosts"))?;
    }
    Ok(())
}

fn is_of(link: &Link, own: Ipv4Addr, port: u16) -> bool {
    link.is_up && link.mac == Some(ifname::tunnel_mac(own)) && link.port == Some(port)
}

impl Tunnel {
    pub(super) fn index(&self) -> u32 {
        self.index
    }

    /// The socket for probing other hosts. `netns` is the router's namespace.
    pub(super) fn arp(&mut self, netns: &fs::File) -> std::io::Result<&ArpSocket> {
        let open = || ArpSocket::open(netns, self.index, self.own, ADDRESS);
        let socket = self.arp.take().map_or_else(open, Ok)?;
        Ok(self.arp.insert(socket))
    }

    /// The tunnel's endpoint on the host. `None` if the tunnel is encrypted.
    pub(super) fn plain_end(&self) -> Option<SocketAddrV4> {
        self.wireguard.is_none().then(|| SocketAddrV4::new(self.own, self.port))
    }

    /// Whether the devices and their routes are unchanged.
    pub(super) async fn is_whole(&self, inside: &Netlink) -> bool {
        let link = inside.link(DEVICE).await.ok().flatten();
        if !link.is_some_and(|link| link.index == self.index && is_of(&link, self.own, self.port)) {
            return false;
        }
        // Skip the full comparison if nothing was deleted: it is slow in a large cluster.
        if !self.removals.have_happened() {
            return true;
        }
        let is_as_left =
            |behind: TunnelEntries| (&behind.hosts, &behind.container_routes) == (&self.hosts, &self.container_routes);
        inside.behind(self.index, self.v6).await.is_ok_and(is_as_left)
            && (self.wireguard.is_none() || wireguard::is_connected(inside, self.own).await.unwrap_or(false))
    }

    fn is_for(&self, own: Ipv4Addr, port: u16, encrypted: bool) -> bool {
        (self.own, self.port, self.wireguard.is_some()) == (own, port, encrypted)
    }

    /// A host's tunnel endpoint.
    fn end(&self, host: Ipv4Addr) -> IpAddr {
        if self.wireguard.is_some() { wireguard::end(host) } else { host.into() }
    }

    /// Updates the WireGuard keys and peers. A host's key changes when it reboots or rotates the key.
    async fn sync_keys(&mut self, own: Option<&Key>, remote_hosts: &RemoteHosts) -> std::io::Result<()> {
        let Some((wireguard, own)) = self.wireguard.as_ref().zip(own) else { return Ok(()) };
        let is_renewed = self.own_key != Some(own.public);
        if is_renewed {
            wireguard.set_key(own).await?;
        }
        let now = remote_hosts.hosts.iter().filter_map(|(ip, host)| Some((*ip, host.key?))).collect_map();
        if self.keys.is_empty() {
            // Hosts may have left, or changed their keys, while no agent ran.
            for former in wireguard.keys().await?.iter().filter(|key| !now.values().any(|known| known == *key)) {
                wireguard.remove_host(former).await?;
            }
        }
        for (_, former) in self.keys.iter().filter(|(host, key)| now.get(*host) != Some(*key)) {
            wireguard.remove_host(former).await?;
        }
        for (host, key) in now.iter().filter(|(host, key)| self.keys.get(*host) != Some(*key)) {
            wireguard.add_host(*host, self.port, key).await?;
        }
        for (host, key) in &now {
            if is_renewed || self.keys.get(host).is_some_and(|former| former != key) {
                wireguard.start_handshake(key).await?;
            }
        }
        (self.own_key, self.keys) = (Some(own.public), now);
        Ok(())
    }

    /// Adds new hosts, and then the routes through them.
    async fn follow(
        &mut self,
        inside: &Netlink,
        remote_hosts: &RemoteHosts,
        container_routes: &BTreeMap<IpAddr, IpAddr>,
    ) -> Result<(), rtnetlink::Error> {
        for host in remote_hosts.hosts.keys() {
            if !self.hosts.contains(host) {
                inside.add_host(self.index, *host, self.end(*host), self.v6).await?;
                self.hosts.insert(*host);
            }
        }
        for (container, next) in container_routes.iter().filter(|(container, _)| self.v6 || container.is_ipv4()) {
            if self.container_routes.get(container) != Some(next) {
                inside.set_route(self.way(*container).gateway(*next).onlink()).await?;
                self.container_routes.insert(*container, *next);
            }
        }
        Ok(())
    }

    /// Removes the routes to containers that are gone, and then the hosts that are gone.
    async fn forget(
        &mut self,
        inside: &Netlink,
        remote_hosts: &RemoteHosts,
        container_routes: &BTreeMap<IpAddr, IpAddr>,
    ) -> Result<(), rtnetlink::Error> {
        for container in self.container_routes.keys().copied().collect::<Vec<_>>() {
            if !container_routes.contains_key(&container) {
                inside.delete_route(self.way(container)).await?;
                self.container_routes.remove(&container);
            }
        }
        for host in &self.hosts | &std::mem::take(&mut self.broken) {
            if !remote_hosts.hosts.contains_key(&host) {
                inside.remove_host(self.index, host, self.end(host)).await?;
                self.hosts.remove(&host);
            }
        }
        Ok(())
    }

    fn way(&self, container: IpAddr) -> RouteMessageBuilder<IpAddr> {
        let whole = if container.is_ipv4() { 32 } else { 128 };
        let way = RouteMessageBuilder::<IpAddr>::new_static().destination_prefix(container, whole);
        way.output_interface(self.index)
    }
}

/// The next hop of each remote container. Containers on networks with IPv6 get one for each IP version.
pub(super) fn container_routes<'a>(
    remote_hosts: &RemoteHosts,
    networks: impl Iterator<Item = &'a NetworkSettings> + Clone,
) -> BTreeMap<IpAddr, IpAddr> {
    let with_six: Vec<_> = networks.filter_map(|network| Some((network, network.ipv6?))).collect();
    let mut container_routes = BTreeMap::new();
    for (container, host) in &remote_hosts.container_routes {
        container_routes.insert((*container).into(), (*host).into());
        if let Some((_, subnet)) = with_six.iter().find(|(network, _)| network.has(*container)) {
            container_routes.insert(subnet.of(*container).into(), ipv6_addresses::next_hop(*host).into());
        }
    }
    container_routes
}
