//! Opens the listening sockets that a table needs. The proxy itself has no privileges to do that.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    os::{fd::OwnedFd, unix::fs::MetadataExt},
    panic::resume_unwind,
    thread,
};

use nix::{
    libc::EAFNOSUPPORT,
    sched::{CloneFlags, setns},
};
use socket2::{Domain, Socket, Type};

use crate::{
    control::{FileId, Listener, ListenerInfo, Role},
    limits::{STALL_TIMEOUT, TCP_KEEPALIVE},
    table::Table,
};

/// The port in the router's network namespace to which the kernel redirects the connections of balanced services.
pub const REDIRECT_PORT: u16 = 7642;
/// The kernel reduces it to `net.core.somaxconn`.
const BACKLOG: i32 = 65_535;

#[derive(Debug)]
pub(crate) struct Listeners {
    /// Tests use other addresses.
    pub(crate) addresses: BTreeMap<Role, SocketAddr>,
    open: BTreeMap<Role, Listener>,
    /// Changes whenever `open` does.
    version: u64,
    warnings: Vec<String>,
}

impl Default for Listeners {
    fn default() -> Self {
        let mut addresses = BTreeMap::new();
        for (role, port) in [(Role::Redirect, REDIRECT_PORT), (Role::Http, 80), (Role::Https, 443)] {
            addresses.insert(role, (Ipv6Addr::UNSPECIFIED, port).into());
        }
        Self { addresses, open: BTreeMap::new(), version: 0, warnings: Vec::new() }
    }
}

impl Listeners {
    pub(super) fn update(&mut self, table: &Table, router: Option<(&File, FileId)>) {
        self.warnings.clear();
        for (&role, &address) in &self.addresses {
            let (is_needed, namespace) = match role {
                Role::Redirect => (!table.destinations.is_empty() && router.is_some(), router),
                Role::Http => (!table.sites.is_empty(), None),
                Role::Https => (table.sites.values().flatten().any(|route| route.https), None),
                Role::Unknown => (false, None),
            };
            let needed = is_needed.then_some(ListenerInfo { role, namespace: namespace.map(|(_, id)| id) });
            if self.open.get(&role).map(|listener| listener.info) == needed {
                continue;
            }
            if self.open.remove(&role).is_some() {
                self.version += 1;
            }
            let Some(info) = needed else { continue };
            match listen_in(namespace, role, address) {
                Ok(socket) => {
                    self.open.insert(role, Listener { info, socket });
                    self.version += 1;
                }
                Err(error) => self.warnings.push(warning(role, address.port(), &error)),
            }
        }
    }

    pub(super) fn adopt(&mut self, listeners: impl Iterator<Item = Listener>) {
        for listener in listeners {
            self.open.entry(listener.info.role).or_insert(listener);
            self.version += 1;
        }
    }

    pub(super) fn close_all(&mut self) {
        self.open.clear();
        self.version += 1;
    }

    pub(super) fn has(&self, role: Role) -> bool {
        self.open.contains_key(&role)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Listener> {
        self.open.values()
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn warnings(&self) -> &[String] {
        &self.warnings
    }
}

fn warning(role: Role, port: u16, error: &io::Error) -> String {
    match (role, error.kind()) {
        (Role::Redirect, _) => format!(
            "x-balance has no effect on this host, because its proxy cannot listen on port {port} in the router's \
             network namespace: {error}; restart the agent if this persists"
        ),
        (_, io::ErrorKind::AddrInUse) => format!(
            "this host serves no x-route on port {port}, because another program listens there: find it with \
             `ss -ltnp sport = :{port}`, and stop it or change its port"
        ),
        _ => format!(
            "this host serves no x-route on port {port}, because the agent cannot listen there: {error}; allow that \
             in the host's security policy"
        ),
    }
}

fn listen_in(namespace: Option<(&File, FileId)>, role: Role, address: SocketAddr) -> io::Result<OwnedFd> {
    let Some((namespace, id)) = namespace else { return listen(role, address) };
    // Entering a namespace needs privileges even for a thread that is already in it.
    let own = fs::metadata("/proc/thread-self/ns/net")?;
    if (own.dev(), own.ino()) == id {
        return listen(role, address);
    }
    thread::scope(|scope| {
        let enter_and_listen = || {
            setns(namespace, CloneFlags::CLONE_NEWNET)?;
            listen(role, address)
        };
        thread::Builder::new()
            .spawn_scoped(scope, enter_and_listen)?
            .join()
            .unwrap_or_else(|panic| resume_unwind(panic))
    })
}

fn listen(role: Role, address: SocketAddr) -> io::Result<OwnedFd> {
    let socket = match Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None) {
        Err(error) if address.is_ipv6() && error.raw_os_error() == Some(EAFNOSUPPORT) => {
            return listen(role, (Ipv4Addr::UNSPECIFIED, address.port()).into());
        }
        socket => socket?,
    };
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    // Accepted connections inherit these options.
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&TCP_KEEPALIVE)?;
    if role != Role::Redirect {
        socket.set_tcp_user_timeout(Some(STALL_TIMEOUT))?;
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}
