//! Detects whether a process on the host listens on a port.
//!
//! Reads sock_diag(7) and `/proc/net/{tcp,tcp6,udp,udp6}` (proc(5)) of the calling thread's network namespace.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
};

use nix::libc::{AF_INET, AF_INET6};
use roster_model::spec::{ExposedPort, Protocol};

use crate::sock_diag::{self, TCP_LISTEN, ip_address};

/// [`TCP_LISTEN`] as `/proc` prints it.
const LISTEN: &str = "0A";

/// The addresses on which the host's processes listen. For UDP, every bound socket counts.
#[derive(Debug, Default)]
pub struct HostListeners(BTreeSet<SocketAddr>);

impl HostListeners {
    pub fn read(protocol: Protocol) -> io::Result<Self> {
        Ok(Self(match protocol {
            Protocol::Tcp => tcp_listeners()?,
            Protocol::Udp => listeners_in_proc(protocol)?,
        }))
    }

    /// A listener that would lose traffic if the port were published on `host_ip`, or on all addresses.
    pub fn conflict(&self, host_ip: Option<IpAddr>, port: u16) -> Option<SocketAddr> {
        let host_ip = host_ip.filter(|address| !address.is_unspecified());
        self.on_port(port).find(|listener| match host_ip {
            Some(address) => receives(listener.ip(), address),
            None => !is_loopback_alias(listener.ip()),
        })
    }

    /// The addresses on which the port has a listener. One may be unspecified.
    pub fn addresses(&self, port: u16) -> impl Iterator<Item = IpAddr> {
        self.on_port(port).map(|listener| listener.ip().to_canonical())
    }

    fn on_port(&self, port: u16) -> impl Iterator<Item = SocketAddr> {
        self.0.iter().copied().filter(move |listener| listener.port() == port)
    }
}

/// Whether a socket that is bound to `bound` receives traffic for `destination`. `::` usually covers IPv4 too.
fn receives(bound: IpAddr, destination: IpAddr) -> bool {
    match bound.to_canonical() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => destination.is_ipv4(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => true,
        bound => bound == destination,
    }
}

/// A loopback address other than `localhost`, such as systemd-resolved's 127.0.0.53. Its clients mean that program. On
/// any other address, a client of the service would reach the host's program without noticing.
pub fn is_loopback_alias(address: IpAddr) -> bool {
    matches!(address.to_canonical(), IpAddr::V4(address) if address.is_loopback() && address != Ipv4Addr::LOCALHOST)
}

/// The process that listens on the address, such as `nginx (process 812)`. `None`: there is no listener, or it is the
/// kernel.
pub fn listener(address: SocketAddr, protocol: Protocol) -> io::Result<Option<String>> {
    let inode = RefCell::new(None);
    any_line(protocol, |local, rest| {
        let is_it = parse_local_address(local) == Some(address);
        if is_it {
            // After the local address and the remote one: st, queues, tr, retrnsmt, uid, timeout (proc(5)).
            *inode.borrow_mut() = rest.get(6).map(|inode| format!("socket:[{inode}]"));
        }
        is_it
    })?;
    let Some(socket) = inode.into_inner() else { return Ok(None) };
    let has_it = |process: &PathBuf| {
        let open = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
        open.into_iter()
            .any(|open| fs::read_link(open.path()).is_ok_and(|target| target.as_os_str() == socket.as_str()))
    };
    let is_number = |name: &std::ffi::OsStr| name.as_encoded_bytes().iter().all(u8::is_ascii_digit);
    let processes = fs::read_dir("/proc")?.flatten().filter(|entry| is_number(&entry.file_name()));
    let found = processes.map(|entry| entry.path()).find(has_it);
    Ok(found.and_then(|process| {
        let name = fs::read_to_string(process.join("comm")).ok()?;
        Some(format!("{} (process {})", name.trim(), process.file_name()?.display()))
    }))
}

/// The addresses of all listening TCP sockets.
pub fn tcp_listeners() -> io::Result<BTreeSet<SocketAddr>> {
    match tcp_listeners_by_netlink() {
        Ok(listeners) => Ok(listeners.iter().map(|listener| listener.address).collect()),
        // The kernel may lack the module tcp_diag.
        Err(_) => listeners_in_proc(Protocol::Tcp),
    }
}

