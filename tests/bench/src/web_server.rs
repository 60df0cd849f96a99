//! A minimal HTTP server, so that the benchmark measures the client.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    os::fd::AsRawFd,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
};

use nix::{
    sched::{CpuSet, sched_setaffinity},
    sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags},
    unistd::Pid,
};

const ANSWER: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhello";
const LISTENER: u64 = u64::MAX;
/// Interval in milliseconds for checking whether to stop.
const POLL_INTERVAL: u8 = 100;

/// Runs on one CPU until it is dropped.
#[derive(Debug)]
pub struct WebServer {
    pub address: SocketAddr,
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<io::Result<()>>>,
}

impl WebServer {
    pub fn start(processor: usize) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let is_over = Arc::new(AtomicBool::new(false));
        let seen = is_over.clone();
        let thread = std::thread::spawn(move || {
            let mut processors = CpuSet::new();
            processors.set(processor)?;
            sched_setaffinity(Pid::from_raw(0), &processors)?;
            serve(&listener, &seen)
        });
        Ok(Self { address, is_over, thread: Some(thread) })
    }
}

impl Drop for WebServer {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        match self.thread.take().map(JoinHandle::join) {
            Some(Ok(Err(error))) => eprintln!("bench: the web server: {error}"),
            Some(Err(_)) => eprintln!("bench: the web server panicked"),
            Some(Ok(Ok(()))) | None => {}
        }
    }
}

fn serve(listener: &TcpListener, is_over: &AtomicBool) -> io::Result<()> {
    let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
    epoll.add(listener, EpollEvent::new(EpollFlags::EPOLLIN, LISTENER))?;
    let mut connections: BTreeMap<u64, TcpStream> = BTreeMap::new();
    let mut events = [EpollEvent::empty(); 256];
    while !is_over.load(Ordering::Relaxed) {
        let count = epoll.wait(&mut events, POLL_INTERVAL)?;
        for event in &events[..count] {
            if event.data() == LISTENER {
                accept(listener, &epoll, &mut connections)?;
            } else if let Some(connection) = connections.get_mut(&event.data())
                && !answer(connection)
            {
                connections.remove(&event.data());
            }
        }
    }
    Ok(())
}

fn accept(listener: &TcpListener, epoll: &Epoll, connections: &mut BTreeMap<u64, TcpStream>) -> io::Result<()> {
    loop {
        let connection = match listener.accept() {
            Ok((connection, _)) => connection,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(error),
        };
        connection.set_nonblocking(true)?;
        connection.set_nodelay(true)?;
        let key = u64::from(connection.as_raw_fd().unsigned_abs());
        epoll.add(&connection, EpollEvent::new(EpollFlags::EPOLLIN, key))?;
        connections.insert(key, connection);
    }
}

/// Returns whether the connection stays open. Requests are short and not pipelined, so each read is one request.
fn answer(connection: &mut TcpStream) -> bool {
    let mut request = [0; 4096];
    match connection.read(&mut request) {
        Ok(0) => false,
        Ok(_) => connection.write_all(ANSWER).is_ok(),
        Err(error) => error.kind() == ErrorKind::WouldBlock,
    }
}
