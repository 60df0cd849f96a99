//! The DNS server process: serves queries on sockets in the router's namespace.
//!
//! The server is stateless, so killing it costs clients only a retry. It keeps its sockets when it re-execs after an
//! agent upgrade: queries wait in them until the new binary has started.
//!
//! The same process relays connections from IPv6 to IPv4 ([`relay`]). A re-exec closes those connections.

use std::{
    convert::Infallible,
    fs::File,
    io::{self, Write},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::{
        fd::{AsFd, AsRawFd, FromRawFd, OwnedFd},
        unix::process::CommandExt,
    },
    path::Path,
    process::Command,
    sync::Arc,
    time::Duration,
};

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use parking_lot::Mutex;
use roster_model::spec::Protocol;
use tokio::{
    net::{TcpListener, TcpStream, UdpSocket},
    signal::unix::{SignalKind, signal},
    sync::Semaphore,
    task::JoinSet,
    time::timeout,
};

use super::{
    ADDRESS,
    answer::{self, Reply, Transport},
    files::Reader,
    process::{self, NETNS, READY},
    upstream::{self, PORT, read_framed, write_framed},
};
use crate::{conntrack, netfilter::Netfilter, netns, relay};

/// Maximum number of concurrent forwarded queries and TCP clients.
const MAX_CONCURRENT: usize = 1024;
/// Timeout for a TCP client to send a query.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for in-flight queries to finish before a re-exec.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_MESSAGE_SIZE: usize = 65535;
const RESOLV_CONF: &str = "/etc/resolv.conf";
/// Environment variable with the file descriptors inherited across exec: UDP, TCP and, if there is one, that of
/// [`relay`].
const SOCKETS: &str = "ROSTER_NAMES_SOCKETS";

#[derive(Debug, thiserror::Error)]
#[error("cannot {what}: {source}")]
pub struct ServeError {
    what: &'static str,
    source: io::Error,
}

fn failed(what: &'static str) -> impl FnOnce(io::Error) -> ServeError {
    move |source| ServeError { what, source }
}

#[derive(Debug)]
struct Server {
    lock: File,
    reader: Mutex<Reader>,
    /// A netfilter socket in the router's namespace. Used only while holding the `reader` lock.
    netfilter: Netfilter,
    udp: UdpSocket,
    tcp: TcpListener,
    relay: Option<Arc<TcpListener>>,
    places: Arc<Semaphore>,
}

/// Serves DNS from the files in `directory` until killed. Reports readiness or the startup error on standard output.
pub async fn serve(directory: &Path) -> Result<Infallible, ServeError> {
    run(directory).await.inspect_err(|error| println!("{error}"))
}

async fn run(directory: &Path) -> Result<Infallible, ServeError> {
    let lock = process::lock(directory).map_err(failed("take the DNS server's lock"))?;
    let (udp, tcp, relay) = match inherited() {
        Some(sockets) => sockets,
        None => {
            let listening = listen(&directory.join(NETNS));
            let (udp, tcp) = listening.map_err(failed("listen on 127.0.0.11 in the containers' router"))?;
            (udp, tcp, None)
        }
    };
    let relay = relay::start(directory, relay).map_err(failed("listen for published ports on IPv6"))?;
    let netfilter = File::open(directory.join(NETNS)).and_then(|router| netns::within(&router, Netfilter::open)?);
    let server = Arc::new(Server {
        netfilter: netfilter.map_err(failed("open the router's conntrack table"))?,
        lock,
        reader: Mutex::new(Reader::new(directory.to_owned())),
        udp: UdpSocket::from_std(udp).map_err(failed("use the socket for UDP"))?,
        tcp: TcpListener::from_std(tcp).map_err(failed("use the socket for TCP"))?,
        relay,
        places: Arc::new(Semaphore::new(MAX_CONCURRENT)),
    });
    let mut renewal = signal(SignalKind::hangup()).map_err(failed("listen for signals"))?;
    // The agent stops reading standard output after this line.
    let _ = writeln!(io::stdout(), "{READY}");
    let null = File::options().write(true).open("/dev/null").map_err(failed("open /dev/null"))?;
    nix::unistd::dup2_stdout(&null).map_err(|error| failed("redirect standard output")(error.into()))?;
    loop {
        let mut work = JoinSet::new();
        tokio::select! {
            result = server.clone().answer_all(&mut work) => result.map_err(failed("read queries"))?,
            _ = renewal.recv() => {}
        }
        let _ = timeout(DRAIN_TIMEOUT, async { while work.join_next().await.is_some() {} }).await;
        // Returns only on failure, in which case the current binary keeps serving.
        let _ = replace_program(&server);
    }
}

/// The sockets belong to the router's namespace for as long as they are open.
fn listen(netns: &Path) -> io::Result<(std::net::UdpSocket, std::net::TcpListener)> {
    netns::within(&File::open(netns)?, || {
        let (udp, tcp) = (std::net::UdpSocket::bind((ADDRESS, PORT))?, std::net::TcpListener::bind((ADDRESS, PORT))?);
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        Ok((udp, tcp))
    })?
}

type Sockets = (std::net::UdpSocket, std::net::TcpListener, Option<std::net::TcpListener>);

fn inherited() -> Option<Sockets> {
    let numbers: Vec<i32> = std::env::var(SOCKETS).ok()?.split(',').map(str::parse).collect::<Result<_, _>>().ok()?;
    let [udp, tcp, relay @ ..] = &*numbers else { return None };
    // SAFETY: `replace_program` left these descriptors open for this process, and nothing else here owns them.
    let own = |number: i32| unsafe { OwnedFd::from_raw_fd(number) };
    Some((own(*udp).into(), own(*tcp).into(), relay.first().map(|relay| own(*relay).into())))
}