/// The ports with a listener that can be reached from outside the network namespace. UDP takes longer to list.
pub fn reachable_ports(with_udp: bool) -> io::Result<BTreeSet<ExposedPort>> {
    let tcp = match tcp_listeners_by_netlink() {
        Ok(listeners) if listeners.iter().any(|listener| listener.is_ipv6_only) && !has_global_ipv6_address()? => {
            listeners.iter().filter(|listener| !listener.is_ipv6_only).map(|listener| listener.address).collect()
        }
        Ok(listeners) => listeners.iter().map(|listener| listener.address).collect(),
        Err(_) => listeners_in_proc(Protocol::Tcp)?,
    };
    let udp = if with_udp { listeners_in_proc(Protocol::Udp)? } else { BTreeSet::new() };
    let mut ports = BTreeSet::new();
    for (addresses, protocol) in [(tcp, Protocol::Tcp), (udp, Protocol::Udp)] {
        for address in addresses.iter().filter(|address| !address.ip().to_canonical().is_loopback()) {
            ports.insert(ExposedPort { port: address.port(), protocol });
        }
    }
    Ok(ports)
}

fn has_global_ipv6_address() -> io::Result<bool> {
    // The columns are the address, the interface's index, the prefix length and the scope.
    let addresses = fs::read_to_string("/proc/thread-self/net/if_inet6")?;
    Ok(addresses.lines().any(|line| line.split_ascii_whitespace().nth(3) == Some("00")))
}

struct TcpListenerInfo {
    address: SocketAddr,
    is_ipv6_only: bool,
}

/// Asks for listeners only. For `/proc`, the kernel scans the table of all connections, which takes milliseconds.
fn tcp_listeners_by_netlink() -> io::Result<Vec<TcpListenerInfo>> {
    let mut listeners = Vec::new();
    for family in [AF_INET, AF_INET6] {
        sock_diag::dump(family, &[TCP_LISTEN], |socket| {
            listeners.push(TcpListenerInfo { address: socket.local, is_ipv6_only: socket.is_ipv6_only() });
        })?;
    }
    Ok(listeners)
}

fn listeners_in_proc(protocol: Protocol) -> io::Result<BTreeSet<SocketAddr>> {
    let listeners = RefCell::new(BTreeSet::new());
    any_line(protocol, |local, _| {
        listeners.borrow_mut().extend(parse_local_address(local));
        false
    })?;
    Ok(listeners.into_inner())
}

