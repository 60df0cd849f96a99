//! The pacing and the requests that `mistakes`, `correct-updates`, `health` and `overload` share.

use std::{
    io::{self, Read, Write},
    net::TcpStream,
    thread::{self, sleep},
    time::{Duration, Instant},
};

use super::sandbox::{ADDRESS, Result};
use crate::client::Client;

/// Not 8080: a pod's sandbox container has the same image, and serves there.
pub(super) const CONTAINER_PORT: u16 = 8088;
pub(super) const STATUS_PATH: &str = "/cgi-bin/status";
/// Like `curl -m 1`: the probe exits with an error before the healthcheck's timeout.
pub(super) const PROBE_WITH_TIMEOUT: &str = "timeout 1 wget -qO /dev/null 127.0.0.1:8088/cgi-bin/status || exit 1";
/// Longer than every system's period for judging new replicas.
pub(super) const BEFORE_UPDATE: Duration = Duration::from_secs(15);
/// The updates are independent, and should not compete for the CPUs.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Round robin takes each of these to another replica.
const REQUESTS: usize = 4;
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than Roster holds a connection while no replica is up.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `step` for each case in its own thread.
pub(super) fn concurrently<C: Send, T: Send>(cases: &mut [C], step: fn(&mut C) -> Result<T>) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for case in cases {
            threads.push(scope.spawn(move || step(case).map_err(|error| error.to_string())));
            sleep(UPDATE_INTERVAL);
        }
        threads.into_iter().map(|thread| Ok(thread.join().expect("a case does not panic")?)).collect()
    })
}

/// Returns the last error if `check` does not succeed in time.
pub(super) fn poll(timeout: Duration, check: impl Fn() -> Result<()>) -> Result<()> {
    let began = Instant::now();
    loop {
        match check() {
            Err(_) if began.elapsed() < timeout => sleep(POLL_INTERVAL),
            result => return result,
        }
    }
}

/// Requests the status page once per second.
pub(super) fn start_client(port: u16, accepted: Vec<&'static str>) -> Client {
    Client::start(move || request(port, &accepted, CLIENT_TIMEOUT))
}

/// Requests the status page from every replica.
pub(super) fn check_responses(port: u16, accepted: &[&str]) -> io::Result<()> {
    (0..REQUESTS).try_for_each(|_| request(port, accepted, CHECK_TIMEOUT))
}

/// If `accepted` is empty, every page with status 200 is correct. A wrong response is an error of the kind `Other`.
fn request(port: u16, accepted: &[&str], timeout: Duration) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&(ADDRESS, port).into(), timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(format!("GET {STATUS_PATH} HTTP/1.0\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    let is_accepted = if accepted.is_empty() { !body.is_empty() } else { accepted.contains(&body.trim()) };
    if head.split(' ').nth(1) == Some("200") && is_accepted {
        Ok(())
    } else {
        Err(io::Error::other(format!("answered {response:?}")))
    }
}
