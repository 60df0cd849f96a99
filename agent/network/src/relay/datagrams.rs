//! The UDP relay. Each flow gets its own socket to the replica, which maps responses back to the client.

use std::{
    collections::HashMap,
    io::{self, IoSlice, IoSliceMut},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6},
    os::fd::AsRawFd,
    sync::Arc,
    time::Duration,
};

use nix::{
    cmsg_space,
    libc::{in6_addr, in6_pktinfo},
    sys::socket::{
        ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn6, recv, recvmsg, send, sendmsg, setsockopt,
        sockopt::Ipv6RecvPacketInfo,
    },
};
use parking_lot::Mutex;
use roster_model::spec::Protocol;
use tokio::{
    io::Interest,
    net::UdpSocket,
    time::{Instant, interval},
};
use tokio_util::task::AbortOnDropHandle;

use super::MAX_CONCURRENT;
use crate::{conntrack, ipv6_addresses::stand_in, netfilter::Netfilter};

const MAX_DATAGRAM_SIZE: usize = 65535;
/// A flow expires after this idle time, as it does in conntrack.
const IDLE: Duration = Duration::from_secs(120);

#[derive(Debug)]
pub(super) struct Datagrams {
    socket: Arc<UdpSocket>,
    port: u16,
    netfilter: Netfilter,
    upstreams: HashMap<Flow, (Arc<Upstream>, AbortOnDropHandle<()>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Flow {
    client: SocketAddrV6,
    /// The address that the rules redirected the flow to. Only responses from this address are translated back.
    local: Ipv6Addr,
    stand_in: SocketAddr,
}

#[derive(Debug)]
struct Upstream {
    socket: UdpSocket,
    used: Mutex<Instant>,
}

impl Datagrams {
    pub(super) fn listen(port: u16) -> io::Result<Self> {
        let socket = std::net::UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port))?;
        socket.set_nonblocking(true)?;
        setsockopt(&socket, Ipv6RecvPacketInfo, &true)?;
        let socket = Arc::new(UdpSocket::from_std(socket)?);
        Ok(Self { socket, port, netfilter: Netfilter::open()?, upstreams: HashMap::new() })
    }

    pub(super) async fn serve(mut self) {
        let mut buffer = vec![0; MAX_DATAGRAM_SIZE];
        let mut sweep = interval(IDLE);
        loop {
            tokio::select! {
                received = receive(&self.socket, &mut buffer) => {
                    // Drop a datagram that cannot be forwarded, as any network may.
                    let _ = received.and_then(|(length, client, local)| self.pass_on(&buffer[..length], client, local));
                }
                _ = sweep.tick() => self.upstreams.retain(|_, (upstream, _)| upstream.used.lock().elapsed() < IDLE),
            }
        }
    }

    fn pass_on(&mut self, datagram: &[u8], client: SocketAddrV6, local: Ipv6Addr) -> io::Result<()> {
        let meant = conntrack::meant(&self.netfilter, Protocol::Udp, client.into(), (local, self.port).into())?;
        let flow = match meant {
            (IpAddr::V6(address), port) if port != self.port => {
                Flow { client, local, stand_in: (stand_in(address), port).into() }
            }
            // A datagram sent directly to the relay's port has no published destination.
            _ => return Ok(()),
        };
        if self.upstreams.get(&flow).is_none_or(|(_, answering)| answering.is_finished()) {
            if self.upstreams.len() >= MAX_CONCURRENT {
                self.make_room();
            }
            // File descriptors or ports may run out before that limit is reached.
            let opened = Upstream::to(flow.stand_in).inspect_err(|_| self.make_room());
            let upstream = Arc::new(opened?);
            let answering = tokio::spawn(upstream.clone().answer(flow, self.socket.clone()));
            self.upstreams.insert(flow, (upstream, AbortOnDropHandle::new(answering)));
        }
        let (upstream, _) = &self.upstreams[&flow];
        *upstream.used.lock() = Instant::now();
        // Send directly, because tokio does not yet know that a new socket is writable.
        send(upstream.socket.as_raw_fd(), datagram, MsgFlags::empty())?;
        Ok(())
    }

    /// Evicts the least recently used quarter of the flows. One-shot clients, such as DNS resolvers, must not lock
    /// others out.
    fn make_room(&mut self) {
        let mut used: Vec<Instant> = self.upstreams.values().map(|(upstream, _)| *upstream.used.lock()).collect();
        used.sort_unstable();
        let Some(last) = used.get(used.len() / 4) else { return };
        self.upstreams.retain(|_, (upstream, _)| *upstream.used.lock() > *last);
    }
}

impl Upstream {
    fn to(address: SocketAddr) -> io::Result<Self> {
        let socket = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        socket.connect(address)?;
        socket.set_nonblocking(true)?;
        Ok(Self { socket: UdpSocket::from_std(socket)?, used: Mutex::new(Instant::now()) })
    }

    /// Relays responses until the flow is refused. The client's next datagram then starts a new flow.
    async fn answer(self: Arc<Self>, flow: Flow, relay: Arc<UdpSocket>) {
        let carry = || {
            let mut buffer = [0; MAX_DATAGRAM_SIZE];
            let length = recv(self.socket.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
            let from = in6_pktinfo { ipi6_addr: in6_addr { s6_addr: flow.local.octets() }, ipi6_ifindex: 0 };
            let (data, from) = ([IoSlice::new(&buffer[..length])], [ControlMessage::Ipv6PacketInfo(&from)]);
            // Drop the response if the send buffer is full; the next one may fit.
            let _ = sendmsg(relay.as_raw_fd(), &data, &from, MsgFlags::empty(), Some(&SockaddrIn6::from(flow.client)));
            Ok(())
        };
        while self.socket.async_io(Interest::READABLE | Interest::ERROR, carry).await.is_ok() {
            *self.used.lock() = Instant::now();
        }
    }
}

/// Receives a datagram. Returns its length, its sender and its local destination address.
async fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, SocketAddrV6, Ipv6Addr)> {
    let once = || {
        let (mut data, mut control) = ([IoSliceMut::new(buffer)], cmsg_space!(in6_pktinfo));
        let message = recvmsg::<SockaddrIn6>(socket.as_raw_fd(), &mut data, Some(&mut control), MsgFlags::empty())?;
        match (message.address, message.cmsgs()?.next()) {
            (Some(client), Some(ControlMessageOwned::Ipv6PacketInfo(to))) => {
                Ok((message.bytes, client.into(), to.ipi6_addr.s6_addr.into()))
            }
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    };
    socket.async_io(Interest::READABLE, once).await
}
