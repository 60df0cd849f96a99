//! WireGuard underneath the tunnel: a device in the router's namespace, whose encrypted packets are sent from the
//! host's namespace.
//!
//! Each host has an inner address derived from its own address. Only the holder of the host's key can send from it.

use std::{
    fs::File,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::fd::AsFd,
};

use futures::StreamExt;
use genetlink::GenetlinkHandle;
use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use netlink_packet_generic::GenlMessage;
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr, WireguardAttribute, WireguardCmd,
    WireguardMessage, WireguardPeer, WireguardPeerAttribute, WireguardPeerFlags,
};
use roster_model::remote::TunnelKey;
use tokio::runtime::Handle;

use crate::{
    NetworkError, ipv6,
    ipv6_addresses::INSIDE,
    netlink::Netlink,
    netns::{self, Netns},
    wireguard_keys::Key,
};

pub(super) const DEVICE: &str = "rstw";
/// Bytes of WireGuard overhead per packet over IPv4.
const OVERHEAD: u32 = 60;
/// Bytes of overhead of the inner tunnel: IPv6, UDP, VXLAN and Ethernet.
const TUNNEL: u32 = 70;

/// A generic netlink handle for configuring the device.
#[derive(Clone, Debug)]
pub(super) struct Wireguard(GenetlinkHandle);

impl Wireguard {
    /// Adopts the existing device, or creates one through the host's socket. `mtu` is that of the underlying network.
    pub(super) async fn open(
        outside: &Netlink,
        router: &Netns,
        own: Ipv4Addr,
        port: u16,
        key: &Key,
        mtu: u32,
    ) -> Result<Self, NetworkError> {
        let failed = || NetworkError::netlink("encrypt the tunnel to other hosts");
        let inside = &router.netlink;
        if inside.link(DEVICE).await.map_err(failed())?.is_none() {
            let made = outside.add_wireguard(DEVICE, mtu_within(mtu) + TUNNEL, router.file.as_fd()).await;
            made.map_err(failed())?;
        }
        let configured = async {
            ipv6::enable_tunnel(&router.file, DEVICE)?;
            let this = Self(open_within(&router.file)?);
            let attributes = vec![WireguardAttribute::PrivateKey(key.private), WireguardAttribute::ListenPort(port)];
            this.set(attributes).await.map(|()| this)
        };
        let this = configured.await.map_err(NetworkError::file("configure", DEVICE))?;
        let steps = async {
            let index = inside.link(DEVICE).await?.ok_or(rtnetlink::Error::RequestFailed)?.index;
            let _is_new = inside.add_address(index, INSIDE.of(own), 128).await?;
            inside.set_up(index).await?;
            inside.set_route(ipv6::destination(INSIDE).output_interface(index)).await
        };
        steps.await.map_err(failed())?;
        Ok(this)
    }

    /// Sets the private key, which invalidates the sessions with all peers.
    pub(super) async fn set_key(&self, key: &Key) -> io::Result<()> {
        self.set(vec![WireguardAttribute::PrivateKey(key.private)]).await
    }

    /// Starts a handshake immediately, by enabling keepalives briefly. Otherwise packets would wait five seconds after
    /// a failed handshake.
    pub(super) async fn start_handshake(&self, key: &TunnelKey) -> io::Result<()> {
        for seconds in [1, 0] {
            let keepalive = WireguardPeerAttribute::PersistentKeepalive(seconds);
            self.set_peer(vec![WireguardPeerAttribute::PublicKey(key.0), keepalive]).await?;
        }
        Ok(())
    }

    pub(super) async fn add_host(&self, host: Ipv4Addr, port: u16, key: &TunnelKey) -> io::Result<()> {
        let address = WireguardAllowedIp(vec![
            WireguardAllowedIpAttr::Family(WireguardAddressFamily::Ipv6),
            WireguardAllowedIpAttr::IpAddr(IpAddr::V6(INSIDE.of(host))),
            WireguardAllowedIpAttr::Cidr(128),
        ]);
        self.set_peer(vec![
            WireguardPeerAttribute::PublicKey(key.0),
            WireguardPeerAttribute::Endpoint(SocketAddr::new(host.into(), port)),
            WireguardPeerAttribute::AllowedIps(vec![address]),
        ])
        .await
    }

