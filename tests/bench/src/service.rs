//! The HTTP service that the benchmarks of start and recovery times deploy, and a client for its published port.

use std::{
    collections::BTreeSet,
    io::{self, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    thread,
    time::{Duration, Instant},
};

use roster_tests::{netns::Netns, processes::TIMEOUT};

const PORT: u16 = 8080;
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The connect timeout is the time waited so far divided by this, and at least the poll interval. A dropped SYN then
/// adds little to the result, and a path with a long round-trip time still connects eventually.
const CONNECT_TIMEOUT_DIVISOR: u32 = 20;
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(100);

/// The Compose setting for a service on its stack's default network, with a published port.
pub const PUBLISHED: &str = "ports: ['8080:80']";

/// The container's shell script. It serves an ID that is unique to the container. Once the server listens, the main
/// process becomes `sleep MARKER`, by which the process list identifies it.
pub fn script(marker: &str) -> String {
    format!(
        "read id < /proc/sys/kernel/random/uuid && echo $id > /www/index.html && httpd -p 80 -h /www \
         && exec sleep {marker}"
    )
}

/// The stack `bench` with the service `s`. `settings` are further entries of the service, in YAML's flow style.
pub fn spec(marker: &str, settings: &str) -> String {
    let script = script(marker).replace('$', "$$");
    format!(
        "name: bench\nservices:\n  s: {{image: roster-hello, command: [sh, -c, '{script}'], stop_grace_period: 0s, \
         {settings}}}\n"
    )
}

/// 2 % of the time waited so far, so that a slow system does not pay for its observer.
pub fn poll_interval(began: Instant) -> Duration {
    POLL_INTERVAL.max(began.elapsed() / 50)
}

/// A client of the published port, which remembers the containers that have answered.
#[derive(Debug)]
pub struct Client {
    netns: Netns,
    address: SocketAddr,
    seen: BTreeSet<String>,
}

impl Client {
    pub fn new(netns: &Netns, host: Ipv4Addr) -> Self {
        Self::at(netns, (host, PORT).into())
    }

    pub fn at(netns: &Netns, address: SocketAddr) -> Self {
        Self { netns: netns.clone(), address, seen: BTreeSet::new() }
    }

    /// Seconds until `count` containers have answered that this client has not seen before.
    ///
    /// Load balancing is round robin, so this takes about one request per replica. Call it once the processes run, so
    /// that the requests do not compete with starting containers for the CPUs.
    pub fn wait_for_new(&mut self, count: usize) -> Result<f64, String> {
        let began = Instant::now();
        let Self { netns, address, seen } = self;
        let wanted = seen.len() + count;
        netns.within(|| {
            let mut last_error = "none".to_owned();
            while began.elapsed() < TIMEOUT {
                match request(address, POLL_INTERVAL.max(began.elapsed() / CONNECT_TIMEOUT_DIVISOR), RESPONSE_TIMEOUT) {
                    Ok(id) => seen.extend([id]),
                    Err(error) => {
                        last_error = error.to_string();
                        thread::sleep(poll_interval(began));
                    }
                }
                if seen.len() == wanted {
                    return Ok(began.elapsed().as_secs_f64());
                }
            }
            let missing = wanted - seen.len();
            Err(format!("{missing} of {count} replicas did not answer at {address} (last error: {last_error})"))
        })
    }
}

/// Returns the ID of the container that answers.
pub fn request(address: &SocketAddr, connect_timeout: Duration, response_timeout: Duration) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(address, connect_timeout)?;
    stream.set_read_timeout(Some(response_timeout))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    match response.split_once("\r\n\r\n") {
        Some((head, id)) if head.contains(" 200 OK") && id.ends_with('\n') => Ok(id.to_owned()),
        _ => Err(io::Error::other(format!("unexpected response {response:?}"))),
    }
}
