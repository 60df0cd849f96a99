//! `redeploy`: what clients see of a correct update, whose image must be downloaded and whose program starts slowly.

use std::{
    net::SocketAddr,
    thread::{self, sleep},
    time::{Duration, Instant},
};

use roster_tests::processes::sleepers;
use serde::{Deserialize, Serialize};

use super::{
    deployment::{Deployment, FIRST_PORT, stoppable},
    observer::until,
    sandbox::{ADDRESS, Result},
    slow_registry,
    systems::System,
};
use crate::{
    report::{Aim, Row},
    service::{request, script},
};

const DOWNLOAD: Duration = Duration::from_secs(20);
/// The cases run at the same time.
const CASES: [Case; 5] = [
    Case { name: "1 without a probe", replicas: 1, has_probe: false, ignores_sigterm: false },
    Case { name: "3 without a probe", replicas: 3, has_probe: false, ignores_sigterm: false },
    Case { name: "1 with a probe", replicas: 1, has_probe: true, ignores_sigterm: false },
    Case { name: "3 with a probe", replicas: 3, has_probe: true, ignores_sigterm: false },
    Case { name: "1 that ignores SIGTERM", replicas: 1, has_probe: false, ignores_sigterm: true },
];
/// Longer than every system's default probe interval.
const BEFORE_UPDATE: Duration = Duration::from_secs(35);
const CONNECTION_INTERVAL: Duration = Duration::from_millis(50);
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
const UPDATE_TIMEOUT: Duration = Duration::from_secs(300);

struct Case {
    name: &'static str,
    replicas: usize,
    has_probe: bool,
    ignores_sigterm: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Outcome {
    connections: usize,
    failed: usize,
    slowest: Duration,
    /// Until only new replicas run, all listen, and the port responds.
    update: Duration,
}

pub(super) fn measure(system: System) -> Result<Vec<Outcome>> {
    let image = slow_registry::start(DOWNLOAD)?;
    let old = deployments(0);
    for service in &old {
        service.submit(system)?;
        until("the replicas to listen", || Ok(sleepers(&marker(service.port, 0)).len() == service.replicas))?;
    }
    sleep(BEFORE_UPDATE);
    thread::scope(|scope| {
        let mut clients = Vec::new();
        for (old, new) in old.iter().zip(deployments(1)) {
            clients.push(scope.spawn(|| connect_until_replaced(old)));
            Deployment { image: image.clone(), ..new }.submit(system)?;
        }
        let outcomes = clients.into_iter().map(|client| client.join().expect("a client does not panic"));
        Ok(outcomes.collect::<Option<_>>().ok_or(format!("an update took longer than {UPDATE_TIMEOUT:?}"))?)
    })
}

fn deployments(version: u32) -> Vec<Deployment> {
    let deployment = |(port, Case { replicas, has_probe, ignores_sigterm, .. })| {
        let script = format!("sleep 2; {}", script(&marker(port, version)));
        let script = if ignores_sigterm { script } else { stoppable(&script) };
        Deployment { version, has_probe, ..Deployment::new(port, replicas, &script) }
    };
    (FIRST_PORT..).zip(CASES).map(deployment).collect()
}

fn marker(port: u16, version: u32) -> String {
    format!("{port}{version}")
}

/// Each connection has its own thread, so that one that waits does not hide what would happen to the next.
fn connect_until_replaced(service: &Deployment) -> Option<Outcome> {
    let address = SocketAddr::from((ADDRESS, service.port));
    let connect = move || {
        let began = Instant::now();
        request(&address, CLIENT_TIMEOUT, CLIENT_TIMEOUT).ok().map(|_| began.elapsed())
    };
    let is_replaced = || {
        let servers = |version| sleepers(&marker(service.port, version)).len();
        servers(0) == 0
            && servers(1) == service.replicas
            && request(&address, CONNECTION_INTERVAL, CLIENT_TIMEOUT).is_ok()
    };
    let (began, mut connections) = (Instant::now(), Vec::new());
    while !is_replaced() {
        if began.elapsed() > UPDATE_TIMEOUT {
            return None;
        }
        connections.push(thread::spawn(connect));
        sleep(CONNECTION_INTERVAL);
    }
    let (update, count) = (began.elapsed(), connections.len());
    let answered: Vec<Duration> = connections.into_iter().filter_map(|connection| connection.join().ok()?).collect();
    Some(Outcome { connections: count, failed: count - answered.len(), slowest: answered.into_iter().max()?, update })
}

pub(super) fn rows(outcomes: Vec<Outcome>) -> Vec<Row> {
    let rows = |(Case { name, .. }, outcome): (Case, Outcome)| {
        let row = |metric, value, aim| Row::new("redeploy", &format!("{name}: {metric}"), value, None, aim);
        [
            row("failed connections", (outcome.failed as f64, ""), Aim::AtMost(0.0)).samples(outcome.connections),
            row("slowest response", (outcome.slowest.as_secs_f64(), "s"), Aim::Stated),
            row("the whole update", (outcome.update.as_secs_f64(), "s"), Aim::Stated),
        ]
    };
    CASES.into_iter().zip(outcomes).flat_map(rows).collect()
}
