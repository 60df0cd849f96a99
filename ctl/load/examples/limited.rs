//! A web server with a fixed maximum throughput, which a capacity search must find.
//!
//!     limited REQUESTS_A_SECOND
//!
//! It listens on port 8080 and serves requests in arrival order.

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

fn main() -> Result<(), Box<dyn Error>> {
    let rate: f64 = env::args().nth(1).ok_or("usage: limited REQUESTS_A_SECOND")?.parse()?;
    let turns = Arc::new(RateLimiter { every: Duration::from_secs_f64(1.0 / rate), next: Mutex::new(Instant::now()) });
    for connection in TcpListener::bind((Ipv4Addr::UNSPECIFIED, 8080))?.incoming() {
        let (connection, turns) = (connection?, Arc::clone(&turns));
        // A failed connection does not affect the others.
        thread::spawn(move || serve(&connection, &turns).unwrap_or_else(|error| eprintln!("a connection: {error}")));
    }
    Ok(())
}

fn serve(connection: &TcpStream, turns: &RateLimiter) -> io::Result<()> {
    connection.set_nodelay(true)?;
    let mut lines = BufReader::new(connection).lines();
    // An empty line ends a request without a body.
    while let Some(line) = lines.next().transpose()? {
        if line.is_empty() {
            thread::sleep(turns.take().saturating_duration_since(Instant::now()));
            (&*connection).write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nok\n")?;
        }
    }
    Ok(())
}
