//! A web server with a fixed maximum throughput, which a capacity search must find.
//!
//!     limited REQUESTS_A_SECOND [SERVERS [exponential]]
//!
//! It listens on port 8080, or on the one in the variable `PORT`, and serves requests in arrival order. With SERVERS, it
//! is a plain queue in front of that many servers, whose service times are constant or exponential.

use std::{
    env,
    error::Error,
    io::{self, BufRead, BufReader, Write},
    net::{Ipv4Addr, TcpListener, TcpStream},
    sync::{Arc, Mutex, PoisonError},
    thread,
    time::{Duration, Instant},
};

/// Burst allowance: unused time slots up to this old can still be taken, so a short stall of the machine does not lower
/// the throughput.
const CREDIT: Duration = Duration::from_millis(50);
/// Fixed service time added to each response. It is large enough that a busy machine sending a request a few
/// milliseconds late matters little.
const WORK: Duration = Duration::from_millis(200);

struct RateLimiter {
    every: Duration,
    next: Mutex<Instant>,
}

impl RateLimiter {
    /// Takes the next time slot and returns when to send the response.
    fn take(&self) -> Instant {
        let mut next = self.next.lock().unwrap_or_else(PoisonError::into_inner);
        let oldest = Instant::now().checked_sub(CREDIT).unwrap_or(*next);
        *next = (*next).max(oldest) + self.every;
        *next + WORK
    }
}

struct Queue {
    service_time: Duration,
    is_exponential: bool,
    /// When each server has finished its requests.
    free: Mutex<Vec<Instant>>,
}

impl Queue {
    /// Adds a request and returns when to send the response.
    fn take(&self) -> Instant {
        let mut servers = self.free.lock().unwrap_or_else(PoisonError::into_inner);
        let free = servers.iter_mut().min().expect("there is a server");
        let factor = if self.is_exponential { -(1.0 - rand::random::<f64>()).ln() } else { 1.0 };
        *free = (*free).max(Instant::now()) + self.service_time.mul_f64(factor);
        *free
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let rate: f64 = env::args().nth(1).ok_or("usage: limited REQUESTS_A_SECOND")?.parse()?;
    let every = Duration::from_secs_f64(1.0 / rate);
    let turns: Arc<dyn Fn() -> Instant + Send + Sync> = if let Some(servers) = env::args().nth(2) {
        let (servers, is_exponential) = (servers.parse::<u32>()?, env::args().nth(3).is_some());
        let queue = Queue {
            service_time: every * servers,
            is_exponential,
            free: Mutex::new(vec![Instant::now(); servers as usize]),
        };
        Arc::new(move || queue.take())
    } else {
        let limiter = RateLimiter { every, next: Mutex::new(Instant::now()) };
        Arc::new(move || limiter.take())
    };
    let port = env::var_os("PORT").map_or(Ok(8080), |port| port.to_string_lossy().parse())?;
    for connection in TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))?.incoming() {
        let (connection, turns) = (connection?, Arc::clone(&turns));
        // A failed connection does not affect the others.
        thread::spawn(move || serve(&connection, &*turns).unwrap_or_else(|error| eprintln!("a connection: {error}")));
    }
    Ok(())
}

fn serve(connection: &TcpStream, turns: &dyn Fn() -> Instant) -> io::Result<()> {
    connection.set_nodelay(true)?;
    let mut lines = BufReader::new(connection).lines();
    // An empty line ends a request without a body.
    while let Some(line) = lines.next().transpose()? {
        if line.is_empty() {
            thread::sleep(turns().saturating_duration_since(Instant::now()));
            (&*connection).write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nok\n")?;
        }
    }
    Ok(())
}
