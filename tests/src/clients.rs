//! Clients that send requests continuously while something happens to a cluster.

use std::{
    io::{self, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
    thread,
    time::Duration,
};

use crate::{lab::cluster::TestCluster, netns::Netns, wait};

const TIMEOUT: Duration = Duration::from_secs(10);
/// Roster holds a connection for 30 s, and the kernel's next SYN follows a few seconds later.
const HELD_CONNECTION_TIMEOUT: Duration = Duration::from_secs(40);
/// Pause between a client's requests. It is not a wait for anything: without it, the client would take the daemons' CPU
/// time.
const PACE: Duration = Duration::from_millis(10);
/// Minimum number of requests per client, because a short event may have delayed effects.
const MIN_REQUESTS: u32 = 60;

pub type Ask<'a> = &'a (dyn Fn() -> io::Result<()> + Sync);

/// Fetches a page over a new connection.
pub fn get(address: Ipv4Addr, port: u16, path: &str) -> io::Result<String> {
    fetch(address, port, &format!("GET {path} HTTP/1.0\r\n\r\n"), TIMEOUT)
}

/// Fetches the first page over a new connection, for which it waits as long as Roster holds one.
pub fn get_patiently(address: Ipv4Addr, port: u16) -> io::Result<String> {
    fetch(address, port, "GET / HTTP/1.0\r\n\r\n", HELD_CONNECTION_TIMEOUT)
}

/// Fetches a host name's first page from port 80, over a new connection.
pub fn get_site(address: Ipv4Addr, host_name: &str) -> io::Result<String> {
    fetch(address, 80, &format!("GET / HTTP/1.0\r\nHost: {host_name}\r\n\r\n"), TIMEOUT)
}

fn fetch(address: Ipv4Addr, port: u16, request: &str, connect_timeout: Duration) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&SocketAddr::from((address, port)), connect_timeout)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    match answer.split_once("\r\n\r\n") {
        Some((head, body)) if head.split(' ').nth(1) == Some("200") && !body.is_empty() => Ok(body.trim().to_owned()),
        _ => Err(io::Error::other(format!("answered {answer:?}"))),
    }
}

/// Runs the clients in a loop while `happens` runs, and asserts that no request fails.
#[track_caller]
pub fn throughout<T>(what: &str, clients: &[(&Netns, Ask<'_>)], happens: impl FnOnce() -> T) -> T {
    let is_over = AtomicBool::new(false);
    let keep_asking = |ask: Ask<'_>| {
        let mut times = 0;
        while !is_over.load(Ordering::Relaxed) || times < MIN_REQUESTS {
            ask().map_err(|error| format!("after {times} requests: {error}"))?;
            times += 1;
            thread::sleep(PACE);
        }
        Ok::<_, String>(())
    };
    let (done, failed) = thread::scope(|scope| {
        let asking = clients.iter().map(|(netns, ask)| scope.spawn(|| netns.within(|| keep_asking(*ask))));
        let asking: Vec<_> = asking.collect();
        let over = Over(&is_over);
        let done = happens();
        drop(over);
        let failed = asking.into_iter().filter_map(|client| client.join().expect("it asks to the end").err());
        (done, failed.collect::<Vec<_>>())
    });
    assert!(failed.is_empty(), "{what}: {failed:?}");
    done
}

/// One external client for each of these hosts, which requests a service's page at its published port.
#[derive(Clone, Copy, Debug)]
pub struct ExternalClients<'a> {
    pub cluster: &'a TestCluster,
    pub hosts: &'a [&'a str],
    pub service: &'a str,
    pub port: u16,
}

impl ExternalClients<'_> {
    #[track_caller]
    pub fn until_answered(self) -> Self {
        let stranger = self.cluster.done(self.cluster.lab.operator());
        for host in self.hosts {
            wait::until("each host to know the service", || stranger.within(|| self.ask(host)));
        }
        self
    }

    /// Asserts that no request fails, and that requests were made while `happens` ran.
    #[track_caller]
    pub fn throughout<T>(self, what: &str, happens: impl FnOnce() -> T) -> T {
        let stranger = self.cluster.done(self.cluster.lab.operator());
        let answered = &AtomicU32::new(0);
        let counting = |host| move || self.ask(host).map(|()| _ = answered.fetch_add(1, Ordering::Relaxed));
        let asks: Vec<_> = self.hosts.iter().copied().map(counting).collect();
        let clients: Vec<(&Netns, Ask<'_>)> = asks.iter().map(|ask| (&stranger, ask as Ask<'_>)).collect();
        let (done, meanwhile) = throughout(what, &clients, || (happens(), answered.load(Ordering::Relaxed)));
        assert!(meanwhile > 20, "{what}: only {meanwhile} requests");
        done
    }

    fn ask(&self, host: &str) -> io::Result<()> {
        match get(self.cluster.host(host).address(), self.port, "/") {
            Ok(replica) if replica.starts_with(&format!("{}.", self.service)) => Ok(()),
            other => Err(io::Error::other(format!("through {host}: {other:?}"))),
        }
    }
}

/// Stops the clients when dropped, even after a panic.
struct Over<'a>(&'a AtomicBool);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
