//! Accepts connections, and distributes them among the workers.

use std::{
    collections::BTreeMap,
    io,
    os::fd::{AsRawFd, RawFd},
    sync::Arc,
    time::Duration,
};

use nix::libc::{SOCK_CLOEXEC, SOCK_NONBLOCK};
use socket2::Socket;
use tokio::{
    io::{Interest, unix::AsyncFd},
    runtime::Handle,
    sync::Semaphore,
    task::JoinSet,
    time::sleep,
};

use crate::{
    client::Slot,
    connection::{self, Accepted},
    control::{Listener, ListenerInfo, Role},
    limits::MAX_CONNECTIONS,
    open_files,
    state::State,
};

/// After `accept` has failed for lack of descriptors or memory, connections get this long to end.
pub(super) const ERROR_PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct Acceptor {
    state: Arc<State>,
    workers: Vec<Handle>,
    listeners: Vec<(ListenerInfo, Arc<AsyncFd<Socket>>)>,
    capacity: BTreeMap<Role, Arc<Semaphore>>,
    tasks: JoinSet<()>,
}

impl Acceptor {
    pub(crate) fn new(state: Arc<State>, workers: Vec<Handle>) -> Self {
        Self { state, workers, listeners: Vec::new(), capacity: BTreeMap::new(), tasks: JoinSet::new() }
    }

    /// When this returns, the previous listeners are closed.
    pub(crate) async fn replace(&mut self, listeners: Vec<Listener>) -> io::Result<()> {
        self.tasks.shutdown().await;
        self.listeners.clear();
        for Listener { info, socket } in listeners {
            // SAFETY: the socket owns its descriptor, and keeps it until it is dropped.
            let socket =
                Arc::new(unsafe { AsyncFd::register_with_interest(Socket::from(socket), Interest::READABLE) }?);
            self.listeners.push((info, socket.clone()));
            let capacity = self.capacity.entry(info.role).or_insert_with(|| Arc::new(Semaphore::new(MAX_CONNECTIONS)));
            self.tasks.spawn(accept(socket, info.role, capacity.clone(), self.state.clone(), self.workers.clone()));
        }
        Ok(())
    }

    pub(super) fn listeners(&self) -> impl Iterator<Item = (ListenerInfo, RawFd)> {
        self.listeners.iter().map(|(info, socket)| (*info, socket.as_raw_fd()))
    }
}

/// Never waits while it holds a connection, so cancelling it loses none.
async fn accept(
    listener: Arc<AsyncFd<Socket>>,
    role: Role,
    capacity: Arc<Semaphore>,
    state: Arc<State>,
    workers: Vec<Handle>,
) {
    let mut worker = 0;
    while let Ok(permit) = capacity.clone().acquire_owned().await {
        let file = open_files::CLIENTS.reserve().await;
        match listener.async_io(Interest::READABLE, |socket| socket.accept4(SOCK_NONBLOCK | SOCK_CLOEXEC)).await {
            Ok((socket, peer)) => {
                let Some(peer) = peer.as_socket() else { continue };
                let slot = Slot { _permit: permit, _file: file, _token: state.connections.token() };
                let accepted = Accepted { socket, address: peer.ip().to_canonical(), role, worker, slot };
                workers[worker].spawn(connection::serve(state.clone(), accepted));
                worker = (worker + 1) % workers.len();
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(_) => sleep(ERROR_PAUSE).await,
        }
    }
}
