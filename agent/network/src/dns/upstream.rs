//! Forwards queries for non-container names to the upstream DNS servers, and passes the responses on unchanged.

use std::{
    fs,
    future::pending,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6},
    path::Path,
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use nix::net::if_::if_nametoindex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    time::{sleep, timeout},
};

use super::answer::Transport;

pub(super) const PORT: u16 = 53;
/// The limit of resolv.conf(5).
const MAX_SERVERS: usize = 3;
/// Delay before the next server is also queried.
const NEXT_SERVER_DELAY: Duration = Duration::from_secs(2);
/// Timeout per query. Clients have given up by then.
const DEADLINE: Duration = Duration::from_secs(10);
const MAX_MESSAGE_SIZE: usize = 65535;

// Response codes after which another server may do better (RFC 1035, 4.1.1).
const SERVER_FAILURE: u8 = 2;
const REFUSED: u8 = 5;

/// Returns the first useful response. If a server fails or is slow, the next is queried too, but a late response still
/// counts.
pub(super) async fn ask(servers: &[SocketAddr], question: &[u8], transport: Transport) -> Option<Vec<u8>> {
    let mut rest = servers.iter().take(MAX_SERVERS);
    let mut asked = FuturesUnordered::new();
    let mut useless = None;
    loop {
        match rest.next() {
            Some(server) => asked.push(timeout(DEADLINE, ask_one(*server, question, transport))),
            None if asked.is_empty() => return useless,
            None => {}
        }
        let next = async {
            match rest.len() {
                0 => pending().await,
                _ => sleep(NEXT_SERVER_DELAY).await,
            }
        };
        tokio::select! {
            Some(result) = asked.next() => match result {
                Ok(Ok(answer)) if is_useful(&answer) => return Some(answer),
                Ok(Ok(answer)) => useless = Some(answer),
                Ok(Err(_)) | Err(_) => {}
            },
            () = next => {}
        }
    }
}

async fn ask_one(server: SocketAddr, question: &[u8], transport: Transport) -> io::Result<Vec<u8>> {
    if transport == Transport::Tcp {
        let mut stream = TcpStream::connect(server).await?;
        write_framed(&mut stream, question).await?;
        return read_framed(&mut stream).await?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into());
    }
    let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    // A fresh source port for each query makes spoofed responses hard to inject.
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(question).await?;
    let mut buffer = vec![0; MAX_MESSAGE_SIZE];
    loop {
        let length = socket.recv(&mut buffer).await?;
        // The first two bytes are the query ID.
        if length > 2 && buffer[..2] == question[..2] {
            buffer.truncate(length);
            return Ok(buffer);
        }
    }
}

fn is_useful(answer: &[u8]) -> bool {
    answer.get(3).is_some_and(|flags| ![SERVER_FAILURE, REFUSED].contains(&(flags & 0x0f)))
}

/// Reads a length-prefixed message. `None`: the peer closed the connection.
pub(super) async fn read_framed(stream: &mut TcpStream) -> io::Result<Option<Vec<u8>>> {
    let length = match stream.read_u16().await {
        Ok(length) => length,
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut message = vec![0; usize::from(length)];
    stream.read_exact(&mut message).await?;
    Ok(Some(message))
}

pub(super) async fn write_framed(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}

/// The servers in the host's resolv.conf(5). The file is read every time, because DHCP, a VPN or the user may change
/// it.
pub(super) fn servers_of_host(path: &Path) -> Vec<SocketAddr> {
    let text = fs::read(path).unwrap_or_default();
    let found = parse(&String::from_utf8_lossy(&text));
    match found.is_empty() {
        true => vec![(Ipv4Addr::LOCALHOST, PORT).into()],
        false => found,
    }
}

fn parse(text: &str) -> Vec<SocketAddr> {
    let words = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    words.filter_map(|words| address(words.strip_prefix(&["nameserver"])?.first()?)).collect()
}

/// `192.0.2.1`, `2001:db8::1` or `fe80::1%eth0`.
fn address(text: &str) -> Option<SocketAddr> {
    let (address, zone) = text.split_once('%').map_or((text, None), |(address, zone)| (address, Some(zone)));
    Some(match (address.parse().ok()?, zone) {
        (IpAddr::V6(address), Some(zone)) => {
            let index = zone.parse().ok().or_else(|| if_nametoindex(zone).ok())?;
            SocketAddrV6::new(address, PORT, 0, index).into()
        }
        (address, _) => (address, PORT).into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_dns_servers_of_the_host_are_usable_upstream() {
        let text = "# nameserver 192.0.2.9\nnameserver 127.0.0.53\nnameserver 2001:db8::1\nnameserver fe80::1%lo\n\
                    search lan\n nameserver\t192.0.2.2 \nnameserver\nnameserver x\n";
        let servers: Vec<_> = parse(text).iter().map(ToString::to_string).collect();
        assert_eq!(servers, ["127.0.0.53:53", "[2001:db8::1]:53", "[fe80::1%1]:53", "192.0.2.2:53"]);
        assert_eq!(servers_of_host(Path::new("/nowhere")), ["127.0.0.1:53".parse().unwrap()]);
    }
}
