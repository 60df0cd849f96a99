//! Scriptable HTTP servers for tests, with one thread per connection.

use std::{
    io::{BufRead, BufReader, Write},
    net::{Ipv4Addr, TcpListener, TcpStream},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Instant,
};

pub(crate) const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

/// Runs until the test process exits.
pub(crate) struct Server {
    pub(crate) url: String,
    /// The time at which each connection was accepted.
    pub(crate) connections: Arc<Mutex<Vec<Instant>>>,
}

impl Server {
    /// `answer` receives the 0-based request number and returns the raw response and whether to keep the connection
    /// open.
    pub(crate) fn start(answer: impl Fn(u64) -> (&'static str, bool) + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let connections = Arc::new(Mutex::new(Vec::new()));
        let seen = connections.clone();
        let shared = Arc::new((AtomicU64::new(0), answer));
        thread::spawn(move || {
            for connection in listener.incoming() {
                seen.lock().unwrap().push(Instant::now());
                let shared = shared.clone();
                thread::spawn(move || serve(&connection.unwrap(), &shared.0, &shared.1));
            }
        });
        Self { url, connections }
    }

    pub(crate) fn simple() -> Self {
        Self::start(|_| (OK, true))
    }
}

/// Serves requests until the client disconnects, which shows as an error or EOF.
fn serve(connection: &TcpStream, count: &AtomicU64, answer: &impl Fn(u64) -> (&'static str, bool)) {
    let mut reader = BufReader::new(connection);
    let mut writer = connection;
    let mut line = String::new();
    loop {
        line.clear();
        match reader.read_line(&mut line) {
            Ok(0) | Err(_) => return,
            Ok(_) if line != "\r\n" => continue,
            Ok(_) => {}
        }
        let (text, stays) = answer(count.fetch_add(1, Ordering::Relaxed));
        if writer.write_all(text.as_bytes()).is_err() || !stays {
            return;
        }
    }
}
