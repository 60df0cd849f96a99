//! A userspace proxy that publishes ports on IPv6 for IPv4-only containers.
//!
//! The kernel has no rule that translates between IP versions, so a process has to copy the bytes, as docker-proxy
//! does. The host's rules ([`super::rules`]) redirect such connections to this relay. It asks the kernel for the
//! original destination and connects to a loopback address that [stands in](stand_in) for it, from where the IPv4 rules
//! forward to a replica on any host. So the relay needs no configuration, and one port serves all published ports.
//!
//! The relay is part of the DNS server process, which keeps running without an agent.

mod datagrams;

use std::{fs, io, net::Ipv6Addr, path::Path, sync::Arc, time::Duration};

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
use crate::ipv6_addresses::{self, stand_in};

/// The file in the DNS server's directory that contains the relay's port.
const FILE: &str = "relay";
/// Maximum number of TCP connections, and also of UDP flows. A connection takes two file descriptors; further ones wait
/// in the listen backlog.
const MAX_CONCURRENT: usize = 10_000;
/// Attempts to find a port that is free for both TCP and UDP.
const TRIES: usize = 16;
/// Delay after a failed accept, when file descriptors or memory are short.
const PAUSE: Duration = Duration::from_millis(100);

/// The relay's port. `None`: there is no relay, or this host has no IPv6.
pub(super) fn port(directory: &Path) -> Option<u16> {
    fs::read_to_string(directory.join(FILE)).ok()?.trim().parse().ok()
}

/// Starts the relay, if possible on the previous relay's port, which rules may still use. Returns the listener to pass
/// on across exec.
pub(super) fn start(
    directory: &Path,
    inherited: Option<std::net::TcpListener>,
) -> io::Result<Option<Arc<TcpListener>>> {
    if !ipv6_addresses::has_ipv6() {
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

/// Relays connections for the life of the process.
async fn serve(listener: Arc<TcpListener>) {
    // If the limit cannot be raised, continue with the current one.
    if let Ok((_, most)) = getrlimit(Resource::RLIMIT_NOFILE) {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, most, most);
    }
    let permits = Arc::new(Semaphore::new(MAX_CONCURRENT));
    loop {
        let permit = permits.clone().acquire_owned().await.expect("the semaphore is never closed");
        let Ok((client, _)) = listener.accept().await else {
            sleep(PAUSE).await;
            continue;
        };
        tokio::spawn(async move {
            // Either side may disconnect; the other side's connection is then closed.
            let _ = forward(client).await;
            drop(permit);
        });
    }
}

async fn forward(mut client: TcpStream) -> io::Result<()> {
    let original_destination = getsockopt(&client, Ip6tOriginalDst)?;
    let (address, port) =
        (Ipv6Addr::from(original_destination.sin6_addr.s6_addr), u16::from_be(original_destination.sin6_port));
    // A direct connection to the relay's port has no published destination.
    if port == client.local_addr()?.port() {
        return Ok(());
    }
    let mut replica = TcpStream::connect((stand_in(address), port)).await?;
    client.set_nodelay(true)?;
    replica.set_nodelay(true)?;
    copy_bidirectional(&mut client, &mut replica).await.map(drop)
}
