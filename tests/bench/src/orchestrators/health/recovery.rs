//! Measures the time until all replicas work again after a fault. The containers' files and the clients decide that,
//! not the system's status.

use std::{
    fmt,
    thread::sleep,
    time::{Duration, Instant, SystemTime},
};

use serde::{Deserialize, Serialize};

use super::{cases::Fault, faults::find_working};
use crate::{
    client::Client,
    orchestrators::{sandbox::Result, stack::Stack, updates::start_client},
    report::{Aim, Row},
};

/// How many seconds longer than the plain policy and one start a recovery may take.
const MARGIN: u32 = 30;
const MAX_RECOVERY_TIME: Duration = Duration::from_mins(6);
/// Each poll reads the whole process list. The result does not depend on this interval.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// A service has recovered once no request has failed and no replica has started for this long.
const STABLE_PERIOD: Duration = Duration::from_secs(30);
/// The second includes the response of `/limited`.
const RESPONSES: [&str; 2] = ["1", "1 ok"];

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::orchestrators) struct Recovery {
    /// Until the last replica listens without a fault, or until the last failed request if that is later. `None` if the
    /// service has not recovered.
    time: Option<Duration>,
    /// In seconds.
    plain: u32,
    limit: u32,
    requests: u32,
    failed: u32,
    last_failure: Duration,
}

pub(super) fn measure(stack: &Stack, fault: Fault) -> Result<Recovery> {
    (fault.precede)(stack)?;
    let limit = fault.plain + fault.start + MARGIN;
    let began = Instant::now();
    let injected_at = SystemTime::now();
    let mut clients = Vec::new();
    for _ in 0..fault.clients {
        if !clients.is_empty() {
            sleep(Duration::from_secs(1) / fault.clients);
        }
        clients.push(start_client(stack.id, RESPONSES.into()));
    }
    (fault.inject)(stack)?;
    // A fault that is not a replica's own, such as a held lock, takes some time to show.
    sleep(Duration::from_secs(limit.into()).saturating_sub(began.elapsed()));
    let mut is_stable = false;
    let mut last_start = None;
    while !is_stable && began.elapsed() < MAX_RECOVERY_TIME + STABLE_PERIOD {
        sleep(POLL_INTERVAL);
        last_start = find_last_start(stack, fault, injected_at)?;
        let last_failure = clients.iter_mut().filter_map(|client| client.read_availability().last_failure).max();
        is_stable =
            last_start.is_some_and(|time| time.max(last_failure.unwrap_or_default()) + STABLE_PERIOD < began.elapsed());
    }

    let mut recovery =
        Recovery { time: None, plain: fault.plain, limit, requests: 0, failed: 0, last_failure: Duration::ZERO };
    for availability in clients.into_iter().map(Client::finish) {
        recovery.requests += availability.requests;
        recovery.failed += availability.failed;
        recovery.last_failure = recovery.last_failure.max(availability.last_failure.unwrap_or_default());
    }
    if is_stable {
        recovery.time = last_start.map(|time| time.max(recovery.last_failure));
    }
    Ok(recovery)
}

/// How long after the fault the last replica began to listen. `None` unless all work that a restart can repair.
fn find_last_start(stack: &Stack, fault: Fault, injected_at: SystemTime) -> Result<Option<Duration>> {
    let working = find_working(stack)?;
    if Some(working.len() + fault.incurable) != stack.services["web"].replicas {
        return Ok(None);
    }
    // A replica that was not restarted has listened since before the fault.
    Ok(working.into_iter().map(|(_, since)| since.duration_since(injected_at).unwrap_or_default()).max())
}

impl Recovery {
    pub(super) fn rows(&self, case: &str) -> [Row; 2] {
        let seconds = self.time.map_or(f64::INFINITY, |time| time.as_secs_f64());
        let metric = format!("{case}: all work (plain {} s)", self.plain);
        let failed =
            Row::new("health", &format!("{case}: failed requests"), (self.failed.into(), ""), None, Aim::Stated);
        [
            Row::new("health", &metric, (seconds, "s"), None, Aim::AtMost(self.limit.into())),
            failed.samples(self.requests as usize),
        ]
    }
}

impl fmt::Display for Recovery {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.time {
            Some(time) => write!(formatter, "all replicas work after {} s", time.as_secs())?,
            None => write!(formatter, "has not recovered after {} s", MAX_RECOVERY_TIME.as_secs())?,
        }
        write!(formatter, " (plain {} s, limit {} s)", self.plain, self.limit)?;
        write!(formatter, "; {} of {} requests failed", self.failed, self.requests)?;
        write!(formatter, ", the last at {} s", self.last_failure.as_secs())
    }
}
