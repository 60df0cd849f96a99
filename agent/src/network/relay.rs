//! Published ports by IPv6, for containers that have IPv4 alone.
//!
//! No rule of the kernel turns packets of one version of IP into those of the other: a program has to carry the bytes, as
//! Docker's does. The host's rules ([`super::rules`]) send such connections to this one. It asks the kernel which address
//! and port was meant, and goes on to a loopback address that [stands in](stand_in) for it, from where the rules of IPv4
//! lead to a replica on whichever host. So it needs to be told nothing, and one port is enough for all.
//!
//! Part of the process of the name server, which goes on while no agent runs.

mod datagrams;

use std::{
    fs, io,
    net::{Ipv4Addr, Ipv6Addr},
    path::Path,
    sync::Arc,
    time::Duration,
};

use nix::sys::{
    resource::{Resource, getrlimit, setrlimit},
    socket::{getsockopt, sockopt::Ip6tOriginalDst},
};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    time::sleep,
};

use self::datagrams::Datagrams;
use super::six;

/// In the name server's directory, with the port's number.
const FILE: &str = "relay";
/// Connections, which take two descriptors each: others wait in the kernel's queue. As many flows of UDP.
const MOST_AT_ONCE: usize = 10_000;
/// For a port that is free for both protocols.
const TRIES: usize = 16;
/// While descriptors or memory are short.
const PAUSE: Duration = Duration::from_millis(100);

/// Where it listens; `None`: there is none, or this host has no IPv6.
pub(super) fn port(directory: &Path) -> Option<u16> {
    fs::read_to_string(directory.join(FILE)).ok()?.trim().parse().ok()
}

/// Begins to serve, if it can on the port of the one before, to which rules may still lead. Returns what the next program
/// may inherit.
pub(super) fn start(
    directory: &Path,
    inherited: Option<std::net::TcpListener>,
) -> io::Result<Option<Arc<TcpListener>>> {
    if !six::is_there() {
        return Ok(None);
    }
    let everywhere = |port| std::net::TcpListener::bind((Ipv6Addr::UNSPECIFIED, port));
    let with_udp = |tcp: std::net::TcpListener| Ok((Datagrams::listen(tcp.local_addr()?.port())?, tcp));
    let former = inherited.map_or_else(|| everywhere(port(directory).unwrap_or(0)), Ok).and_then(with_udp);
    let (datagrams, listener) = (0..TRIES).fold(former, |found, _| found.or_else(|_| with_udp(everywhere(0)?)))?;
    listener.set_nonblocking(true)?;
    fs::write(directory.join(FILE), listener.local_addr()?.port().to_string())?;
    let listener = Arc::new(TcpListener::from_std(listener)?);
    tokio::spawn(serve(listener.clone()));
    tokio::spawn(datagrams.serve());
    Ok(Some(listener))
}

/// The loopback address that the rules of IPv4 know an IPv6 address of the host by. Nobody listens there.
pub(super) fn stand_in(address: Ipv6Addr) -> Ipv4Addr {
    // FNV-1a; clear of the first half of 127.0.0.0/8, which programs use, and of the last address.
    let add = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    let hash = address.octets().into_iter().fold(0x811c_9dc5, add);
    Ipv4Addr::from(0x7f80_0000 | (hash % 0x007f_ffff))
}

/// Carries connections on for as long as the process lives.
async fn serve(listener: Arc<TcpListener>) {
    // Whoever cannot have more goes on with those it has.
    if let Ok((_, most)) = getrlimit(Resource::RLIMIT_NOFILE) {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, most, most);
    }
    let places = Arc::new(Semaphore::new(MOST_AT_ONCE));
    loop {
        let place = places.clone().acquire_owned().await.expect("the semaphore is never closed");
        let Ok((client, _)) = listener.accept().await else {
            sleep(PAUSE).await;
            continue;
        };
        tokio::spawn(async move {
            // Either side may break off; the other then sees its connection end.
            let _ = carry(client).await;
            drop(place);
        });
    }
}

async fn carry(mut client: TcpStream) -> io::Result<()> {
    let meant = getsockopt(&client, Ip6tOriginalDst)?;
    let (address, port) = (Ipv6Addr::from(meant.sin6_addr.s6_addr), u16::from_be(meant.sin6_port));
    // Whoever asks for this port itself meant nothing.
    if port == client.local_addr()?.port() {
        return Ok(());
    }
    let mut replica = TcpStream::connect((stand_in(address), port)).await?;
    client.set_nodelay(true)?;
    replica.set_nodelay(true)?;
    copy_bidirectional(&mut client, &mut replica).await.map(drop)
}
