//! `overload`: how much throughput a healthcheck costs a service that is too busy to pass its probes.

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

use crate::{
    client::{Availability, Client},
    report::{Aim, Row},
};

const REPLICAS: usize = 3;
/// Starts in 5 s, and handles one request at a time, in 100 ms. A probe is a request too.
const QUEUEING: Server = Server { script: "sleep 5; exec /limited 10 1", port: 8080 };
const REJECTING: Server = Server { script: include_str!("overload/rejecting.sh"), port: 8088 };
const PATH: &str = "/cgi-bin/status";
/// With this many, a request to [`QUEUEING`] takes 1.5 s.
const CLIENTS: u32 = 45;
const DURATION: Duration = Duration::from_secs(90);
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const FIRST_PORT: u16 = 8081;

/// Each case runs with its healthcheck and without one.
const CASES: [Case; 3] = [
    Case { name: "long queue", server: QUEUEING, healthcheck: http_probe },
    Case { name: "503 when full", server: REJECTING, healthcheck: http_probe },
    Case { name: "curl -m", server: QUEUEING, healthcheck: command_probe },
];

struct Server {
    script: &'static str,
    port: u16,
}

struct Case {
    name: &'static str,
    server: Server,
    /// Gets the server's port.
    healthcheck: fn(u16) -> Value,
}

#[derive(Default)]
struct Counts {
    answered: u32,
    failed: u32,
}

struct Outcome {
    /// The requests of the clients that cause the overload.
    counts: Counts,
    availability: Availability,
}

fn http_probe(port: u16) -> Value {
    json!({"x-http": {"port": port, "path": PATH}, "interval": "3s", "timeout": "1s"})
}

/// Like `curl -m 1`: the probe exits with an error before the healthcheck's timeout.
fn command_probe(port: u16) -> Value {
    json!({"test": format!("timeout 1 wget -qO /dev/null 127.0.0.1:{port}{PATH} || exit 1"), "interval": "3s"})
}

pub fn measure() -> Vec<Row> {
    let cluster = Cluster::start();
    let mut file = json!({"name": "overload"});
    let mut ports = Vec::new();
    for (Case { server, healthcheck, .. }, port) in CASES.iter().zip((FIRST_PORT..).step_by(2)) {
        let mut checked = service(server, port + 1);
        checked["healthcheck"] = healthcheck(server.port);
        file["services"][format!("plain{port}")] = service(server, port);
        file["services"][format!("checked{port}")] = checked;
        ports.extend([port, port + 1]);
    }
    cluster.apply(&file.to_string());
    // The servers mostly sleep, so all services can be measured at the same time.
    let outcomes: Vec<Outcome> = cluster.netns.within(|| {
        let threads: Vec<_> = ports.into_iter().map(|port| thread::spawn(move || run_clients(port))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a client does not panic")).collect()
    });
    cluster.down();
    CASES.iter().zip(outcomes.chunks(2)).flat_map(|(case, pair)| rows(case.name, &pair[0], &pair[1])).collect()
}

fn rows(case: &str, plain: &Outcome, checked: &Outcome) -> [Row; 4] {
    let row = |metric: &str, unit, value: fn(&Outcome) -> f64| {
        let without = Some(("without", value(plain)));
        let row = Row::new("overload", &format!("{case}: {metric}"), (value(checked), unit), without, Aim::Stated);
        Row { ratio: None, ..row }
    };
    let rate = |outcome: &Outcome| f64::from(outcome.counts.answered) / DURATION.as_secs_f64();
    let metric = format!("{case}: throughput with a healthcheck");
    [
        Row::more("overload", &metric, (rate(checked), "/s"), Some(("without", rate(plain))), 0.9),
        row("failed requests", "", |outcome| outcome.counts.failed.into()),
        row("without service", "s", |outcome| outcome.availability.failed.into()),
        row("slowest response", "s", |outcome| outcome.availability.slowest.as_secs_f64()),
    ]
}

fn service(server: &Server, port: u16) -> Value {
    let program = std::path::absolute(bin("examples/limited")).expect("the current directory exists");
    json!({
        "image": "roster-hello", "init": true, "command": ["sh", "-c", server.script.replace('$', "$$")],
        "ports": [format!("{port}:{}", server.port)], "volumes": [format!("{}:/limited:ro", program.display())],
        "deploy": {"replicas": REPLICAS},
    })
}

fn run_clients(port: u16) -> Outcome {
    let end = Instant::now() + DURATION;
    let observer = Client::start(move || request(port));
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        clients.push(thread::spawn(move || run_client(port, end)));
        // Otherwise the rejected clients would all retry at once, and leave the queue empty in between.
        thread::sleep(RETRY_DELAY / CLIENTS);
    }
    thread::sleep(end.saturating_duration_since(Instant::now()));
    let availability = observer.finish();
    let mut total = Counts::default();
    for client in clients {
        let counts = client.join().expect("a client does not panic");
        total.answered += counts.answered;
        total.failed += counts.failed;
    }
    Outcome { counts: total, availability }
}

fn run_client(port: u16, end: Instant) -> Counts {
    let mut counts = Counts::default();
    loop {
        match request(port) {
            _ if Instant::now() > end => return counts,
            Ok(()) => counts.answered += 1,
            Err(_) => {
                counts.failed += 1;
                thread::sleep(RETRY_DELAY);
            }
        }
    }
}

fn request(port: u16) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, port).into(), CLIENT_TIMEOUT)?;
    stream.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    stream.write_all(format!("GET {PATH} HTTP/1.0\r\n\r\n").as_bytes())?;
    // The server keeps a connection open until the client closes it.
    stream.shutdown(Shutdown::Write)?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    if response.starts_with("HTTP/1.1 200") { Ok(()) } else { Err(io::Error::other(format!("answered {response:?}"))) }
}
