//! `overload`: how much throughput a healthcheck costs a service whose queue is longer than the probe's timeout.

use std::{
    io::{self, Read, Write},
    net::{Ipv4Addr, Shutdown, TcpStream},
    thread,
    time::{Duration, Instant},
};

use roster_tests::{
    cluster::{Cluster, bin},
    drive::Rctl,
};
use serde_json::{Value, json};

use crate::report::{Aim, Row};

const REPLICAS: usize = 3;
/// Starts in 5 s, and handles one request at a time, in 100 ms. A probe is a request too.
const SERVER: &str = "sleep 5; exec /limited 10 1";
/// With this many, a request takes 1.5 s.
const CLIENTS: usize = 45;
const PROBE_TIMEOUT: &str = "1s";
const DURATION: Duration = Duration::from_secs(90);
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const PLAIN_PORT: u16 = 8081;
const CHECKED_PORT: u16 = 8082;

#[derive(Default)]
struct Counts {
    answered: u32,
    failed: u32,
}

pub fn measure() -> Vec<Row> {
    let cluster = Cluster::start();
    let mut checked = service(CHECKED_PORT);
    checked["healthcheck"] = json!({"x-http": {"port": 8080}, "interval": "3s", "timeout": PROBE_TIMEOUT});
    cluster.apply(
        &json!({"name": "overload", "services": {"plain": service(PLAIN_PORT), "checked": checked}}).to_string(),
    );
    // The servers only sleep, so both services can be measured at the same time.
    let (plain, checked) = cluster.netns.within(|| {
        let plain = thread::spawn(|| run_clients(PLAIN_PORT));
        let checked = run_clients(CHECKED_PORT);
        (plain.join().expect("a client does not panic"), checked)
    });
    cluster.down();
    let rate = |counts: &Counts| f64::from(counts.answered) / DURATION.as_secs_f64();
    let failed = Row::new(
        "overload",
        "failed requests with a healthcheck",
        (checked.failed.into(), ""),
        Some(("without", plain.failed.into())),
        Aim::Stated,
    );
    vec![
        Row::more(
            "overload",
            "throughput with a healthcheck",
            (rate(&checked), "/s"),
            Some(("without", rate(&plain))),
            0.9,
        ),
        Row { ratio: None, ..failed },
    ]
}

fn service(port: u16) -> Value {
    let program = std::path::absolute(bin("examples/limited")).expect("the current directory exists");
    json!({
        "image": "roster-hello", "init": true, "command": ["sh", "-c", SERVER], "ports": [format!("{port}:8080")],
        "volumes": [format!("{}:/limited:ro", program.display())], "deploy": {"replicas": REPLICAS},
    })
}

fn run_clients(port: u16) -> Counts {
    let end = Instant::now() + DURATION;
    let clients: Vec<_> = (0..CLIENTS).map(|_| thread::spawn(move || run_client(port, end))).collect();
    let mut total = Counts::default();
    for client in clients {
        let counts = client.join().expect("a client does not panic");
        total.answered += counts.answered;
        total.failed += counts.failed;
    }
    total
}

fn run_client(port: u16, end: Instant) -> Counts {
    let mut counts = Counts::default();
    loop {
        match request(port) {
            _ if Instant::now() > end => return counts,
            Ok(response) if response.starts_with("HTTP/1.1 200") => counts.answered += 1,
            _ => {
                counts.failed += 1;
                thread::sleep(RETRY_DELAY);
            }
        }
    }
}

fn request(port: u16) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, port).into(), CLIENT_TIMEOUT)?;
    stream.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    // The server keeps a connection open until the client closes it.
    stream.shutdown(Shutdown::Write)?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}