/// `/proc` prints an address as hexadecimal 32-bit words in host byte order.
fn parse_local_address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let word = |start| Some(u32::from_str_radix(address.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    let words: Vec<[u8; 4]> = (0..address.len()).step_by(8).map(word).collect::<Option<_>>()?;
    Some(SocketAddr::new(ip_address(words.as_flattened())?, u16::from_str_radix(port, 16).ok()?))
}

/// `fits` receives the local address and the fields after the remote address.
fn any_line(protocol: Protocol, fits: impl Fn(&str, &[&str]) -> bool) -> io::Result<bool> {
    let tables = match protocol {
        Protocol::Tcp => ["tcp", "tcp6"],
        Protocol::Udp => ["udp", "udp6"],
    };
    for table in tables {
        match fs::read_to_string(format!("/proc/thread-self/net/{table}")) {
            Ok(text) if has_listener(&text, protocol, &fits) => return Ok(true),
            Ok(_) => {}
            // A kernel without IPv6.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}

fn has_listener(table: &str, protocol: Protocol, fits: impl Fn(&str, &[&str]) -> bool) -> bool {
    table.lines().skip(1).any(|line| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let [_, local, _, rest @ ..] = fields.as_slice() else { return false };
        (protocol == Protocol::Udp || rest.first() == Some(&LISTEN)) && fits(local, rest)
    })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream, UdpSocket};

    use super::*;
    use crate::tests::host::on_a_host;

    #[test]
    fn listeners_are_seen_and_connections_are_not() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let listening = |port, protocol| HostListeners::read(protocol).unwrap().conflict(None, port).is_some();
        assert!(listening(address.port(), Protocol::Tcp));
        let own = format!("(process {})", std::process::id());
        assert!(super::listener(address, Protocol::Tcp).unwrap().unwrap().ends_with(&own));
        assert_eq!(super::listener((address.ip(), 1).into(), Protocol::Tcp).unwrap(), None);
        let client = TcpStream::connect(address).unwrap();
        assert!(!listening(client.local_addr().unwrap().port(), Protocol::Tcp));
        let socket = UdpSocket::bind("[::1]:0").or_else(|_| UdpSocket::bind("127.0.0.1:0")).unwrap();
        assert!(listening(socket.local_addr().unwrap().port(), Protocol::Udp));
    }

    #[test]
    #[ignore = "needs root"]
    fn netlink_and_proc_list_the_same_tcp_listeners() {
        on_a_host(async |_| {
            let listeners =
                ["127.0.0.1:80", "0.0.0.0:443", "[::]:8080", "[::1]:81"].map(|at| TcpListener::bind(at).unwrap());
            let _client = TcpStream::connect(listeners[0].local_addr().unwrap()).unwrap();
            let _udp = UdpSocket::bind("0.0.0.0:53").unwrap();
            let bound: BTreeSet<_> = listeners.iter().map(|listener| listener.local_addr().unwrap()).collect();
            assert_eq!(tcp_listeners_by_netlink().unwrap().iter().map(|it| it.address).collect::<BTreeSet<_>>(), bound);
            assert_eq!(listeners_in_proc(Protocol::Tcp).unwrap(), bound);
            let reachable = || reachable_ports(true).unwrap().iter().map(ToString::to_string).collect::<Vec<_>>();
            assert_eq!(reachable(), ["53/udp", "443/tcp", "8080/tcp"]);

            fs::write("/proc/sys/net/ipv6/bindv6only", "1").unwrap();
            let _ipv6_only = TcpListener::bind("[::]:8081").unwrap();
            assert_eq!(reachable().len(), 3, "nothing reaches it without an IPv6 address");
            let add = ["-6", "address", "add", "fd00::1/64", "dev", "lo"];
            assert!(std::process::Command::new("ip").args(add).status().unwrap().success());
            assert_eq!(reachable().last().unwrap(), "8081/tcp");
        });
    }

    #[test]
    fn a_listener_conflicts_only_with_an_overlapping_address() {
        let host_ips = ["", "0.0.0.0", "10.0.0.1", "127.0.0.53", "fd00::1"];
        for (bound, expected) in [
            ("0.0.0.0:53", [true, true, true, true, false]),
            ("[::]:53", [true; 5]),
            ("10.0.0.1:53", [true, true, true, false, false]),
            ("[::ffff:10.0.0.1]:53", [true, true, true, false, false]),
            ("[fd00::1]:53", [true, true, false, false, true]),
            ("127.0.0.1:53", [true, true, false, false, false]),
            ("127.0.0.53:53", [false, false, false, true, false]),
            ("0.0.0.0:54", [false; 5]),
        ] {
            let listeners = HostListeners([bound.parse().unwrap()].into());
            assert_eq!(
                host_ips.map(|host_ip| listeners.conflict(host_ip.parse().ok(), 53).is_some()),
                expected,
                "{bound}"
            );
        }
    }

    #[test]
    fn a_socket_serves_its_own_address_or_all() {
        let served = |address: [u8; 4], port| {
            HostListeners::read(Protocol::Udp).unwrap().conflict(Some(address.into()), port).is_some()
        };
        for (bound, reaches_others) in [("127.0.0.2:0", false), ("0.0.0.0:0", true), ("[::]:0", true)] {
            let Ok(socket) = UdpSocket::bind(bound) else { continue };
            let port = socket.local_addr().unwrap().port();
            assert!(served([127, 0, 0, 2], port), "{bound}");
            assert_eq!(served([127, 0, 0, 3], port), reaches_others, "{bound}");
        }
    }
}
