//! Scriptable HTTP servers for tests, with one thread per connection.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, TcpListener},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Instant,
};

use rustls::{ServerConfig, ServerConnection, StreamOwned, crypto::aws_lc_rs};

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
        Self::start_with(None, answer)
    }

    /// HTTPS with a self-signed certificate.
    pub(crate) fn secure(answer: impl Fn(u64) -> (&'static str, bool) + Send + Sync + 'static) -> Self {
        let certified = rcgen::generate_simple_self_signed(["shop.example".to_owned()]).unwrap();
        let key = certified.signing_key.serialize_der().try_into().unwrap();
        let config = ServerConfig::builder_with_provider(aws_lc_rs::default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certified.cert.into()], key);
        Self::start_with(Some(Arc::new(config.unwrap())), answer)
    }

    fn start_with(
        tls: Option<Arc<ServerConfig>>,
        answer: impl Fn(u64) -> (&'static str, bool) + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let url = format!("http{}://{}/", if tls.is_some() { "s" } else { "" }, listener.local_addr().unwrap());
        let connections = Arc::new(Mutex::new(Vec::new()));
        let seen = connections.clone();
        let shared = Arc::new((AtomicU64::new(0), answer));
        thread::spawn(move || {
            for connection in listener.incoming() {
                seen.lock().unwrap().push(Instant::now());
                let (shared, tls, connection) = (shared.clone(), tls.clone(), connection.unwrap());
                thread::spawn(move || match tls {
                    Some(tls) => {
                        serve(StreamOwned::new(ServerConnection::new(tls).unwrap(), connection), &shared.0, &shared.1)
                    }
                    None => serve(connection, &shared.0, &shared.1),
                });
            }
        });
        Self { url, connections }
    }

    pub(crate) fn simple() -> Self {
        Self::start(|_| (OK, true))
    }
}

/// Serves requests until the client disconnects, which shows as an error or EOF.
fn serve(connection: impl Read + Write, count: &AtomicU64, answer: &impl Fn(u64) -> (&'static str, bool)) {
    let mut reader = BufReader::new(connection);
    let mut line = String::new();
    loop {
        line.clear();
        match reader.read_line(&mut line) {
            Ok(0) | Err(_) => return,
            Ok(_) if line != "\r\n" => continue,
            Ok(_) => {}
        }
        let (text, stays) = answer(count.fetch_add(1, Ordering::Relaxed));
        if reader.get_mut().write_all(text.as_bytes()).and_then(|()| reader.get_mut().flush()).is_err() || !stays {
            return;
        }
    }
}