    pub(super) async fn remove_host(&self, key: &TunnelKey) -> io::Result<()> {
        let remove = WireguardPeerAttribute::Flags(WireguardPeerFlags::RemoveMe);
        self.set_peer(vec![WireguardPeerAttribute::PublicKey(key.0), remove]).await
    }

    /// The keys of all of the device's peers.
    pub(super) async fn keys(&self) -> io::Result<Vec<TunnelKey>> {
        let attributes = self.request(WireguardCmd::GetDevice, NLM_F_DUMP, Vec::new()).await?;
        let peers = attributes.into_iter().flat_map(|attribute| match attribute {
            WireguardAttribute::Peers(peers) => peers,
            _ => Vec::new(),
        });
        let key = |attribute| match attribute {
            WireguardPeerAttribute::PublicKey(key) => Some(TunnelKey(key)),
            _ => None,
        };
        Ok(peers.flat_map(|peer| peer.0).filter_map(key).collect())
    }

    async fn set_peer(&self, peer: Vec<WireguardPeerAttribute>) -> io::Result<()> {
        self.set(vec![WireguardAttribute::Peers(vec![WireguardPeer(peer)])]).await
    }

    async fn set(&self, attributes: Vec<WireguardAttribute>) -> io::Result<()> {
        self.request(WireguardCmd::SetDevice, NLM_F_ACK, attributes).await.map(drop)
    }

    /// Sends a request and returns the attributes of all responses.
    async fn request(
        &self,
        cmd: WireguardCmd,
        flags: u16,
        attributes: Vec<WireguardAttribute>,
    ) -> io::Result<Vec<WireguardAttribute>> {
        let attributes = std::iter::once(WireguardAttribute::IfName(DEVICE.to_owned())).chain(attributes).collect();
        let mut message = NetlinkMessage::from(GenlMessage::from_payload(WireguardMessage { cmd, attributes }));
        message.header.flags = NLM_F_REQUEST | flags;
        let mut answers = self.0.clone().request(message).await.map_err(io::Error::other)?;
        let mut output = Vec::new();
        while let Some(answer) = answers.next().await {
            match answer.map_err(io::Error::other)?.payload {
                NetlinkPayload::Error(error) if error.code.is_some() => return Err(error.to_io()),
                NetlinkPayload::InnerMessage(answer) => output.extend(answer.payload.attributes),
                _ => {}
            }
        }
        Ok(output)
    }
}

/// Whether the device is there, with the address and the route that [`Wireguard::open`] gives it.
pub(super) async fn is_connected(inside: &Netlink, own: Ipv4Addr) -> Result<bool, rtnetlink::Error> {
    let Some(link) = inside.link(DEVICE).await? else { return Ok(false) };
    let destinations = inside.destinations_by(link.index).await?;
    Ok(destinations.contains(&INSIDE.network()) && destinations.contains(&INSIDE.of(own)))
}

/// Opens a socket inside the namespace, because a socket belongs to the namespace of the thread that opened it.
fn open_within(netns: &File) -> io::Result<GenetlinkHandle> {
    let runtime = Handle::current();
    netns::within(netns, || {
        let _context = runtime.enter();
        let (connection, handle, _) = genetlink::new_connection()?;
        runtime.spawn(connection);
        Ok(handle)
    })?
}

/// The inner tunnel's MTU, which is at least the IPv6 minimum. On a path with a smaller MTU, WireGuard's packets are
/// fragmented.
pub(super) fn mtu_within(mtu: u32) -> u32 {
    mtu.saturating_sub(OVERHEAD + TUNNEL).max(ipv6::MIN_MTU)
}

/// A host's tunnel endpoint inside WireGuard.
pub(super) fn end(host: Ipv4Addr) -> IpAddr {
    INSIDE.of(host).into()
}
