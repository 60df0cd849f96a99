//! Health probes: one loop for each running container that has a healthcheck.
//!
//! [`Monitor`] evaluates the results; this module runs the probes, one at a time and exactly when due. The loop runs
//! until its owner cancels it. [`readiness`] has the same loop for `x-readiness`, and `network` the probes that need no
//! program in the image.

pub mod http_response;
pub mod metric;
mod network;
pub mod readiness;
pub mod sockets;
mod traffic;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use roster_agent_containers::{Probed, Runtime};
use roster_agent_health::{
    Change, Monitor, Traffic,
    verdict::{Check, OUTPUT_LIMIT, Probe, ProbeResult, early_interval},
};
use roster_model::id::TaskId;
use roster_shim::clock::BootTime;
use roster_util::error::Chain;
use tokio::{sync::mpsc, time::Instant};

use self::{network::ProbeError, traffic::TrafficHistory};
use crate::metrics::Metrics;

pub type HealthChange = (TaskId, Change);

/// A container to be probed.
#[derive(Clone, Debug)]
pub struct ProbeTarget {
    pub task: TaskId,
    pub started: BootTime,
    /// The container was adopted from an earlier agent. Its health may have changed, so it is probed immediately.
    pub is_adopted: bool,
}

impl ProbeTarget {
    fn age(&self) -> Duration {
        BootTime::now().since(self.started)
    }
}

/// Tells the probe loop whether the leader keeps an unhealthy container in load balancing.
#[derive(Debug, Default)]
pub struct KeptTraffic(Mutex<KeptState>);

#[derive(Clone, Copy, Debug, Default)]
enum KeptState {
    #[default]
    Never,
    Now,
    Until(BootTime),
}

impl KeptTraffic {
    pub fn set(&self, is_kept: bool) {
        let mut state = self.0.lock();
        match *state {
            _ if is_kept => *state = KeptState::Now,
            KeptState::Now => *state = KeptState::Until(BootTime::now()),
            KeptState::Never | KeptState::Until(_) => {}
        }
    }

    /// See [`Traffic::kept_until`].
    fn last_age(&self, target: &ProbeTarget) -> Duration {
        match *self.0.lock() {
            KeptState::Never => Duration::ZERO,
            KeptState::Now => target.age(),
            KeptState::Until(end) => end.since(target.started),
        }
    }
}

/// Probes until the receiver is dropped, and sends the first result and each change.
pub async fn watch<R: Runtime>(
    runtime: Arc<R>,
    target: ProbeTarget,
    mut monitor: Monitor,
    kept_traffic: Arc<KeptTraffic>,
    changes: mpsc::Sender<HealthChange>,
    metrics: Arc<Metrics>,
) {
    let task = &target.task;
    let age = target.age();
    let mut pause = if target.is_adopted { Duration::ZERO } else { monitor.pause(age).saturating_sub(age) };
    let mut history = TrafficHistory::default();
    loop {
        let due = Instant::now() + pause;
        let (result, probe_time) = match probe_early(&*runtime, &target, &mut monitor, due, &changes, &metrics).await {
            Some(success) => (success, Duration::ZERO),
            None => {
                tokio::time::sleep_until(due).await;
                let check = Check { timeout: monitor.timeout(target.age()), ..monitor.check().clone() };
                let started_at = Instant::now();
                (probe(&*runtime, task, &check, &metrics).await, started_at.elapsed())
            }
        };
        let needs_ports = !result.passed && monitor.expectations().has_own_sockets;
        let bound = if needs_ports { sockets::bound_ports(&*runtime, task).await } else { BTreeSet::new() };
        let needs_connections = needs_ports && monitor.needs_traffic();
        let connections = if needs_connections { sockets::connections(&*runtime, task).await } else { Vec::new() };
        let age = target.age();
        let traffic = Traffic { kept_until: kept_traffic.last_age(&target), ..history.record(&connections, age) };
        if let Some(change) = monitor.observe(result, probe_time, &bound, traffic, age)
            && changes.send((task.clone(), change)).await.is_err()
        {
            return;
        }
        pause = monitor.pause(age);
    }
}

/// Probes a starting container until its next scheduled probe is `due`, and returns the first success. Failures do not
/// count. These probes begin only once the container listens, because database images initialise with a temporary
/// server that only local clients reach, on which a probe would pass.
async fn probe_early<R: Runtime>(
    runtime: &R,
    target: &ProbeTarget,
    monitor: &mut Monitor,
    due: Instant,
    changes: &mpsc::Sender<HealthChange>,
    metrics: &Metrics,
) -> Option<ProbeResult> {
    loop {
        let next = Instant::now() + early_interval(target.age());
        if !monitor.is_starting() || next >= due {
            return None;
        }
        tokio::time::sleep_until(next).await;
        if sockets::listens(runtime, &target.task, &monitor.expectations().ports).await {
            let result = probe(runtime, &target.task, monitor.check(), metrics).await;
            if result.passed {
                return Some(result);
            }
            if let Some(change) = monitor.observe_early_failure(result.output, target.age()) {
                changes.send((target.task.clone(), change)).await.ok()?;
            }
        }
    }
}

async fn probe<R: Runtime>(runtime: &R, task: &TaskId, check: &Check, metrics: &Metrics) -> ProbeResult {
    let _deferred = runtime.defer_snapshots(task).await;
    let (outcome, result) = match &check.probe {
        Probe::Command(command) => run_command(runtime, task, command, check.timeout).await,
        Probe::Network(probe) => match network::probe(runtime.connect(task, probe.port), probe, check.timeout).await {
            Ok(()) => ("passed", ProbeResult { passed: true, output: String::new() }),
            Err(error) => {
                let outcome = if matches!(error, ProbeError::Timeout(_)) { "timeout" } else { "failed" };
                (outcome, ProbeResult { passed: false, output: format!("{probe}: {}", Chain(&error)) })
            }
        },
    };
    metrics.probed(outcome);
    ProbeResult { output: last_bytes(result.output, OUTPUT_LIMIT), ..result }
}

/// Runs a probe's command. Also returns the result's label in the metrics.
async fn run_command<R: Runtime>(
    runtime: &R,
    task: &TaskId,
    command: &[String],
    timeout: Duration,
) -> (&'static str, ProbeResult) {
    match runtime.probe(task, command, timeout).await {
        Ok(Probed { code: Some(0), output }) => ("passed", ProbeResult { passed: true, output }),
        Ok(Probed { code: Some(code), output }) if output.trim().is_empty() => {
            ("failed", ProbeResult { passed: false, output: format!("exit code {code}") })
        }
        Ok(Probed { code: Some(_), output }) => ("failed", ProbeResult { passed: false, output }),
        Ok(Probed { code: None, output }) => {
            let output = format!("no result within {timeout:?} {output}");
            ("timeout", ProbeResult { passed: false, output })
        }
        // As in Docker, a probe that cannot be run counts as failed.
        Err(error) => ("error", ProbeResult { passed: false, output: error.to_string() }),
    }
}

/// The end of `text`, at most `limit` bytes of it.
fn last_bytes(text: String, limit: usize) -> String {
    text[text.ceil_char_boundary(text.len().saturating_sub(limit))..].to_owned()
}

#[cfg(test)]
mod tests;