/// Re-executes the binary at the same path in this process.
fn replace_program(server: &Server) -> io::Error {
    let mut kept = vec![server.udp.as_fd(), server.tcp.as_fd()];
    kept.extend(server.relay.as_ref().map(|relay| relay.as_fd()));
    let numbers = kept.iter().map(|socket| socket.as_raw_fd().to_string()).collect::<Vec<_>>().join(",");
    // The kernel would release the lock if its file descriptor were closed.
    kept.push(server.lock.as_fd());
    let keep = |flag: FdFlag| kept.iter().try_for_each(|kept| fcntl(kept, FcntlArg::F_SETFD(flag)).map(drop));
    let mut arguments = std::env::args_os();
    let Some(program) = arguments.next() else { return io::ErrorKind::NotFound.into() };
    if let Err(error) = keep(FdFlag::empty()) {
        return error.into();
    }
    let error = Command::new(program).args(arguments).env(SOCKETS, numbers).exec();
    keep(FdFlag::FD_CLOEXEC).err().map_or(error, io::Error::from)
}

impl Server {
    async fn answer_all(self: Arc<Self>, work: &mut JoinSet<()>) -> io::Result<()> {
        let mut buffer = vec![0; MAX_MESSAGE_SIZE];
        loop {
            tokio::select! {
                received = self.udp.recv_from(&mut buffer) => {
                    let (length, from) = received?;
                    self.answer_datagram(&buffer[..length], from, work).await;
                }
                accepted = self.tcp.accept() => {
                    let (Ok((stream, from)), Ok(place)) = (accepted, self.places.clone().try_acquire_owned()) else {
                        continue;
                    };
                    let server = self.clone();
                    work.spawn(async move {
                        // Ignore clients that disconnect.
                        let _ = server.answer_stream(stream, from).await;
                        drop(place);
                    });
                }
                Some(_) = work.join_next() => {}
            }
        }
    }

    async fn answer_datagram(self: &Arc<Self>, question: &[u8], from: SocketAddr, work: &mut JoinSet<()>) {
        let answer = match self.look_up(question, from, Transport::Udp) {
            (Reply::Answer(answer), _) => answer,
            (Reply::None, _) => return,
            (Reply::Outside, servers) => match self.places.clone().try_acquire_owned() {
                Ok(place) => {
                    let (server, question) = (self.clone(), question.to_owned());
                    work.spawn(async move {
                        if let Some(answer) = forward_upstream(&servers, &question, Transport::Udp).await {
                            let _ = server.udp.send_to(&answer, from).await;
                        }
                        drop(place);
                    });
                    return;
                }
                Err(_) => match answer::failure(question) {
                    Reply::Answer(answer) => answer,
                    Reply::Outside | Reply::None => return,
                },
            },
        };
        // A failed send is like a lost packet: the client retries.
        let _ = self.udp.send_to(&answer, from).await;
    }

    async fn answer_stream(&self, mut stream: TcpStream, from: SocketAddr) -> io::Result<()> {
        while let Some(question) = timeout(CLIENT_TIMEOUT, read_framed(&mut stream)).await?? {
            let answer = match self.look_up(&question, from, Transport::Tcp) {
                (Reply::Answer(answer), _) => Some(answer),
                (Reply::None, _) => None,
                (Reply::Outside, servers) => forward_upstream(&servers, &question, Transport::Tcp).await,
            };
            let Some(answer) = answer else { return Ok(()) };
            write_framed(&mut stream, &answer).await?;
        }
        Ok(())
    }

    /// The original destination address of a query.
    fn asked_by(&self, from: SocketAddr, transport: Transport) -> Option<Ipv4Addr> {
        let protocol = if transport == Transport::Udp { Protocol::Udp } else { Protocol::Tcp };
        match conntrack::meant(&self.netfilter, protocol, from, (ADDRESS, PORT).into()) {
            Ok((IpAddr::V4(address), _)) => Some(address),
            _ => None,
        }
    }

    /// Resolves a query locally. Also returns the client's upstream servers, in case the query must be forwarded.
    fn look_up(&self, question: &[u8], from: SocketAddr, transport: Transport) -> (Reply, Vec<SocketAddr>) {
        let IpAddr::V4(client) = from.ip() else { return (Reply::None, Vec::new()) };
        let mut reader = self.reader.lock();
        let client = if reader.knows(client) { client } else { self.asked_by(from, transport).unwrap_or(client) };
        let found = reader.with_view(client, |view| {
            let own = view.map(|view| view.client.servers.as_slice()).unwrap_or_default();
            let own = own.iter().map(|server| SocketAddr::new(*server, PORT)).collect();
            (answer::reply(question, view, transport), own)
        });
        found.unwrap_or_else(|_| (answer::failure(question), Vec::new()))
    }
}

async fn forward_upstream(own: &[SocketAddr], question: &[u8], transport: Transport) -> Option<Vec<u8>> {
    let host = if own.is_empty() { upstream::servers_of_host(Path::new(RESOLV_CONF)) } else { Vec::new() };
    let servers = if own.is_empty() { &host } else { own };
    match upstream::ask(servers, question, transport).await {
        Some(answer) => Some(answer),
        None => match answer::failure(question) {
            Reply::Answer(answer) => Some(answer),
            Reply::Outside | Reply::None => None,
        },
    }
}
