//! `overload`: how much throughput a healthcheck costs a service that is too busy to pass its probes.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, TcpStream},
    thread,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

use super::{
    deployment::FIRST_PORT,
    sandbox::{ADDRESS, Result},
    selection::Selection,
    stack::{
        Stack,
        healthcheck::{DEFAULT_SECONDS, Healthcheck, Test},
    },
    systems::System,
    updates::{BEFORE_UPDATE, PROBE_WITH_TIMEOUT, STATUS_PATH, concurrently},
};
use crate::{
    client::{Availability, Client},
    report::{Aim, Row},
};

const REPLICAS: usize = 3;
/// Handles one request at a time, in 100 ms. A probe is a request too.
const QUEUEING: &str = "PORT=8088 exec /limited 10 1";
const REJECTING: &str = include_str!("overload/rejecting.sh");
/// With this many, a request to [`QUEUEING`] takes 1.5 s.
const CLIENTS: u32 = 45;
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The aim for the throughput with a healthcheck, relative to that without one.
const MIN_THROUGHPUT: f64 = 0.85;

const HTTP_PROBE: Healthcheck =
    Healthcheck { test: Test::Http(STATUS_PATH), interval: 3, timeout: 1, start_period: None };
const LONG_QUEUE: Case =
    Case { name: "long queue", server: QUEUEING, start: 5, duration: Duration::from_secs(90), healthcheck: HTTP_PROBE };

/// Each case runs with its healthcheck and without one.
static CASES: [Case; 4] = [
    LONG_QUEUE,
    Case { name: "503 when full", server: REJECTING, ..LONG_QUEUE },
    Case {
        name: "curl -m",
        healthcheck: Healthcheck { test: Test::Shell(PROBE_WITH_TIMEOUT), timeout: DEFAULT_SECONDS, ..HTTP_PROBE },
        ..LONG_QUEUE
    },
    Case {
        name: "slow start",
        start: 30,
        duration: Duration::from_mins(10),
        healthcheck: Healthcheck { start_period: Some(40), ..HTTP_PROBE },
        ..LONG_QUEUE
    },
];

struct Case {
    name: &'static str,
    server: &'static str,
    /// The seconds until a replica listens.
    start: u32,
    duration: Duration,
    healthcheck: Healthcheck,
}

struct Run {
    system: System,
    case: &'static Case,
    stack: Stack,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Counts {
    answered: u32,
    failed: u32,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Outcome {
    /// The requests of the clients that cause the overload.
    counts: Counts,
    availability: Availability,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Comparison {
    name: String,
    duration: Duration,
    unchecked: Outcome,
    checked: Outcome,
}

pub(super) fn measure(system: System, selection: Selection<'_>) -> Result<Vec<Comparison>> {
    let cases = selection.filter(&CASES, |case| case.name)?;
    let mut runs = Vec::new();
    for &case in &cases {
        for healthcheck in [None, Some(case.healthcheck)] {
            let mut stack = Stack::new(FIRST_PORT + u16::try_from(runs.len())?, REPLICAS);
            let web = stack.web();
            web.set_script(&format!("sleep {}\n{}", case.start, case.server));
            web.mounts_limited = true;
            web.healthcheck = healthcheck;
            runs.push(Run { system, case, stack });
        }
    }
    concurrently(&mut runs, |run| run.stack.deploy_until(run.system, || request(run.stack.id)))?;
    thread::sleep(BEFORE_UPDATE);
    // The servers mostly sleep, so all services can be measured at the same time.
    let outcomes = concurrently(&mut runs, |run| Ok(run_clients(run.stack.id, run.case.duration)))?;
    let compare = |(case, &[unchecked, checked]): (&Case, &[Outcome; 2])| Comparison {
        name: case.name.to_owned(),
        duration: case.duration,
        unchecked,
        checked,
    };
    Ok(cases.into_iter().zip(outcomes.as_chunks().0).map(compare).collect())
}

pub(super) fn rows(comparisons: &[Comparison]) -> Vec<Row> {
    comparisons.iter().flat_map(Comparison::rows).collect()
}

impl Comparison {
    fn rows(&self) -> [Row; 6] {
        let Self { name, duration, unchecked, checked } = self;
        let row = |metric: &str, value| Row::new("overload", &format!("{name}: {metric}"), value, None, Aim::Stated);
        let rate = |outcome: &Outcome| f64::from(outcome.counts.answered) / duration.as_secs_f64();
        let relative = (rate(checked) / rate(unchecked), "");
        [
            Row::new("overload", &format!("{name}: relative throughput"), relative, None, Aim::AtLeast(MIN_THROUGHPUT)),
            row("throughput, no healthcheck", (rate(unchecked), "/s")),
            row("failed requests", (checked.counts.failed.into(), "")),
            row("failed requests, no healthcheck", (unchecked.counts.failed.into(), "")),
            row("without service", (checked.availability.failed.into(), "s")),
            row("slowest response", (checked.availability.slowest.as_secs_f64(), "s")),
        ]
    }
}

fn run_clients(port: u16, duration: Duration) -> Outcome {
    let end = Instant::now() + duration;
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
    let mut stream = TcpStream::connect_timeout(&(ADDRESS, port).into(), CLIENT_TIMEOUT)?;
    stream.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    stream.write_all(format!("GET {STATUS_PATH} HTTP/1.0\r\n\r\n").as_bytes())?;
    // The server keeps a connection open until the client closes it.
    stream.shutdown(Shutdown::Write)?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    if response.starts_with("HTTP/1.1 200") { Ok(()) } else { Err(io::Error::other(format!("answered {response:?}"))) }
}
